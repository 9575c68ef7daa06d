package txn

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
)

// A trackingTx collects the rows for the [RowCache] that a transaction reads, as its writes leave them.
type trackingTx struct {
	driver.Tx
	brief  bool // see [driver.Read]
	cached []CachedRow
	byKey  map[primaryKey]int // positions in cached

	guessedFrom *RowCache // learns whether its rows were current; nil unless the batch reads instead of guessing
	isLoose     bool      // see [comparedColumns]
}

type primaryKey struct {
	table *driver.Table
	key   any
}

func (t *trackingTx) add(q *driver.Query, row []any) {
	key := primaryKey{q.Table, row[0]}
	if i, ok := t.byKey[key]; ok {
		t.cached[i].Row = row
		return
	}
	Put(&t.byKey, key, len(t.cached))
	t.cached = append(t.cached, CachedRow{q, row})
}

func (t *trackingTx) Read(ctx context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		r.Brief = t.brief
	}
	if err := t.Tx.Read(ctx, reads...); err != nil {
		return err
	}
	for _, r := range reads {
		for i := 0; isCached(r.Query) && i < r.Found.Len(); i++ {
			t.add(r.Query, r.Found.Row(i))
			if t.guessedFrom != nil {
				t.guessedFrom.noteRead(r.Query, r.Found.Row(i)[:comparedColumns(r.Query, t.isLoose)])
			}
		}
	}
	return nil
}

func (t *trackingTx) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		for _, q := range cachedQueries {
			if q.Table == w.Table {
				t.written(q, w)
				break // the cached queries of a table use the same index
			}
		}
	}
	return t.Tx.Write(ctx, writes...)
}

func (t *trackingTx) written(q *driver.Query, w driver.Write) {
	for i := range w.Len() {
		given := w.Row(i)
		if w.Kind != driver.Update {
			t.add(q, given) // a cached row is never deleted by its key
			continue
		}
		if at, ok := t.byKey[primaryKey{w.Table, given[0]}]; ok {
			row := slices.Clone(t.cached[at].Row)
			for j, c := range w.Set {
				row[c] = given[w.Table.Key+j]
			}
			t.cached[at].Row = row
		}
	}
}
