package drivers

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"github.com/countersign/countersign/store/driver"
)

// A TableModel is what a table should hold. It replaces rows and never changes one, so its clones can share them.
type TableModel struct {
	table *driver.Table
	rows  map[string][]any // by the ValuesKey of the primary key
}

// NewTableModel returns the model of an empty table.
func NewTableModel(t *driver.Table) *TableModel {
	return &TableModel{table: t, rows: map[string][]any{}}
}

// Clone returns a snapshot, which can be changed without changing m.
func (m *TableModel) Clone() *TableModel {
	return &TableModel{table: m.table, rows: maps.Clone(m.rows)}
}

// ValuesKey returns a text that is the same only for the same values.
func ValuesKey(values []any) string {
	var b []byte
	for _, v := range values {
		switch v := v.(type) {
		case int64:
			b = binary.AppendVarint(append(b, 'i'), v)
		case string:
			b = append(binary.AppendUvarint(append(b, 't'), uint64(len(v))), v...)
		case []byte:
			b = append(binary.AppendUvarint(append(b, 'b'), uint64(len(v))), v...)
		default:
			b = append(b, 0)
		}
	}
	return string(b)
}

// Stored returns the row that has the same primary key, or nil.
func (m *TableModel) Stored(row []any) []any { return m.rows[ValuesKey(row[:m.table.Key])] }

// isInIndex reports whether a row has an entry in an index.
func isInIndex(x *driver.Index, row []any) bool {
	if x == nil {
		return true
	}
	if x.Without != 0 && row[x.Without] != nil {
		return false
	}
	return !slices.ContainsFunc(x.Columns, func(c int) bool { return row[c] == nil })
}

// Allows reports whether a Put of the row would break no unique index.
func (m *TableModel) Allows(row []any) bool {
	key := m.table.Key
	for _, x := range m.table.Indexes {
		if !x.Unique || !isInIndex(x, row) {
			continue
		}
		for _, other := range m.rows {
			differs := slices.ContainsFunc(x.Columns, func(c int) bool { return !isSameValue(row[c], other[c]) })
			if !differs && isInIndex(x, other) && !IsSameRow(row[:key], other[:key]) {
				return false
			}
		}
	}
	return true
}

// Apply carries out writes that are allowed.
func (m *TableModel) Apply(writes ...driver.Write) {
	for _, w := range writes {
		for i := range w.Len() {
			given := w.Row(i)
			key := ValuesKey(given[:m.table.Key])
			switch w.Kind {
			case driver.Insert, driver.Put:
				m.rows[key] = given
			case driver.Update:
				row := slices.Clone(m.rows[key])
				for j, c := range w.Set {
					row[c] = given[m.table.Key+j]
				}
				m.rows[key] = row
			case driver.Delete:
				delete(m.rows, key)
			}
		}
	}
}

// deleteAll deletes the rows whose key begins with some values, and counts them.
func (m *TableModel) deleteAll(key []any) int {
	before := len(m.rows)
	maps.DeleteFunc(m.rows, func(_ string, row []any) bool { return IsSameRow(row[:len(key)], key) })
	return before - len(m.rows)
}

// checkDeleteAll deletes rows in a transaction and in the model, and compares their numbers.
func (m *TableModel) checkDeleteAll(ctx context.Context, tx driver.Tx, key []any) error {
	got, err := tx.DeleteAll(ctx, m.table, key...)
	if err != nil {
		return fmt.Errorf("DeleteAll of %s in %s: %w", showValues(key), m.table.Name, err)
	}
	if want := m.deleteAll(key); got != want {
		return fmt.Errorf("DeleteAll of %s in %s returned %d, and %d rows have exactly these values", showValues(key), m.table.Name, got, want)
	}
	return nil
}

// An indexEntry is a row, and its values in the columns of an index.
type indexEntry struct{ place, row []any }

// entries returns the entries of an index in their order. That order has no ties, because an index is unique or has all columns of the key.
func (m *TableModel) entries(x *driver.Index) (all []indexEntry) {
	order := IndexOrder(m.table, x)
	for _, row := range m.rows {
		if isInIndex(x, row) {
			all = append(all, indexEntry{place: ColumnsIn(row, order), row: row})
		}
	}
	slices.SortFunc(all, func(a, b indexEntry) int { return driver.Compare(a.place, b.place) })
	return all
}

// Find returns what a read should find. hasTies says that rows of merged look-ups are equal in the columns that they are sorted by, so
// that other orders are right as well.
func (m *TableModel) Find(r *driver.Read) (rows [][]any, hasTies bool) {
	entries := m.entries(r.Index)
	var found []indexEntry
	for i := range r.LookUps.Len() {
		found = append(found, findEntries(entries, r, r.LookUps.Row(i))...)
	}
	if r.Merged {
		slices.SortStableFunc(found, func(a, b indexEntry) int {
			if r.Descending {
				a, b = b, a
			}
			return driver.Compare(a.place[r.Equal:], b.place[r.Equal:])
		})
		for i := 1; i < len(found); i++ {
			hasTies = hasTies || IsSameRow(found[i-1].place[r.Equal:], found[i].place[r.Equal:])
		}
		if r.Limit > 0 {
			found = found[:min(r.Limit, len(found))]
		}
	}
	size := 0
	for _, e := range found {
		row := ColumnsIn(e.row, r.Shown())
		rows = append(rows, row)
		if size += driver.BytesOf(row...); r.MaxBytes > 0 && size > r.MaxBytes {
			break
		}
	}
	return rows, hasTies
}

// findEntries returns the entries of one look-up.
func findEntries(entries []indexEntry, r *driver.Read, given []any) (found []indexEntry) {
	equal := given[:r.Equal]
	first, _ := slices.BinarySearchFunc(entries, equal, func(e indexEntry, equal []any) int { return driver.Compare(e.place[:r.Equal], equal) })
	for _, e := range entries[first:] {
		if !IsSameRow(e.place[:r.Equal], equal) {
			break
		}
		if r.After == 0 || driver.Compare(e.place[:len(given)], given) > 0 {
			found = append(found, e)
		}
	}
	if r.Descending {
		slices.Reverse(found)
	}
	if r.Limit > 0 && !r.Merged {
		return found[:min(r.Limit, len(found))]
	}
	return found
}
