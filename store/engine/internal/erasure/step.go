package erasure

import (
	"context"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A childTable is a table whose rows are deleted by the beginning of their key.
type childTable struct {
	*driver.Table
	keys    *driver.Query
	rows    *driver.Query // whole rows, so that a page is limited in bytes, too
	deletes *driver.Change
}

func childOf(t *driver.Table, prefix int) childTable {
	return childTable{
		Table:   t,
		keys:    &driver.Query{Table: t, Equal: prefix, Columns: t.PrimaryKey()},
		rows:    &driver.Query{Table: t, Equal: prefix, MaxBytes: eventlog.MaxPageBytes},
		deletes: &driver.Change{Kind: driver.Delete, Table: t},
	}
}

// childTables are by the name of the parent's table. Their order is stored, in [Parent.Done].
var childTables = describeChildren()

func describeChildren() map[string][]childTable {
	all := map[string][]childTable{}
	for parent, children := range schema.Children {
		for _, child := range children {
			all[parent] = append(all[parent], childOf(child, 1))
		}
	}
	return all
}

func readPrefix(q *driver.Query, limit int, prefix ...any) driver.Read {
	return driver.Read{Query: q, LookUps: driver.Rows{Width: len(prefix), Values: prefix}, Limit: limit}
}

// A step is one transaction of an erasure.
type step struct {
	*Erasure
	tx      driver.Tx
	budget  int // the rows that it may still delete
	dropped eventlog.Dropped
}

// queryCost is what a query counts for in the budget, so that many empty tables end a step, too.
const queryCost = 4

// run deletes rows until the budget is used up. done is true if none are left.
func (s *step) run(ctx context.Context) (done bool, err error) {
	for s.budget > 0 && !done && err == nil {
		switch {
		case len(s.Parents) > 0:
			err = s.deleteChildren(ctx)
		case s.Namespace != "":
			done, err = s.continueDrop(ctx)
		default:
			done = true
		}
	}
	return done, err
}

// deleteChildren deletes a page of the first parent's rows.
func (s *step) deleteChildren(ctx context.Context) error {
	p := &s.Parents[0]
	tables := childTables[p.Table]
	if p.Done < 0 || p.Done >= len(tables) {
		s.Parents = s.Parents[1:]
		return nil
	}
	last, err := s.deletePage(ctx, tables[p.Done], p.Key)
	if last {
		p.Done++
	}
	return err
}

// deletePage deletes the first rows whose key has the prefix, and reports whether they were the last ones.
func (s *step) deletePage(ctx context.Context, t childTable, prefix ...any) (last bool, err error) {
	page := readPrefix(t.rows, s.budget, prefix...)
	if err := s.tx.Read(ctx, &page); err != nil {
		return false, err
	}
	n := page.Found.Len()
	gone := driver.Write{Change: t.deletes, Rows: driver.Rows{Width: t.Key}}
	for i := range n {
		copy(gone.Add(), page.Found.Row(i))
	}
	writes := []driver.Write{gone}
	switch t.Table {
	case &schema.EventTable.Table:
		s.dropped.Events += int64(n)
	case &schema.EffectReceiptTable.Table:
		s.dropped.Receipts += int64(n)
	case &schema.OccurrenceTable.Table:
		s.dropped.Occurrences += int64(n)
	case &schema.OutboxTable.Table:
		writes = append(writes, deleteTimers(table.Typed(schema.OutboxTable, page)))
	}
	s.budget -= n + queryCost
	if page.Cut() {
		s.budget = 0
	}
	return n < page.Limit && !page.Cut(), s.tx.Write(ctx, writes...)
}
