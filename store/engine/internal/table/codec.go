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

// A codec converts the rows of one table between their Go struct and the driver's values.
//
// Its methods take unsafe pointers, which must point to that struct type. The generic wrappers Table[R], Query[R],
// Read[R] and Write[R] guarantee this. A codec keeps no pointer to a row, so rows stay on their callers' stacks.
type codec struct {
	fields  []field // the struct field that each column is bound to, in column order
	rowSize uintptr

	// last is a pool of *[]any, each with the most recently encoded value of every column. If the next row has the same
	// value in a column, encoding reuses the boxed value and saves an allocation.
	last sync.Pool
}

// newCodec returns the codec that converts between a row struct and database values. row points to a sample of that
// struct, and each of columns points to one of the sample's fields.
func newCodec(row any, columns []Column) *codec {
	sample := reflect.ValueOf(row)
	c := &codec{rowSize: sample.Type().Elem().Size()}
	for _, column := range columns {
		c.fields = append(c.fields, fieldOf(sample, column))
	}
	c.last.New = func() any { return new(make([]any, len(c.fields))) }
	return c
}

// A rowSlice is a slice of row structs with the element type erased, so that non-generic code can process it.
type rowSlice struct {
	first unsafe.Pointer
	n     int
}

// oneRow returns a [rowSlice] that has only the given row.
func oneRow(row unsafe.Pointer) rowSlice { return rowSlice{row, 1} }

func (c *codec) rowAt(rows rowSlice, i int) unsafe.Pointer {
	return unsafe.Add(rows.first, uintptr(i)*c.rowSize)
}

// encode converts row structs to driver values, and appends these to to.Values. columns has the positions of the
// columns to encode. An optional column whose field is zero is encoded as nil.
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

// decode fills the row structs in rows with the results of a read, starting at result number from. The structs must be
// zero.
func (c *codec) decode(read *driver.Read, from int, rows rowSlice) {
	columns := read.Shown()
	for n := range rows.n {
		row := c.rowAt(rows, n)
		values := read.Found.Row(from + n)
		for i, column := range columns {
			if f := c.fields[column]; values[i] != nil {
				f.set(row, values[i])
			} else if f.kind == kindBytes && !f.optional {
				f.set(row, []byte{}) // some databases return nil for an empty byte string
			}
		}
	}
}

// A field says where a column's value lies in a row struct, and which Go type it has. Its methods take a pointer to
// such a row.
type field struct {
	offset   uintptr // in bytes from the start of the row struct; the whole field lies inside the struct
	kind     kind    // the Go type of the struct field
	optional bool
}

// A kind identifies the Go type of a struct field that is stored in a column. [Value] lists the allowed types.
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

// fieldOf returns the offset and type of the struct field that a column is bound to. row points to the sample struct
// that the table was declared with. It panics if the field lies outside that struct, or has a type that no column can
// hold.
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

// columnType returns the database column type that the struct field is stored as.
func (f field) columnType() driver.Type {
	switch f.kind {
	case kindString:
		return driver.Text
	case kindBytes, kindDigest, kindStrings, kindTags:
		return driver.Bytes
	}
	return driver.Integer
}

// value returns this field of row as a driver value. last is the column's previously encoded value. If a string or an
// integer equals last, value returns last itself, which saves an allocation.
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
		return slices.Clone((*[32]byte)(p)[:]) // copy the hash, because the caller may change the row afterwards
	case kindStrings:
		b, _ := json.Marshal(*(*[]string)(p)) // encoding strings can't fail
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

// integer returns this field of row as the int64 that its column stores. An unsigned integer keeps its bits, a bool
// becomes 0 or 1, and a time becomes Unix microseconds.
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

// set stores a value that the driver has read in this field of the row struct.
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

// isZero reports whether the field is zero or empty, so that an optional column stores no value for it.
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

// decodeStrings decodes a JSON list of strings. It takes no pointer into a row, because passing one to json.Unmarshal
// would make every decoded row escape to the heap.
func decodeStrings(b []byte) (texts []string) {
	_ = json.Unmarshal(b, &texts) // field.value has written this JSON, so it is valid
	return texts
}

// encodeTags encodes event tags as their names and values, all separated by NUL.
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

// decodeTags parses event tags from their stored form: names and values, all separated by NUL.
func decodeTags(b []byte) []eventlog.Tag {
	parts := strings.Split(string(b), "\x00")
	tags := make([]eventlog.Tag, 0, len(parts)/2)
	for i := 0; i+1 < len(parts); i += 2 {
		tags = append(tags, eventlog.Tag{Name: parts[i], Value: parts[i+1]})
	}
	return tags
}
