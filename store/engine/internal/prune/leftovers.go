package prune

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/jobs/jobprune"
	"github.com/countersign/countersign/store/engine/internal/labels"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The parts in this file delete rows that have outlived the records that they belong to.
//
// Steps and calls are deleted together with their job, so their two parts find only what is left over. The part for
// steps also trims the flows that go on from round to round: it passes their keys anyway, so a store without such flows
// pays nothing for that.

const receiptKey = "event_store namespace occurrence effect"

var receiptKeysAfter = table.NewQuery(schema.EffectReceiptTable, "", receiptKey, table.Show(receiptKey))

func (p *pruning) steps(ctx context.Context) (end bool, err error) {
	if p.policy.Jobs == 0 {
		return true, nil
	}
	after := receipt.Key{Namespace: countersign.Namespace{EventStore: p.next.Store, Name: p.next.Namespace}, Occurrence: p.next.Name, Effect: p.next.Second}
	steps, last, end, err := findOld(ctx, p, receiptKeysAfter, receipt.Receipt{Key: after}, func(r receipt.Receipt) bool {
		return jobstep.IsStep(r.Key) || flowstore.IsEntryKey(r.Key)
	})
	p.next.Store = last.Key.Namespace.EventStore
	p.next.Namespace = last.Key.Namespace.Name
	p.next.Name = last.Key.Occurrence
	p.next.Second = last.Key.Effect
	if err != nil || len(steps) == 0 {
		return end, err
	}
	return end, jobprune.SweepSteps(ctx, p.handle, steps, end, p.cut(p.policy.Jobs), unknownPruning)
}

func (p *pruning) calls(ctx context.Context) (end bool, err error) {
	deleted, next, err := ledger.DeleteOrphanedCalls(ctx, p.ledger, p.next.Name, p.limit(table.PageRows))
	if err != nil {
		return false, err
	}
	p.pruned.Evidence = deleted
	p.next.Name = next
	return next == "", nil
}

// failures deletes the counts of failed attempts whose messages have an answer, with any policy. The others
// are kept as long as answers, or as their provisional letters.
func (p *pruning) failures(ctx context.Context) (end bool, err error) {
	var cut time.Time
	if p.policy.Answers > 0 {
		cut = p.cut(p.policy.Answers)
	}
	p.next.Name, err = ledger.PruneFailures(ctx, p.ledger, p.next.Name, cut, p.limit(prunedAtOnce))
	return p.next.Name == "", err
}

// provisionalLetters deletes the bodies of messages that have failed and were handled later, with any policy.
func (p *pruning) provisionalLetters(ctx context.Context) (end bool, err error) {
	p.next.Name, err = ledger.PruneProvisional(ctx, p.ledger, p.next.Name, p.limit(ack.DefaultPageLimit))
	return p.next.Name == "", err
}

// handledLetters deletes the refusals and the dead letters of messages that were handled after all, with any policy.
func (p *pruning) handledLetters(ctx context.Context) (end bool, err error) {
	p.next.Name, err = ledger.PruneHandled(ctx, p.ledger, p.next.Name, p.now, p.limit(prunedAtOnce))
	return p.next.Name == "", err
}

// labels deletes the data subjects of records that are gone, with any policy, and whichever release has deleted those.
func (p *pruning) labels(ctx context.Context) (end bool, err error) {
	after := inspect.LabelledKey{Kind: inspect.LabelledKind(p.next.Store), A: p.next.Namespace, B: p.next.Name, C: p.next.Second}
	next, err := labels.Sweep(ctx, p.db, p.change, after, p.limit(prunedAtOnce))
	p.next.Store = string(next.Kind)
	p.next.Namespace = next.A
	p.next.Name = next.B
	p.next.Second = next.C
	return next == inspect.LabelledKey{}, err
}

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
