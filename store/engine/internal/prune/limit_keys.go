package prune

import (
	"context"

	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var storesWithKeysAfter = table.NewQuery(schema.LimitKeyTable, "", "event_store", table.Show("event_store"))

// limitKeys deletes the unused keys of named limits, with any policy. Claims do that too, but only while a worker runs.
//
// Without a key, the cursor is behind its event store.
func (p *pruning) limitKeys(ctx context.Context) (end bool, err error) {
	after := limits.Key{Limit: p.next.Name, Key: p.next.Second}
	if after == (limits.Key{}) {
		next := table.Find(storesWithKeysAfter, schema.LimitKeyRow{EventStore: p.next.Store})
		next.Limit = 1
		if err := p.db.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 {
			return true, err
		}
		p.next.Store = next.Row(0).EventStore
	}
	after, _, err = limits.DeleteUnused(ctx, p.db, p.next.Store, after, p.limit(prunedAtOnce))
	p.next.Name = after.Limit
	p.next.Second = after.Key
	return false, err
}
