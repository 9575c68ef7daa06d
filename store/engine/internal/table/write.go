package table

import (
	"slices"

	"github.com/countersign/countersign/store/driver"
)

// A Write is a [driver.Write] with typed rows.
type Write[R any] struct {
	driver.Write
	codec *codec
	given []int // see [driver.Change]
}

// Update starts a write without rows, of a change that [Table.Setting] has made.
func (t *Table[R]) Update(c *driver.Change) *Write[R] { return t.write(c) }

func (t *Table[R]) write(c *driver.Change) *Write[R] {
	given := c.Given()
	return &Write[R]{codec: &t.codec, given: given, Write: driver.Write{Change: c, Rows: driver.Rows{Width: len(given)}}}
}

// Insert adds new rows.
func (t *Table[R]) Insert(rows ...R) *Write[R] { return t.write(&t.inserts).With(rows) }

// Put adds rows, or replaces those with the same key.
func (t *Table[R]) Put(rows ...R) *Write[R] { return t.write(&t.puts).With(rows) }

// Delete deletes the rows with the same keys.
func (t *Table[R]) Delete(rows ...R) *Write[R] { return t.write(&t.deletes).With(rows) }

// Setting is a change that sets columns of rows that exist.
func (t *Table[R]) Setting(columns string) *driver.Change {
	return &driver.Change{Kind: driver.Update, Table: &t.Table, Set: t.Positions(columns)}
}

// With adds rows, and returns w.
func (w *Write[R]) With(rows []R) *Write[R] {
	for _, row := range rows {
		w.Add(row)
	}
	return w
}

// Grow makes room for n more rows.
func (w *Write[R]) Grow(n int) { w.Values = slices.Grow(w.Values, n*w.Width) }

// Add adds a row.
func (w *Write[R]) Add(row R) { w.codec.encode(&w.Rows, w.given, fill(w.codec, &row)) }
