package table

import (
	"reflect"
	"sync"
	"unsafe"

	"github.com/countersign/countersign/store/driver"
)

// A codec encodes and decodes the rows of one table. Every pointer that it gets must point to the row type that it was made for. The
// generic types ensure that: only a Table[R] hands out the Query[R], Read[R] and Write[R] that have its codec.
//
// It keeps no pointer to a row, so rows stay on their callers' stacks.
type codec struct {
	fields  []field // one for each column
	rowSize uintptr

	// last has a *[]any with the value that each column had when it was last encoded. Rows often have the same value as the one
	// before, and then share it.
	last sync.Pool
}

// newCodec returns the codec for rows like the one that the columns are bound to. row is a pointer.
func newCodec(row any, columns []Column) *codec {
	sample := reflect.ValueOf(row)
	c := &codec{rowSize: sample.Type().Elem().Size()}
	for _, column := range columns {
		c.fields = append(c.fields, fieldOf(sample, column))
	}
	c.last.New = func() any { return new(make([]any, len(c.fields))) }
	return c
}

// A rowSlice is a slice of rows without its type.
type rowSlice struct {
	first unsafe.Pointer
	n     int
}

// oneRow returns the slice of a single row.
func oneRow(row unsafe.Pointer) rowSlice { return rowSlice{row, 1} }

func (c *codec) rowAt(rows rowSlice, i int) unsafe.Pointer {
	return unsafe.Add(rows.first, uintptr(i)*c.rowSize)
}

// encode adds some columns of the rows to those of a driver.
func (c *codec) encode(to *driver.Rows, columns []int, rows rowSlice) {
	if rows.n == 0 {
		return
	}
	pooled := c.last.Get().(*[]any)
	last := *pooled
	for n := range rows.n {
		row := c.rowAt(rows, n)
		values := to.Add()
		for i, column := range columns {
			if f := c.fields[column]; !f.optional || !f.isZero(row) {
				last[column] = f.value(row, last[column])
				values[i] = last[column]
			}
		}
	}
	c.last.Put(pooled)
}

// decode sets rows to what a read has found, beginning with its row number from. The rows must be zero.
func (c *codec) decode(read *driver.Read, from int, rows rowSlice) {
	columns := read.Shown()
	for n := range rows.n {
		row := c.rowAt(rows, n)
		values := read.Found.Row(from + n)
		for i, column := range columns {
			if f := c.fields[column]; values[i] != nil {
				f.set(row, values[i])
			} else if f.kind == kindBytes && !f.optional {
				f.set(row, []byte{}) // some databases return nil for no bytes
			}
		}
	}
}
