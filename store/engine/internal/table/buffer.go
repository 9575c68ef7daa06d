package table

import (
	"time"

	"github.com/countersign/countersign/store/driver"
)

// A rowBuffer is a row with the pointers to its fields. Rows are copied through it when they are
// encoded or decoded, which saves two allocations for each.
type rowBuffer[R any] struct {
	row    R
	fields []any
	values []any // of the columns, as they were encoded last
}

func (t *Table[R]) buffer() *rowBuffer[R] {
	b, ok := t.buffers.Get().(*rowBuffer[R])
	if !ok {
		b = &rowBuffer[R]{values: make([]any, len(t.Columns))}
		for _, c := range t.bind(&b.row) {
			b.fields = append(b.fields, c.field)
		}
	}
	return b
}

func (t *Table[R]) encode(to *driver.Rows, columns []int, row *R) {
	b := t.buffer()
	defer t.buffers.Put(b)
	b.row = *row
	values := to.Add()
	for i, c := range columns {
		if !t.Columns[c].Optional || !isZero(b.fields[c]) {
			values[i] = b.valueOf(c)
		}
	}
}

// valueOf returns what is stored of a column. Rows often have the same value as the one before,
// and then share it.
func (b *rowBuffer[R]) valueOf(column int) any {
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
