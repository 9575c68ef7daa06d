package drivers

import (
	"slices"

	"github.com/countersign/countersign/store/driver"
)

// A valueFamily has values that a careless column confuses or changes. Every column of every table is tried with them, since one
// wrong column is enough to lose data.
type valueFamily struct {
	// values returns those for a column, or nil. One that is too long for the column is only looked for.
	values func(t *driver.Table, column int) []any

	// filler returns a value that differs for each n, for an indexed column that is not being tried.
	filler func(t *driver.Table, column, n int) any
}

// familyOf returns the family that has the same values for all columns of a type.
func familyOf(of driver.Type, values ...any) valueFamily {
	return valueFamily{filler: serialValue, values: func(t *driver.Table, column int) []any {
		if t.Columns[column].Type != of {
			return nil
		}
		return values
	}}
}

// A valueGroup is the rows that try one column of an index. They are equal in the columns before it, and in a key or a unique index
// also in those behind it. So only this column tells them apart.
type valueGroup struct {
	index *driver.Index
	place int     // of the column in the index
	rows  [][]any // one for each value, also for those that are not stored
}

func (s *driverSession) storeFamily(f valueFamily) {
	for _, m := range s.emptyModels() {
		t := m.table
		groups, rows := f.rowsFor(t)
		if len(rows) == 0 {
			continue
		}
		s.store(m, RowWrite(driver.Insert, t, rows...))
		s.compareTable(m)
		for _, g := range groups {
			key := t.PrimaryKey()
			s.compare(m, LookUpRows(&driver.Query{Table: t, Index: g.index, Equal: g.place + 1, Columns: key}, g.rows...))
			s.compare(m, LookUpRows(&driver.Query{Table: t, Index: g.index, Equal: g.place, After: 1, Columns: key}, g.rows[0]))
		}
		s.changeLookalikes(m, groups)
	}
}

// changeLookalikes changes and deletes some rows of the groups of the primary key. The rows with similar keys must stay as they are.
func (s *driverSession) changeLookalikes(m *TableModel, groups []valueGroup) {
	t := m.table
	_, plain := updatableColumns(t)
	var updated, deleted [][]any
	for _, g := range groups {
		if g.index != nil {
			continue
		}
		deleted = append(deleted, g.rows[0], g.rows[2])
		row := serialRow(t, 0)
		if copy(row, g.rows[1][:t.Key]); m.Stored(row) != nil {
			updated = append(updated, row)
		}
	}
	if deleted != nil {
		s.store(m, rowUpdate(t, plain, updated...), RowWrite(driver.Delete, t, deleted...))
		s.compare(m, ScanOf(t, nil))
	}
}

// rowsFor returns the groups of a table, and the rows to store. The columns outside of indexes take the family's values in turn.
func (f valueFamily) rowsFor(t *driver.Table) (groups []valueGroup, stored [][]any) {
	values := make([][]any, len(t.Columns))
	for c := range values {
		values[c] = f.values(t, c)
	}
	unordered := slices.Clone(t.All())
	for _, x := range KeyAndIndexes(t) {
		unordered = slices.DeleteFunc(unordered, func(c int) bool { return slices.Contains(IndexOrder(t, x), c) })
	}
	n := 0
	newRow := func() []any {
		n++
		row := make([]any, len(t.Columns))
		for c := range row {
			row[c] = f.filler(t, c, n)
		}
		for _, c := range unordered {
			if len(values[c]) > 0 && fitsColumn(t.Columns[c], values[c][n%len(values[c])]) {
				row[c] = values[c][n%len(values[c])]
			}
		}
		return row
	}

	m := NewTableModel(t)
	keep := func(row []any) {
		if m.Stored(row) == nil && m.Allows(row) { // a filler can be one of the values
			m.Apply(RowWrite(driver.Insert, t, row))
			stored = append(stored, row)
		}
	}
	for _, x := range KeyAndIndexes(t) {
		order := IndexOrder(t, x)
		for place, column := range order {
			if len(values[column]) == 0 {
				continue
			}
			shared := order[:place]
			if x == nil || x.Unique {
				shared = order
			}
			g, first := valueGroup{index: x, place: place}, newRow()
			for _, v := range values[column] {
				row := newRow()
				for _, c := range shared {
					row[c] = first[c]
				}
				row[column] = v
				if x != nil && x.Without != 0 {
					row[x.Without] = nil
				}
				if g.rows = append(g.rows, row); fitsColumn(t.Columns[column], v) {
					keep(row)
				}
			}
			groups = append(groups, g)
		}
	}
	if groups == nil {
		for range slices.MaxFunc(values, func(a, b []any) int { return len(a) - len(b) }) {
			keep(newRow())
		}
	}
	return groups, stored
}
