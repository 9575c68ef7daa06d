package pgsql

import (
	"fmt"

	"github.com/countersign/countersign/store/driver"
)

// Purge returns the statement that deletes the rows of a purge, and fills in what it has found.
func (t *Texts) Purge(p driver.Purge) *Statement {
	s := shapeOf(p.Query, p.LookUps)
	args := appendArgs(nil, p.Table, p.Order()[:p.Equal+p.After], p.LookUps, s)
	var bounded []int
	for _, bound := range p.AtMost {
		bounded = append(bounded, bound.Column)
		args = append(args, bound.Value)
	}
	if !p.Single() {
		args = append(args, int64(p.Limit))
	}
	made := t.text(fmt.Sprint("purge ", bounded), []shape{s}, func(b *builder) *text { return b.purge(s, bounded) })
	return &Statement{Text: made.sql, Args: args, Types: made.types, Planning: made.planning, OnRow: func(row []any) {
		copy(p.Add(), row)
	}}
}

// purge locks the rows along their index, and deletes them by their addresses, as [builder.deleteListed] does. Only
// its partition makes an address unique. The list of both comes from arrays, because the planner expects those to be
// short, and so hashes them whatever the table's size.
func (b *builder) purge(s shape, bounded []int) *text {
	q := s.of.(*driver.Query)
	t, given := q.Table, s.lookUpColumns()
	list := b.list(given, s)
	var filters []string
	for _, c := range columnsOf(t, bounded) {
		filters = append(filters, fmt.Sprintf("x.%s <= %s", c.Name, b.parameter(typeNames[c.Type])))
	}
	scan, _ := b.scan(s, listed(len(given)), filters...)
	b.planning = AllSettings
	made := &text{sql: fmt.Sprintf(`WITH f AS (SELECT o.* FROM (%s) w CROSS JOIN LATERAL (SELECT x.tableoid AS part, x.ctid AS address FROM %s) o)
DELETE FROM %s%s WHERE ctid = ANY (ARRAY(SELECT address FROM f)) AND ((tableoid, ctid) IN
(SELECT pg_catalog.unnest(ARRAY(SELECT part FROM f)), pg_catalog.unnest(ARRAY(SELECT address FROM f)))) IS TRUE
RETURNING %s`, list, scan, b.schema, t.Name, names(t, q.Shown(), ""))}
	for _, c := range columnsOf(t, q.Shown()) {
		made.types = append(made.types, c.Type)
	}
	return made
}
