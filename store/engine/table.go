package engine

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
)

// A table holds rows that are Go structs of type R.
type table[R any] struct {
	driver.Table
	bind                      func(*R) []tableColumn
	inserts, puts, deletesAll driver.Change
	scans                     *query[R] // all rows: see scan
	buffers                   sync.Pool // of *rowBuffer[R]
}

// A rowBuffer is a row with the pointers to its fields. Rows are copied through it when they are
// encoded or decoded, which saves two allocations for each.
type rowBuffer[R any] struct {
	row    R
	fields []any
	values []any // of the columns, as they were encoded last
}

func (t *table[R]) buffer() *rowBuffer[R] {
	b, ok := t.buffers.Get().(*rowBuffer[R])
	if !ok {
		b = &rowBuffer[R]{values: make([]any, len(t.Columns))}
		for _, c := range t.bind(&b.row) {
			b.fields = append(b.fields, c.field)
		}
	}
	return b
}

// newTable describes a table. columns binds each column to a field of the row that it is given, with those of the key first.
// Tables are declared when the program starts, so a mistake panics in every test.
func newTable[R any](name string, columns func(*R) []tableColumn, indexes ...index) *table[R] {
	t := &table[R]{Table: driver.Table{Name: name}, bind: columns}
	for i, c := range columns(new(R)) {
		if c.inKey && i != t.Key || !c.inKey && i == 0 {
			panic(fmt.Sprintf("engine: table %s does not begin with its key", name))
		}
		if c.inKey {
			t.Key++
		}
		t.Columns = append(t.Columns, driver.Column{Name: c.name, Type: typeOf(c.field), Optional: c.optional})
	}
	for _, x := range indexes {
		i := &driver.Index{Name: x.name, Columns: t.numbers(x.columns), Unique: x.unique}
		if x.without != "" {
			i.Without = t.numbers(x.without)[0]
		}
		t.Indexes = append(t.Indexes, i)
	}
	t.inserts = driver.Change{Kind: driver.Insert, Table: &t.Table}
	t.puts = driver.Change{Kind: driver.Put, Table: &t.Table}
	t.deletesAll = driver.Change{Kind: driver.Delete, Table: &t.Table}
	t.scans = &query[R]{Query: *scanOf(&t.Table), table: t, given: t.PrimaryKey()}
	return t
}

// An index describes a [driver.Index] by names of columns.
type index struct {
	name, columns, without string
	unique                 bool
}

// numbers returns the positions of columns.
func (t *table[R]) numbers(columns string) []int {
	var all []int
	for _, name := range strings.Fields(columns) {
		at := slices.IndexFunc(t.Columns, func(c driver.Column) bool { return c.Name == name })
		if at < 0 {
			panic(fmt.Sprintf("engine: table %s has no column %q", t.Name, name))
		}
		all = append(all, at)
	}
	return all
}

// A fieldValue is a type that a column can hold.
type fieldValue interface {
	optionalValue | uint64 | uint32 | int | bool | [32]byte
}

// An optionalValue is a type whose zero value can be stored as no value.
type optionalValue interface {
	string | int64 | time.Time | []byte | []string | []eventlog.Tag
}

// A tableColumn binds a column to a field of one row.
type tableColumn struct {
	name     string
	field    any // a pointer to a fieldValue
	inKey    bool
	optional bool
}

// keyColumn declares a column of the primary key.
func keyColumn[V fieldValue](name string, field *V) tableColumn {
	return tableColumn{name: name, field: field, inKey: true}
}

// requiredColumn declares a column that has a value in every row.
func requiredColumn[V fieldValue](name string, field *V) tableColumn {
	return tableColumn{name: name, field: field}
}

// optionalColumn declares a column that has no value while its field is zero. Such a row is in no index of this column.
func optionalColumn[V optionalValue](name string, field *V) tableColumn {
	return tableColumn{name: name, field: field, optional: true}
}

// typeOf returns the type of the column for a field.
func typeOf(field any) driver.Type {
	switch valueOf(field).(type) {
	case string:
		return driver.Text
	case []byte:
		return driver.Bytes
	}
	return driver.Integer
}

// valueOf returns what is stored of a field. Integers keep their bits.
func valueOf(field any) any {
	switch f := field.(type) {
	case *string:
		return *f
	case *int64:
		return *f
	case *uint64:
		return int64(*f)
	case *uint32:
		return int64(*f)
	case *int:
		return int64(*f)
	case *bool:
		if *f {
			return int64(1)
		}
		return int64(0)
	case *time.Time:
		return f.UnixMicro()
	case *[]byte:
		if *f == nil {
			return []byte{}
		}
		return *f
	case *[32]byte:
		return slices.Clone(f[:]) // the field is in a rowBuffer
	case *[]string:
		b, _ := json.Marshal(*f) // texts can always be encoded
		return b
	case *[]eventlog.Tag:
		return encodeTags(*f)
	}
	panic(fmt.Sprintf("engine: no column can hold %T", field))
}

// setField sets a field to what was stored of it.
func setField(field, value any) {
	switch f := field.(type) {
	case *string:
		*f = value.(string)
	case *int64:
		*f = value.(int64)
	case *uint64:
		*f = uint64(value.(int64))
	case *uint32:
		*f = uint32(value.(int64))
	case *int:
		*f = int(value.(int64))
	case *bool:
		*f = value.(int64) != 0
	case *time.Time:
		*f = time.UnixMicro(value.(int64)).UTC()
	case *[]byte:
		*f = value.([]byte)
	case *[32]byte:
		copy(f[:], value.([]byte))
	case *[]string:
		_ = json.Unmarshal(value.([]byte), f) // as valueOf has written it
	case *[]eventlog.Tag:
		*f = decodeTags(value.([]byte))
	}
}

// isZero reports whether a field has no value.
func isZero(field any) bool {
	switch f := field.(type) {
	case *string:
		return *f == ""
	case *int64:
		return *f == 0
	case *time.Time:
		return f.IsZero()
	case *[]byte:
		return len(*f) == 0
	case *[]string:
		return len(*f) == 0
	case *[]eventlog.Tag:
		return len(*f) == 0
	}
	return false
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

// A query finds rows of a table.
type query[R any] struct {
	driver.Query
	table *table[R]
	given []int // the columns that a look-up has values for
}

// query finds the rows that equal a given row in the first columns and are greater in
// the others. There must be an index of these columns, in this order.
func (t *table[R]) query(equal, after string) *query[R] {
	q := &query[R]{table: t}
	equals, afters := t.numbers(equal), t.numbers(after)
	q.Table, q.Equal, q.After, q.given = &t.Table, len(equals), len(afters), slices.Concat(equals, afters)
	begins := func(columns []int) bool {
		return len(columns) >= len(q.given) && slices.Equal(columns[:len(q.given)], q.given)
	}
	if begins(q.Order()) {
		return q
	}
	for _, x := range t.Indexes {
		if begins(x.Columns) {
			q.Index = x
			return q
		}
	}
	panic(fmt.Sprintf("engine: table %s has no index of %s %s", t.Name, equal, after))
}

// with returns the same query with other options.
func (q *query[R]) with(change func(*driver.Query)) *query[R] {
	c := *q
	c.Durable = false
	change(&c.Query)
	return &c
}

// show returns the same query, which returns only these columns.
func (q *query[R]) show(columns string) *query[R] {
	return q.with(func(c *driver.Query) { c.Columns = q.table.numbers(columns) })
}

// descending returns the same query with the greatest row first.
func (q *query[R]) descending() *query[R] {
	return q.with(func(c *driver.Query) { c.Descending = true })
}

// confirmed returns the same query, whose reads wait until what they have found is durable: see [driver.Query].Durable. Use it for
// what callers acknowledge or send out. Don't use it to look for work or to count it, so that polls and health checks go on while a
// standby is away. A query that is derived from the result does not wait.
func (q *query[R]) confirmed() *query[R] {
	return q.with(func(c *driver.Query) { c.Durable = true })
}

// lookUp returns the values that the query takes from a row.
func (q *query[R]) lookUp(row R) []any {
	values := driver.Rows{Width: len(q.given)}
	q.table.encode(&values, q.given, &row)
	return values.Values
}

// locked returns the same query, which locks what it finds.
func (q *query[R]) locked() *query[R] {
	return q.with(func(c *driver.Query) { c.Lock = true })
}

// A reading is a [driver.Read] with typed rows.
type reading[R any] struct {
	driver.Read
	query *query[R]
}

// find starts a read. Each row is a look-up: only the columns count that the query is
// made for.
func (q *query[R]) find(rows ...R) *reading[R] {
	r := &reading[R]{Read: driver.Read{Query: &q.Query, LookUps: driver.Rows{Width: len(q.given)}}, query: q}
	for _, row := range rows {
		r.add(row)
	}
	return r
}

// typed gives typed access to what an untyped read of the table has found.
func (t *table[R]) typed(read driver.Read) *reading[R] {
	return &reading[R]{Read: read, query: t.scans}
}

// add adds a look-up.
func (r *reading[R]) add(row R) { r.query.table.encode(&r.LookUps, r.query.given, &row) }

// rows returns what was found.
func (r *reading[R]) rows() []R {
	all := make([]R, 0, r.Found.Len())
	for row := range r.each {
		all = append(all, row)
	}
	return all
}

// each iterates over what was found.
func (r *reading[R]) each(yield func(R) bool) {
	for i := range r.Found.Len() {
		if !yield(r.row(i)) {
			return
		}
	}
}

// row returns one of the rows that were found.
func (r *reading[R]) row(n int) (row R) {
	b, values := r.query.table.buffer(), r.Found.Row(n)
	defer r.query.table.buffers.Put(b)
	b.row = row
	for i, column := range r.Shown() {
		if values[i] != nil {
			setField(b.fields[column], values[i])
		} else if f, ok := b.fields[column].(*[]byte); ok && !r.Table.Columns[column].Optional {
			*f = []byte{} // some databases return nil for no bytes
		}
	}
	return b.row
}

func (t *table[R]) encode(to *driver.Rows, columns []int, row *R) {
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
	same, last := false, &b.values[column]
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

// A writing is a [driver.Write] with typed rows.
type writing[R any] struct {
	driver.Write
	table *table[R]
	given []int // see [driver.Change]
}

func (t *table[R]) write(c *driver.Change) *writing[R] {
	given := c.Given()
	return &writing[R]{table: t, given: given, Write: driver.Write{Change: c, Rows: driver.Rows{Width: len(given)}}}
}

// insert adds new rows.
func (t *table[R]) insert(rows ...R) *writing[R] { return t.write(&t.inserts).with(rows) }

// put adds rows, or replaces those with the same key.
func (t *table[R]) put(rows ...R) *writing[R] { return t.write(&t.puts).with(rows) }

// deletes deletes the rows with the same keys.
func (t *table[R]) deletes(rows ...R) *writing[R] { return t.write(&t.deletesAll).with(rows) }

// setting is a change that sets columns of rows that exist.
func (t *table[R]) setting(columns string) *driver.Change {
	return &driver.Change{Kind: driver.Update, Table: &t.Table, Set: t.numbers(columns)}
}

func (w *writing[R]) with(rows []R) *writing[R] {
	for _, row := range rows {
		w.add(row)
	}
	return w
}

// grow makes room for n more rows.
func (w *writing[R]) grow(n int) { w.Values = slices.Grow(w.Values, n*w.Width) }

func (w *writing[R]) add(row R) { w.table.encode(&w.Rows, w.given, &row) }

// firstKey returns the first column of a row, whose field must be an int64.
func (t *table[R]) firstKey(row *R) int64 {
	b := t.buffer()
	defer t.buffers.Put(b)
	b.row = *row
	return *b.fields[0].(*int64)
}
