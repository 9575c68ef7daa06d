package table

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/driver"
)

// A Table holds rows that are Go structs of type R.
type Table[R any] struct {
	PrimaryKey, All hidden

	driver.Table
	AllRows *Query[R] // for scans

	writer writer
}

// hidden is the type of a field that only hides an embedded method. For each row type, the compiler would generate up
// to four wrappers of that method. These fields come first, because Go pads a struct that ends with an empty one.
type hidden struct{}

// New describes a table. columns binds each column to a field of the row that it is given, with those of the key first.
// Tables are declared when the program starts, so a mistake panics in every test.
func New[R any](name string, columns func(*R) []Column, indexes ...Index) *Table[R] {
	t := new(Table[R])
	row := new(R)
	t.AllRows = (*Query[R])(declare(&t.Table, &t.writer, name, row, columns(row), indexes))
	return t
}

// declare fills in a table and its writer, and returns the query for all rows.
func declare(t *driver.Table, w *writer, name string, row any, columns []Column, indexes []Index) *query {
	codec := newCodec(row, columns)
	*t = describe(name, columns, codec, indexes)
	*w = newWriter(t, codec)
	return &query{Query: *ScanOf(t), codec: codec, given: t.PrimaryKey()}
}

func describe(name string, columns []Column, codec *codec, indexes []Index) driver.Table {
	t := driver.Table{Name: name}
	for i, c := range columns {
		if c.inKey && i != t.Key || !c.inKey && i == 0 {
			panic(fmt.Sprintf("engine: table %s does not begin with its key", name))
		}
		if c.inKey {
			t.Key++
		}
		t.Columns = append(t.Columns, c.describe(codec.fields[i]))
	}
	for _, x := range indexes {
		i := &driver.Index{Name: x.Name, Columns: Positions(&t, x.Columns), Unique: x.Unique}
		if x.Without != "" {
			i.Without = Positions(&t, x.Without)[0]
		}
		t.Indexes = append(t.Indexes, i)
	}
	return t
}

// An Index describes a [driver.Index] by names of columns.
type Index struct {
	Name, Columns, Without string
	Unique                 bool
}

// PartitionBy declares the columns that name the partition of a row.
func PartitionBy(t *driver.Table, columns string) { t.Partition.Names = Positions(t, columns) }

// Positions returns the positions of columns.
func Positions(t *driver.Table, columns string) []int {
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

// A Value is a type that a column can hold.
type Value interface {
	OptionalValue | uint32 | [32]byte
}

// An OptionalValue is a type whose zero value can be stored as no value.
type OptionalValue interface {
	string | int64 | uint64 | int | bool | time.Time | []byte | []string | []eventlog.Tag
}

// A Column binds a column to a field of one row.
type Column struct {
	name     string
	field    any // a pointer to a Value
	inKey    bool
	optional bool
	maxBytes int
}

// Max states the greatest length of the column's values as they are stored: see [driver.Column]. Nothing here checks
// it. A digest needs none.
func (c Column) Max(bytes int) Column {
	c.maxBytes = bytes
	return c
}

// Key declares a column of the primary key.
func Key[V Value](name string, field *V) Column {
	return Column{name: name, field: field, inKey: true}
}

// Required declares a column that has a value in every row.
func Required[V Value](name string, field *V) Column {
	return Column{name: name, field: field}
}

// Optional declares a column that has no value while its field is zero. Such a row is in no index of this column.
func Optional[V OptionalValue](name string, field *V) Column {
	return Column{name: name, field: field, optional: true}
}

// describe returns the column as a driver sees it.
func (c Column) describe(f field) driver.Column {
	if f.kind == kindDigest {
		c.maxBytes = sha256.Size
	}
	return driver.Column{Name: c.name, Type: f.columnType(), Optional: c.optional, MaxBytes: c.maxBytes}
}

// A Query finds rows of a table.
type Query[R any] query

type query struct {
	Order, Shown, Single hidden

	driver.Query
	codec *codec
	given []int // the columns that a look-up has values for
}

// NewQuery declares a query. It finds the rows that match a look-up in the columns equal, and come after it in the
// columns after. Spaces separate the names. The primary key or an index must begin with these columns in this order, or
// else NewQuery panics.
func NewQuery[R any](t *Table[R], equal, after string, options ...Option) *Query[R] {
	return (*Query[R])(newQuery(&t.Table, t.writer.codec, equal, after, options))
}

//go:noinline
func newQuery(t *driver.Table, codec *codec, equal, after string, options []Option) *query {
	plan, given := planQuery(t, equal, after)
	q := query{Query: plan, codec: codec, given: given}
	return q.with(options)
}

// planQuery chooses the index of a query.
func planQuery(t *driver.Table, equal, after string) (q driver.Query, given []int) {
	equals := Positions(t, equal)
	afters := Positions(t, after)
	q.Table = t
	q.Equal = len(equals)
	q.After = len(afters)
	given = slices.Concat(equals, afters)
	begins := func(columns []int) bool {
		return len(columns) >= len(given) && slices.Equal(columns[:len(given)], given)
	}
	if begins(q.Order()) {
		return q, given
	}
	for _, x := range t.Indexes {
		if begins(x.Columns) {
			q.Index = x
			return q, given
		}
	}
	panic(fmt.Sprintf("engine: table %s has no index of %s %s", t.Name, equal, after))
}

// With returns the same query with more options. It is [Confirmed] only if that is one of them.
func With[R any](q *Query[R], options ...Option) *Query[R] {
	return (*Query[R])((*query)(q).with(options))
}

//go:noinline
func (q *query) with(options []Option) *query {
	c := *q
	c.Durable = false
	for _, option := range options {
		option(&c.Query)
	}
	return &c
}

// An Option changes a query while it is declared. The fields of [driver.Query] say exactly what each one means.
type Option func(*driver.Query)

// Show makes a query return only the named columns.
func Show(columns string) Option {
	return func(q *driver.Query) { q.Columns = Positions(q.Table, columns) }
}

// MaxBytes ends a read with the row that exceeds this size.
func MaxBytes(size int) Option {
	return func(q *driver.Query) { q.MaxBytes = size }
}

// Reversed returns the greatest row first.
func Reversed(q *driver.Query) { q.Descending = true }

// Merged returns the rows of all look-ups in one order.
func Merged(q *driver.Query) { q.Merged = true }

// Locked locks the rows that are found.
func Locked(q *driver.Query) { q.Lock = true }

// SkipLocked makes a [Locked] query leave out the rows that another transaction has locked.
func SkipLocked(q *driver.Query) { q.Skip = true }

// Confirmed makes reads wait until what they have found is durable: see [driver.Query].Durable. Use it for what callers
// acknowledge or send out. Don't use it to look for work or to count it, so that polls and health checks go on while a
// standby is away. A query that is derived from a confirmed one does not wait.
func Confirmed(q *driver.Query) { q.Durable = true }
