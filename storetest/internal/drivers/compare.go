package drivers

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// checkRead carries out a read. Its error says how the result differs from the model.
func (m *TableModel) checkRead(ctx context.Context, db driver.Reader, r *driver.Read) error {
	asked := *r // the driver could change it
	if err := db.Read(ctx, r); err != nil {
		return fmt.Errorf("%s: %w", showRead(&asked), err)
	}
	asked.Found = r.Found
	return m.checkFound(&asked)
}

// checkFound compares what a read has found with the model.
func (m *TableModel) checkFound(r *driver.Read) error {
	want, hasTies := m.Find(r)
	got := slices.Collect(slices.Chunk(r.Found.Values, len(r.Shown())))
	columns := r.Shown()
	if r.Until != nil || r.Below != nil { // Below is the same for all look-ups
		at := slices.Index(columns, r.Order()[r.Equal])
		isNeedless := func(row []any) bool {
			switch value := row[at].(type) {
			case int64:
				return value > r.Until[lookUpOf(r, row)]
			case string:
				return r.Below[0] != "" && value >= r.Below[0]
			}
			return false
		}
		want = slices.DeleteFunc(want, isNeedless)
		got = slices.DeleteFunc(got, isNeedless)
	}
	if hasTies {
		columns = r.Order()[r.Equal:]
		want = projectRows(want, r.Shown(), columns)
		got = projectRows(got, r.Shown(), columns)
	}
	if slices.EqualFunc(got, want, IsSameRow) {
		return nil
	}
	d := rowDifference{query: r.Query, columns: columns, got: got, want: want}
	return fmt.Errorf("%s has found %d rows, want %d: %s", showRead(r), len(got), len(want), d)
}

// lookUpOf returns the look-up whose Equal columns a row has, or else the first one.
func lookUpOf(r *driver.Read, row []any) int {
	equal := projectRows([][]any{row}, r.Shown(), r.Order()[:r.Equal])[0]
	for i := range r.LookUps.Len() {
		if IsSameRow(r.LookUps.Row(i)[:r.Equal], equal) {
			return i
		}
	}
	return 0
}

// projectRows keeps only some of the columns that rows have.
func projectRows(rows [][]any, have, keep []int) (projected [][]any) {
	var places []int
	for _, c := range keep {
		places = append(places, slices.Index(have, c))
	}
	for _, row := range rows {
		projected = append(projected, ColumnsIn(row, places))
	}
	return projected
}

// A rowDifference describes the first thing that is wrong in a result.
type rowDifference struct {
	query     *driver.Query
	columns   []int // that the rows have
	got, want [][]any
}

func (d rowDifference) String() string {
	missing, extra := rowsNotIn(d.want, d.got), rowsNotIn(d.got, d.want)
	switch {
	case len(missing) > 0 && len(extra) > 0:
		want := missing[0]
		got := slices.MinFunc(extra, func(a, b []any) int { return len(differingColumns(a, want)) - len(differingColumns(b, want)) })
		at := differingColumns(got, want)[0]
		return fmt.Sprintf("in place of the row %s there is one whose %s is %s, not %s%s",
			d.name(want), d.query.Table.Columns[d.columns[at]].Name, showValue(got[at]), showValue(want[at]), explainChange(want[at], got[at]))
	case len(missing) > 0:
		return "it misses the row " + d.name(missing[0])
	case len(extra) > 0:
		return "it must not find the row " + d.name(extra[0])
	}
	for i := range min(len(d.got), len(d.want)) {
		if !IsSameRow(d.got[i], d.want[i]) {
			return fmt.Sprintf("the order is wrong: row %d is %s, want %s", i+1, d.name(d.got[i]), d.name(d.want[i]))
		}
	}
	return "a row must be there once for each look-up that finds it"
}

// name shows the columns of a row that are in the key or in the query's index, or all if it has none of those.
func (d rowDifference) name(row []any) string {
	var parts []string
	for i, c := range d.columns {
		if c < d.query.Table.Key || slices.Contains(d.query.Order(), c) {
			parts = append(parts, d.query.Table.Columns[c].Name+" "+showValue(row[i]))
		}
	}
	if parts == nil {
		return showValues(row)
	}
	return "(" + strings.Join(parts, ", ") + ")"
}

func rowsNotIn(rows, others [][]any) [][]any {
	has := map[string]bool{}
	for _, row := range others {
		has[ValuesKey(row)] = true
	}
	return slices.DeleteFunc(slices.Clone(rows), func(row []any) bool { return has[ValuesKey(row)] })
}

func differingColumns(a, b []any) (places []int) {
	for i := range a {
		if !isSameValue(a[i], b[i]) {
			places = append(places, i)
		}
	}
	return places
}

// explainChange guesses from a stored value and the one that came back what the column does to it. It returns "" if it can't tell.
func explainChange(want, got any) string {
	if want == nil || got == nil {
		return " (no value, which is nil, must stay apart from an empty value and from 0)"
	}
	if _, isInteger := want.(int64); isInteger {
		return ""
	}
	stored, found := TextOf(want), TextOf(got)
	switch {
	case strings.TrimRight(stored, " \x00") == strings.TrimRight(found, " \x00"):
		return " (the end is trimmed or padded, as in a column of fixed length such as CHAR or BINARY)"
	case strings.HasPrefix(stored, found):
		return " (it looks cut off: is the column too short?)"
	case strings.EqualFold(stored, found):
		return " (the letter case differs: has the column a collation?)"
	case strings.ContainsAny(found, "?\uFFFD") && !strings.ContainsAny(stored, "?\uFFFD"):
		return " (characters were replaced: is the character set of the column or the connection too small?)"
	}
	return ""
}

// showRead describes a read in the words of package driver.
func showRead(r *driver.Read) string {
	var names []string
	for _, c := range r.Order() {
		names = append(names, r.Table.Columns[c].Name)
	}
	options := []string{fmt.Sprint("Equal ", r.Equal)}
	note := func(isSet bool, option ...any) {
		if isSet {
			options = append(options, fmt.Sprint(option...))
		}
	}
	note(r.After > 0, "After ", r.After)
	note(r.Descending, "Descending")
	note(r.Merged, "Merged")
	note(r.Lock, "Lock")
	note(r.Limit > 0, "Limit ", r.Limit)
	note(r.MaxBytes > 0, "MaxBytes ", r.MaxBytes)
	note(r.Until != nil, "Until ", r.Until)
	note(r.Below != nil, "Below ", r.Below)
	return fmt.Sprintf("a read of %s by (%s) with %s for %s", r.Table.Name, strings.Join(names, ", "), strings.Join(options, ", "), showValues(r.LookUps.Values))
}

func showValues(values []any) string {
	const most = 12
	var parts []string
	for _, v := range values[:min(most, len(values))] {
		parts = append(parts, showValue(v))
	}
	if len(values) > most {
		parts = append(parts, fmt.Sprintf("and %d more", len(values)-most))
	}
	return "[" + strings.Join(parts, " ") + "]"
}

// showValue shows texts in ASCII, so that those which look alike can be told apart. Of a long one it shows the ends.
func showValue(v any) string {
	switch v.(type) {
	case nil:
		return "nil"
	case int64:
		return fmt.Sprint(v)
	}
	const end = 8
	text := TextOf(v)
	if len(text) > 4*end {
		return fmt.Sprintf("%+q…%+q (%d bytes)", text[:end], text[len(text)-end:], len(text))
	}
	return fmt.Sprintf("%+q", text)
}
