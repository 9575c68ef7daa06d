package table

import (
	"slices"
	"unsafe"

	"github.com/countersign/countersign/store/driver"
)

// A Write is a [driver.Write] with typed rows.
type Write[R any] write

type write struct {
	Given, Len, Row hidden

	driver.Write
	codec *codec
	given []int // see [driver.Change]
}

// A writer has the changes that every table has.
type writer struct {
	codec                  *codec
	inserts, puts, deletes driver.Change
}

func newWriter(t *driver.Table, codec *codec) writer {
	return writer{
		codec:   codec,
		inserts: driver.Change{Kind: driver.Insert, Table: t},
		puts:    driver.Change{Kind: driver.Put, Table: t},
		deletes: driver.Change{Kind: driver.Delete, Table: t},
	}
}

// start returns a value, so that a write can stay on the stack of whoever has asked for it.
//
//go:noinline
func (t *writer) start(c *driver.Change, rows rowSlice) write {
	given := c.Given()
	w := write{codec: t.codec, given: given, Write: driver.Write{Change: c, Rows: driver.Rows{Width: len(given)}}}
	w.add(rows)
	return w
}

// Update sets columns of rows that exist. c is a change that [Setting] has made.
func Update[R any](t *Table[R], c *driver.Change, rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(c, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Insert adds new rows.
func Insert[R any](t *Table[R], rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(&t.writer.inserts, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Put adds rows, or replaces those with the same key.
func Put[R any](t *Table[R], rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(&t.writer.puts, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Delete deletes the rows with the same keys.
func Delete[R any](t *Table[R], rows ...R) *Write[R] {
	return new(Write[R](t.writer.start(&t.writer.deletes, rowSlice{unsafe.Pointer(unsafe.SliceData(rows)), len(rows)})))
}

// Setting is a change that sets columns of rows that exist.
func Setting(t *driver.Table, columns string) *driver.Change {
	return &driver.Change{Kind: driver.Update, Table: t, Set: Positions(t, columns)}
}

// Grow makes room for n more rows.
func Grow(w *driver.Write, n int) { w.Values = slices.Grow(w.Values, n*w.Width) }

// Add adds a row.
func (w *Write[R]) Add(row R) { (*write)(w).add(rowSlice{unsafe.Pointer(&row), 1}) }

//go:noinline
func (w *write) add(rows rowSlice) { w.codec.encode(&w.Rows, w.given, rows) }
