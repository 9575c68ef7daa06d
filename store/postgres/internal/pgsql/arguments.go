package pgsql

import (
	"slices"
	"strconv"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// lists appends the parameters for rows: a value or an array for each column.
func lists(args []any, t *driver.Table, columns []int, r driver.Rows, s shape) []any {
	for i, column := range columns {
		switch c := t.Columns[column]; {
		case s.nulls.has(i), s.zeros.has(i):
		case s.scalars.has(i):
			args = append(args, r.Values[i])
		case c.Type == driver.Integer:
			args = append(args, arrayOf(r, i, func(b []byte, v int64) []byte { return strconv.AppendInt(b, v, 10) }))
		case c.Type == driver.Text:
			args = append(args, arrayOf(r, i, AppendQuoted))
		default:
			all := make([][]byte, r.Len())
			for n := range all {
				all[n], _ = r.Row(n)[i].([]byte) // nil stands for NULL
			}
			args = append(args, all)
		}
	}
	return args
}

var arrayEscapes = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

// AppendQuoted appends an element of the text form of an array.
func AppendQuoted(b []byte, s string) []byte {
	return append(append(append(b, '"'), arrayEscapes.Replace(s)...), '"')
}

// arrayOf returns a column as an array in text format, because pgx takes much longer to encode a
// slice. The text never has a NULL, whose meaning depends on the setting array_nulls.
func arrayOf[V any](r driver.Rows, column int, appendValue func([]byte, V) []byte) any {
	n := r.Len()
	for column > 0 && n > 0 && r.Row(n - 1)[column] == nil { // unnest fills up shorter arrays with NULL
		n--
	}
	b := []byte{'{'}
	for i := range n {
		v, ok := r.Row(i)[column].(V)
		if !ok {
			return optionals[V](r, column)
		}
		if i == 0 {
			b = appendValue(b, v)
			b = slices.Grow(b, min(len(b), 64)*n)
		} else {
			b = appendValue(append(b, ','), v)
		}
	}
	return string(append(b, '}'))
}

func optionals[V any](r driver.Rows, i int) []*V {
	all := make([]*V, r.Len())
	for n := range all {
		if v, ok := r.Row(n)[i].(V); ok {
			all[n] = &v
		}
	}
	return all
}
