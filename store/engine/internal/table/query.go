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
	Order, Shown, Single hidden

	driver.Query
	codec *codec
	given []int // the columns that a look-up has values for
}

// NewQuery finds the rows that equal a given row in the first columns and are greater in
// the others. There must be an index of these columns, in this order.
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

// LookUp returns the values that a query takes from a row.
func LookUp[R any](q *Query[R], row R) []any {
	values := driver.Rows{Width: len(q.given)}
	q.codec.encode(&values, q.given, oneRow(unsafe.Pointer(&row)))
	return values.Values
}
