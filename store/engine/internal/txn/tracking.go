package txn

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
)

// A trackingTx transaction notes the roots that it reads, as its writes leave them.
type trackingTx struct {
	driver.Tx
	brief bool // see [driver.Read]
	roots []CachedRow
	byKey map[primaryKey]int // positions in roots
}

type primaryKey struct {
	table *driver.Table
	key   any
}

func (n *trackingTx) add(q *driver.Query, row []any) {
	key := primaryKey{q.Table, row[0]}
	if i, ok := n.byKey[key]; ok {
		n.roots[i].Row = row
		return
	}
	Put(&n.byKey, key, len(n.roots))
	n.roots = append(n.roots, CachedRow{q, row})
}

func (n *trackingTx) Read(ctx context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		r.Brief = n.brief
	}
	if err := n.Tx.Read(ctx, reads...); err != nil {
		return err
	}
	for _, r := range reads {
		for i := 0; isCached(r.Query) && i < r.Found.Len(); i++ {
			n.add(r.Query, r.Found.Row(i))
		}
	}
	return nil
}

func (n *trackingTx) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		for _, q := range cachedQueries {
			if q.Table == w.Table {
				n.written(q, w)
			}
		}
	}
	return n.Tx.Write(ctx, writes...)
}

func (n *trackingTx) written(q *driver.Query, w driver.Write) {
	for i := range w.Len() {
		given := w.Row(i)
		if w.Kind != driver.Update {
			n.add(q, given) // a root is never deleted by its key
			continue
		}
		if at, ok := n.byKey[primaryKey{w.Table, given[0]}]; ok {
			row := slices.Clone(n.roots[at].Row)
			for j, c := range w.Set {
				row[c] = given[w.Table.Key+j]
			}
			n.roots[at].Row = row
		}
	}
}
