package table

import (
	"fmt"
	"slices"
	"unsafe"

	"github.com/countersign/countersign/store/driver"
)

// A Query finds rows of a table.
type Query[R any] query

type query struct {
	driver.Query
	codec *codec
	given []int // the columns that a look-up has values for

	Order, Shown, Single hidden
}

// Query finds the rows that equal a given row in the first columns and are greater in
// the others. There must be an index of these columns, in this order.
func (t *Table[R]) Query(equal, after string) *Query[R] {
	return (*Query[R])(newQuery(&t.Table, t.writer.codec, equal, after))
}

//go:noinline
func newQuery(t *driver.Table, codec *codec, equal, after string) *query {
	q, given := planQuery(t, equal, after)
	return &query{Query: q, codec: codec, given: given}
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

// With returns the same query with other options.
func (q *Query[R]) With(change func(*driver.Query)) *Query[R] {
	return (*Query[R])((*query)(q).with(change))
}

//go:noinline
func (q *query) with(change func(*driver.Query)) *query {
	c := *q
	c.Durable = false
	change(&c.Query)
	return &c
}

// Show returns the same query, which returns only these columns.
func (q *Query[R]) Show(columns string) *Query[R] { return (*Query[R])((*query)(q).show(columns)) }

//go:noinline
func (q *query) show(columns string) *query {
	return q.with(func(c *driver.Query) { c.Columns = Positions(q.Table, columns) })
}

// Reversed returns the same query with the greatest row first.
func (q *Query[R]) Reversed() *Query[R] { return (*Query[R])((*query)(q).with(reverse)) }

func reverse(q *driver.Query) { q.Descending = true }

// Confirmed returns the same query, whose reads wait until what they have found is durable: see [driver.Query].Durable. Use it for
// what callers acknowledge or send out. Don't use it to look for work or to count it, so that polls and health checks go on while a
// standby is away. A query that is derived from the result does not wait.
func (q *Query[R]) Confirmed() *Query[R] { return (*Query[R])((*query)(q).with(confirm)) }

func confirm(q *driver.Query) { q.Durable = true }

// Locked returns the same query, which locks what it finds.
func (q *Query[R]) Locked() *Query[R] { return (*Query[R])((*query)(q).with(lock)) }

func lock(q *driver.Query) { q.Lock = true }

// LookUp returns the values that a query takes from a row.
func LookUp[R any](q *Query[R], row R) []any {
	values := driver.Rows{Width: len(q.given)}
	q.codec.encode(&values, q.given, oneRow(unsafe.Pointer(&row)))
	return values.Values
}
