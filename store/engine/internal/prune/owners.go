package prune

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// An ownerStep deletes old records of some owners, which its transaction has locked. It returns what to do after the commit.
type ownerStep func(ctx context.Context, tx driver.Tx, owners map[int64]schema.OwnerRow) (committed func(), err error)

// withOwners runs a step for the owners that nobody has locked, and then for each of the others in a transaction that waits a
// little. An owner with busy writers is locked at every pass, and it is the one that grows fastest. An owner that stays locked is
// left for the next pass.
func (r *Retention) withOwners(ctx context.Context, keys []int64, step ownerStep) error {
	keys = slices.Compact(slices.Sorted(slices.Values(keys)))
	var free map[int64]schema.OwnerRow
	var committed func()
	err := r.change(ctx, func(ctx context.Context, tx driver.Tx) (err error) {
		free, err = ownerrows.LockFree(ctx, tx, slices.Values(keys))
		if err == nil {
			committed, err = step(ctx, tx, free)
		}
		return err
	})
	if err != nil {
		return err
	}
	committed()
	for _, key := range keys {
		if _, wasFree := free[key]; wasFree || r.stuck.isRecent() {
			continue
		}
		if err := r.withBusyOwner(ctx, key, step); err != nil {
			return err
		}
	}
	return nil
}

func (r *Retention) withBusyOwner(ctx context.Context, key int64, step ownerStep) error {
	committed := func() {} // the owner may be gone
	err := txn.AwaitOwner(ctx, r.db, key, func(ctx context.Context, tx driver.Tx, owner schema.OwnerRow) (err error) {
		committed, err = step(ctx, tx, map[int64]schema.OwnerRow{key: owner})
		return err
	}, unknownPruning)
	if _, isBusy := errors.AsType[*store.BusyError](err); isBusy {
		r.stuck.note()
		return nil
	}
	if err == nil {
		committed()
	}
	return err
}

// stuckPause is how long pruning waits for no owner after it has waited for one in vain. So long transactions slow a pass down
// only a little, however many owners they hold.
const stuckPause = 10 * time.Second

// lastStuck is when a wait was last in vain, by the process's clock. It is safe for concurrent use.
type lastStuck struct {
	mu sync.Mutex
	at time.Time
}

func (s *lastStuck) note() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.at = time.Now()
}

func (s *lastStuck) isRecent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.at) < stuckPause
}

var (
	inboxAfter = table.NewQuery(schema.InboxTable, "", "owner_key inbox_id", table.Show("owner_key inbox_id published_at committed_at"))
	inboxAge   = table.With(schema.InboxByID, table.Show("owner_key inbox_id published_at committed_at"))
	pruneOwner = table.Setting(&schema.OwnerTable.Table, "pruned_through")
)

func (p *pruning) inbox(ctx context.Context) (end bool, err error) {
	if p.policy.Inbox == 0 {
		return true, nil
	}
	isOld := expiry{p.cut(p.policy.Inbox)}.coversInboxRecord
	old, last, end, err := findOld(ctx, p, inboxAfter, schema.InboxRow{Owner: p.next.Key, InboxRecord: durable.InboxRecord{ID: p.next.Name}}, isOld)
	p.next.Key = last.Owner
	p.next.Name = last.ID
	if err != nil || len(old) == 0 {
		return end, err
	}
	keys := make([]int64, len(old))
	for i, row := range old {
		keys[i] = row.Owner
	}
	return end, p.withOwners(ctx, keys, func(ctx context.Context, tx driver.Tx, owners map[int64]schema.OwnerRow) (func(), error) {
		found := table.Find(inboxAge)
		for _, row := range old {
			if _, locked := owners[row.Owner]; locked {
				found.Add(row)
			}
		}
		if err := tx.Read(ctx, &found.Read); err != nil {
			return nil, err
		}
		gone := table.Delete(schema.InboxTable)
		through := map[int64]time.Time{}
		for row := range found.Each {
			if isOld(row) {
				gone.Add(row)
				// The time of the commit counts too: verify expects a record for each commit after the mark.
				through[row.Owner] = later(through[row.Owner], later(row.PublishedAt, row.CommittedAt))
			}
		}
		moved := table.Update(schema.OwnerTable, pruneOwner)
		whole := table.Put(schema.OwnerTable)
		for _, key := range slices.Sorted(maps.Keys(through)) {
			if owner := owners[key]; owner.PrunedThrough.Before(through[key]) {
				owner.PrunedThrough = through[key]
				moved.Add(owner)
				whole.Add(owner)
			}
		}
		var after []txn.CachedRow
		for i := range whole.Rows.Len() {
			after = append(after, txn.CachedRow{Query: &schema.LockOwner.Query, Row: whole.Rows.Row(i)})
		}
		committed := func() {
			p.pruned.Inbox += gone.Rows.Len()
			p.rows.Keep(after...) // otherwise the next commit of each owner would first fail with the old row
		}
		return committed, tx.Write(ctx, gone.Write, moved.Write)
	})
}

var (
	outboxAfter = table.NewQuery(schema.OutboxTable, "", "owner_key effect_id", table.Show("owner_key effect_id receipt_id committed_at"))
	effectAge   = table.With(schema.EffectByID, table.Show("owner_key effect_id receipt_id committed_at"))
)

func (p *pruning) effects(ctx context.Context) (end bool, err error) {
	if p.policy.Effects == 0 {
		return true, nil
	}
	cut := p.cut(p.policy.Effects)
	expired := expiry{cut}
	isOld := expired.coversEffect
	old, last, end, err := findOld(ctx, p, outboxAfter, schema.EffectRow{Owner: p.next.Key, Effect: durable.Effect{ID: p.next.Name}}, isOld)
	p.next.Key = last.Owner
	p.next.Name = last.ID
	if err != nil || len(old) == 0 {
		return end, err
	}
	awaited, err := ledger.AwaitedEffects(ctx, p.ledger, p.passID, cut)
	if err != nil {
		return false, err
	}
	keys := make([]int64, len(old))
	for i, row := range old {
		keys[i] = row.Owner
	}
	return end, p.withOwners(ctx, keys, func(ctx context.Context, tx driver.Tx, owners map[int64]schema.OwnerRow) (func(), error) {
		locked := slices.DeleteFunc(slices.Clone(old), func(row schema.EffectRow) bool { return owners[row.Owner].ID == "" })
		effects, err := table.Get(ctx, tx, effectAge, 0, locked...)
		if err != nil {
			return nil, err
		}
		receipts, err := schema.ReadReceipts(ctx, tx, effects)
		if err != nil {
			return nil, err
		}
		effects = slices.DeleteFunc(effects, func(row schema.EffectRow) bool {
			receipt, hasEnded := receipts[row.Key()]
			return !isOld(row) || !hasEnded || !expired.coversReceipt(receipt) || awaited.Has(owners[row.Owner].ID, row.ID)
		})
		return func() { p.pruned.Effects += len(effects) }, tx.Write(ctx, outbox.DeleteEnded(effects)...)
	})
}

// reservedOwners deletes the owners of message keys whose messages are all pruned, also if an older release has pruned them.
func (p *pruning) reservedOwners(ctx context.Context) (end bool, err error) {
	if p.policy.Effects == 0 {
		return true, nil
	}
	empty, next, err := outbox.FindEmptyReserved(ctx, p.db, p.next.Name, p.limit(prunedAtOnce))
	p.next.Name = next
	if err != nil || len(empty) == 0 {
		return next == "", err
	}
	return next == "", p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		free, err := ownerrows.LockFree(ctx, tx, slices.Values(empty)) // a locked one is about to get a message
		if err != nil {
			return err
		}
		return outbox.DeleteIfEmpty(ctx, tx, maps.Values(free))
	})
}
