package drivers

import (
	"bytes"
	"math"
	"slices"
	"strconv"

	"github.com/countersign/countersign/store/driver"
)

// This file makes rows, reads and writes for any table.

// KeyAndIndexes returns nil, which stands for the primary key, and the indexes of a table.
func KeyAndIndexes(t *driver.Table) []*driver.Index {
	return append([]*driver.Index{nil}, t.Indexes...)
}

// IndexOrder returns the columns of an index, or of the primary key if x is nil.
func IndexOrder(t *driver.Table, x *driver.Index) []int {
	return (&driver.Query{Table: t, Index: x}).Order()
}

// isIndexed reports whether a column decides where a row is in the key or in an index, or whether it is in one.
func isIndexed(t *driver.Table, column int) bool {
	return column < t.Key || slices.ContainsFunc(t.Indexes, func(x *driver.Index) bool {
		return x.Without == column || slices.Contains(x.Columns, column)
	})
}

// updatableColumns returns the columns outside of the key, in two sets that an Update may set.
func updatableColumns(t *driver.Table) (indexed, plain []int) {
	for c := len(t.Columns) - 1; c >= t.Key; c-- { // backwards, because Change.Set can have any order
		if isIndexed(t, c) {
			indexed = append(indexed, c)
		} else {
			plain = append(plain, c)
		}
	}
	return indexed, plain
}

// ColumnsIn returns the values that a row has in these columns.
func ColumnsIn(row []any, columns []int) []any {
	picked := make([]any, len(columns))
	for i, c := range columns {
		picked[i] = row[c]
	}
	return picked
}

// IsSameRow compares values of any type. It does not matter whether an empty []byte is nil.
func IsSameRow(a, b []any) bool { return slices.EqualFunc(a, b, isSameValue) }

func isSameValue(a, b any) bool {
	x, isBytes := a.([]byte)
	y, isBytesToo := b.([]byte)
	if isBytes || isBytesToo {
		return isBytes && isBytesToo && bytes.Equal(x, y)
	}
	return a == b
}

// textAs returns a text as a value of a Text or Bytes column.
func textAs(c driver.Column, text string) any {
	if c.Type == driver.Bytes {
		return append([]byte{}, text...)
	}
	return text
}

// TextOf returns a value of a Text or Bytes column as a text.
func TextOf(v any) string {
	if b, ok := v.([]byte); ok {
		return string(b)
	}
	return v.(string)
}

func lowestValue(c driver.Column) any {
	if c.Type == driver.Integer {
		return int64(math.MinInt64)
	}
	return textAs(c, "")
}

// fitsColumn reports whether a value may be stored.
func fitsColumn(c driver.Column, v any) bool {
	return c.MaxBytes == 0 || driver.BytesOf(v) <= c.MaxBytes
}

// serialValue returns a value that is different for each column and each n. Texts have at most four letters and digits.
func serialValue(t *driver.Table, column, n int) any {
	number := int64(n*len(t.Columns) + column + 1)
	if t.Columns[column].Type == driver.Integer {
		return number
	}
	return textAs(t.Columns[column], strconv.FormatInt(number, 36))
}

// serialRow returns a row that is in every index, and shares no value with that of another n.
func serialRow(t *driver.Table, n int) []any {
	row := make([]any, len(t.Columns))
	for c := range row {
		row[c] = serialValue(t, c, n)
	}
	for _, x := range t.Indexes {
		if x.Without != 0 {
			row[x.Without] = nil
		}
	}
	return row
}

// RowWrite returns an Insert, a Put or a Delete of whole rows.
func RowWrite(kind driver.Kind, t *driver.Table, rows ...[]any) driver.Write {
	return changeWrite(&driver.Change{Kind: kind, Table: t}, rows)
}

// rowUpdate returns the Update that sets some columns to what they are in whole rows. Without columns, it has no rows.
func rowUpdate(t *driver.Table, set []int, rows ...[]any) driver.Write {
	if len(set) == 0 {
		return RowWrite(driver.Put, t)
	}
	return changeWrite(&driver.Change{Kind: driver.Update, Table: t, Set: set}, rows)
}

func changeWrite(c *driver.Change, rows [][]any) driver.Write {
	given := c.Given()
	w := driver.Write{Change: c, Rows: driver.Rows{Width: len(given)}}
	for _, row := range rows {
		w.Values = append(w.Values, ColumnsIn(row, given)...)
	}
	return w
}

// LookUp returns a read with the values of its look-ups, one after another.
func LookUp(q *driver.Query, values ...any) *driver.Read {
	return &driver.Read{Query: q, LookUps: driver.Rows{Width: q.Equal + q.After, Values: values}}
}

// LookUpRows returns a read with a look-up for each of some whole rows.
func LookUpRows(q *driver.Query, rows ...[]any) *driver.Read {
	r := LookUp(q)
	for _, row := range rows {
		r.LookUps.Values = append(r.LookUps.Values, ColumnsIn(row, q.Order()[:q.Equal+q.After])...)
	}
	return r
}

// ScanOf returns a read of all rows in an index, except for one that has the lowest value in each of its columns.
func ScanOf(t *driver.Table, x *driver.Index) *driver.Read {
	order := IndexOrder(t, x)
	r := LookUp(&driver.Query{Table: t, Index: x, After: len(order)})
	for _, c := range order {
		r.LookUps.Values = append(r.LookUps.Values, lowestValue(t.Columns[c]))
	}
	return r
}
