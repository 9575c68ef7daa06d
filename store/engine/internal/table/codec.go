package table

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"
	"unsafe"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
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

// A field is the place of a column in each row of a table. Its methods take a pointer to such a row.
type field struct {
	offset   uintptr // the whole field is inside the row
	kind     kind    // of the Go type at that offset
	optional bool
}

// A kind is one of the types of [Value].
type kind uint8

const (
	kindString kind = iota
	kindInt64
	kindUint64
	kindUint32
	kindInt
	kindBool
	kindTime
	kindBytes
	kindDigest
	kindStrings
	kindTags
)

var kinds = map[reflect.Type]kind{
	reflect.TypeFor[string]():         kindString,
	reflect.TypeFor[int64]():          kindInt64,
	reflect.TypeFor[uint64]():         kindUint64,
	reflect.TypeFor[uint32]():         kindUint32,
	reflect.TypeFor[int]():            kindInt,
	reflect.TypeFor[bool]():           kindBool,
	reflect.TypeFor[time.Time]():      kindTime,
	reflect.TypeFor[[]byte]():         kindBytes,
	reflect.TypeFor[[32]byte]():       kindDigest,
	reflect.TypeFor[[]string]():       kindStrings,
	reflect.TypeFor[[]eventlog.Tag](): kindTags,
}

// fieldOf finds the field of a column in the row that it was bound to. row is a pointer.
func fieldOf(row reflect.Value, c Column) field {
	bound := reflect.ValueOf(c.field)
	kind, known := kinds[bound.Type().Elem()]
	if !known {
		panic(fmt.Sprintf("engine: no column can hold %T", c.field))
	}
	rowEnd := row.Pointer() + row.Type().Elem().Size()
	fieldEnd := bound.Pointer() + bound.Type().Elem().Size()
	if bound.Pointer() < row.Pointer() || fieldEnd > rowEnd {
		panic(fmt.Sprintf("engine: column %s is no field of %s", c.name, row.Type().Elem()))
	}
	return field{offset: bound.Pointer() - row.Pointer(), kind: kind, optional: c.optional}
}

// columnType returns the type that the field is stored as.
func (f field) columnType() driver.Type {
	switch f.kind {
	case kindString:
		return driver.Text
	case kindBytes, kindDigest, kindStrings, kindTags:
		return driver.Bytes
	}
	return driver.Integer
}

// value returns what is stored of the field. If that equals last, it returns last, which saves an allocation.
func (f field) value(row unsafe.Pointer, last any) any {
	p := unsafe.Add(row, f.offset)
	switch f.kind {
	case kindString:
		if last == *(*string)(p) {
			return last
		}
		return *(*string)(p)
	case kindBytes:
		if *(*[]byte)(p) == nil {
			return []byte{}
		}
		return *(*[]byte)(p)
	case kindDigest:
		return slices.Clone((*[32]byte)(p)[:]) // the row can change
	case kindStrings:
		b, _ := json.Marshal(*(*[]string)(p)) // texts can always be encoded
		return b
	case kindTags:
		return encodeTags(*(*[]eventlog.Tag)(p))
	}
	n := f.integer(row)
	if last == n {
		return last
	}
	return n
}

// integer returns what is stored of a field whose column is a [driver.Integer]. Unsigned integers keep their bits.
func (f field) integer(row unsafe.Pointer) int64 {
	p := unsafe.Add(row, f.offset)
	switch f.kind {
	case kindInt64:
		return *(*int64)(p)
	case kindUint64:
		return int64(*(*uint64)(p))
	case kindUint32:
		return int64(*(*uint32)(p))
	case kindInt:
		return int64(*(*int)(p))
	case kindBool:
		if *(*bool)(p) {
			return 1
		}
		return 0
	case kindTime:
		return (*time.Time)(p).UnixMicro()
	}
	panic("engine: the column holds no integer")
}

// set sets the field to what was stored of it.
func (f field) set(row unsafe.Pointer, value any) {
	p := unsafe.Add(row, f.offset)
	switch f.kind {
	case kindString:
		*(*string)(p) = value.(string)
	case kindInt64:
		*(*int64)(p) = value.(int64)
	case kindUint64:
		*(*uint64)(p) = uint64(value.(int64))
	case kindUint32:
		*(*uint32)(p) = uint32(value.(int64))
	case kindInt:
		*(*int)(p) = int(value.(int64))
	case kindBool:
		*(*bool)(p) = value.(int64) != 0
	case kindTime:
		*(*time.Time)(p) = time.UnixMicro(value.(int64)).UTC()
	case kindBytes:
		*(*[]byte)(p) = value.([]byte)
	case kindDigest:
		copy((*[32]byte)(p)[:], value.([]byte))
	case kindStrings:
		*(*[]string)(p) = decodeStrings(value.([]byte))
	case kindTags:
		*(*[]eventlog.Tag)(p) = decodeTags(value.([]byte))
	}
}

// isZero reports whether a field of an [OptionalValue] has no value.
func (f field) isZero(row unsafe.Pointer) bool {
	p := unsafe.Add(row, f.offset)
	switch f.kind {
	case kindString:
		return *(*string)(p) == ""
	case kindTime:
		return (*time.Time)(p).IsZero()
	case kindBytes:
		return len(*(*[]byte)(p)) == 0
	case kindStrings:
		return len(*(*[]string)(p)) == 0
	case kindTags:
		return len(*(*[]eventlog.Tag)(p)) == 0
	}
	return f.integer(row) == 0
}

// decodeStrings does not decode into the row, because then all rows would escape to the heap.
func decodeStrings(b []byte) (texts []string) {
	_ = json.Unmarshal(b, &texts) // as field.value has written it
	return texts
}

// encodeTags joins the keys of the tags with NUL. A key contains one itself.
func encodeTags(tags []eventlog.Tag) []byte {
	var b []byte
	for i, t := range tags {
		if i > 0 {
			b = append(b, 0)
		}
		b = append(b, eventrules.TagKey(t)...)
	}
	return b
}

func decodeTags(b []byte) []eventlog.Tag {
	parts := strings.Split(string(b), "\x00")
	tags := make([]eventlog.Tag, 0, len(parts)/2)
	for i := 0; i+1 < len(parts); i += 2 {
		tags = append(tags, eventlog.Tag{Name: parts[i], Value: parts[i+1]})
	}
	return tags
}
