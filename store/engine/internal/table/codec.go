package table

import (
	"sync"
	"time"

	"github.com/countersign/countersign/store/driver"
)

// A rowBuffer is a row with the pointers to its fields. Rows are copied through it when they are
// encoded or decoded, which saves two allocations for each.
type rowBuffer struct {
	row    any // a pointer to the table's row type
	fields []any
	values []any // of the columns, as they were encoded last
}

func newRowBuffer(row any, columns []Column) *rowBuffer {
	b := &rowBuffer{row: row, values: make([]any, len(columns))}
	for _, c := range columns {
		b.fields = append(b.fields, c.field)
	}
	return b
}

// A codec encodes and decodes the rows of one table. It has no type parameter, because generic code is compiled again for each row
// type in each package that uses it.
type codec struct {
	columns []driver.Column
	buffers sync.Pool // of *rowBuffer
}

// fill takes a buffer from the pool, and copies a row into it.
func fill[R any](c *codec, row *R) *rowBuffer {
	b := c.buffers.Get().(*rowBuffer)
	*b.row.(*R) = *row
	return b
}

// encode adds some columns of the buffer's row to the rows, and returns the buffer to the pool.
func (c *codec) encode(to *driver.Rows, columns []int, b *rowBuffer) {
	values := to.Add()
	for i, column := range columns {
		if !c.columns[column].Optional || !isZero(b.fields[column]) {
			values[i] = b.valueOf(column)
		}
	}
	c.buffers.Put(b)
}

// decode sets the fields of the buffer's row to those of row n of a read.
func (c *codec) decode(read *driver.Read, n int, b *rowBuffer) {
	values := read.Found.Row(n)
	for i, column := range read.Shown() {
		if values[i] != nil {
			setField(b.fields[column], values[i])
		} else if f, ok := b.fields[column].(*[]byte); ok && !c.columns[column].Optional {
			*f = []byte{} // some databases return nil for no bytes
		}
	}
}

// valueOf returns what is stored of a column. Rows often have the same value as the one before,
// and then share it.
func (b *rowBuffer) valueOf(column int) any {
	same := false
	last := &b.values[column]
	switch f := b.fields[column].(type) {
	case *string:
		same = *last == *f
	case *int64:
		same = *last == *f
	case *time.Time:
		same = *last == f.UnixMicro()
	}
	if !same {
		*last = valueOf(b.fields[column])
	}
	return *last
}
