package prune

import (
	"context"
	"time"

	"github.com/countersign/countersign/durable"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobs"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/owners"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// There is no index by age, because it would make every commit slower. Instead, a pass looks at all records in the order of their
// keys, without their payloads.
var (
	answersAfter = schema.AnswerTable.Query("", "handler message_id").Show("handler message_id published_at answered_at")
	lockAnswer   = schema.AnswerByID.Locked().Show("handler message_id published_at answered_at")
	inboxAfter   = schema.InboxTable.Query("", "owner_key inbox_id").Show("owner_key inbox_id published_at committed_at")
	inboxAge     = schema.InboxByID.Show("owner_key inbox_id published_at committed_at")
	outboxAfter  = schema.OutboxTable.Query("", "owner_key effect_id").Show("owner_key effect_id receipt_id committed_at")
	effectAge    = schema.EffectByID.Show("owner_key effect_id receipt_id committed_at")
	receiptAge   = schema.ReceiptByID.Show("owner_key receipt_id committed_at")
	queueAfter   = schema.QueueTable.Query("", "queue_key")
	pruneOwner   = schema.OwnerTable.Setting("pruned_through")
)

const (
	pagesAtOnce  = 20  // the pages that a step reads, at most
	prunedAtOnce = 500 // the records that a step deletes, at most
)

// Retention implements [retention.Store]. A nil *Retention behaves like a closed store.
type Retention struct {
	db     driver.Driver
	rows   *txn.RowCache
	queues *jobs.Queues
	ledger *ledger.Ledger

	maxDeletes int // see [Options]
}

// New returns the retention of a handle, which must not be a joined one.
func New(h *txn.Handle, queues *jobs.Queues, evidence *ledger.Ledger) *Retention {
	return &Retention{
		db:         h.DB,
		rows:       h.Rows,
		queues:     queues,
		ledger:     evidence,
		maxDeletes: h.MaxDeletes,
	}
}

// A pruning is one step of a pass.
type pruning struct {
	*Retention
	policy retention.Policy
	now    time.Time
	next   passState
	pruned retention.Pruned
}

// parts are the parts of a pass, in their order. Each function does one step, and reports whether this was the last one of its part.
var parts = []func(*pruning, context.Context) (end bool, err error){
	(*pruning).answers, (*pruning).inbox, (*pruning).effects, (*pruning).jobs, (*pruning).evidence,
}

// Prune implements [retention.Store].
func (r *Retention) Prune(ctx context.Context, p retention.Policy) (retention.Pruned, error) {
	if err := txn.CheckCall(ctx, r == nil, p.Check()); err != nil {
		return retention.Pruned{}, err
	}
	state, err := r.readPass(ctx, agesOf(p))
	if err != nil {
		return retention.Pruned{}, err
	}
	now, err := r.db.Now(ctx)
	if err != nil {
		return retention.Pruned{}, err
	}
	resumed, err := r.resumeErasure(ctx, now)
	if err != nil {
		return retention.Pruned{}, err
	}
	if resumed {
		return retention.Pruned{Pass: state.Pass}, nil
	}
	step := &pruning{Retention: r, policy: p, now: now, next: state}
	step.pruned.Pass, step.pruned.Begins = state.Pass, state == newPart(state.Pass, 0)
	end, err := parts[state.Part](step, ctx)
	if err != nil {
		return retention.Pruned{}, err
	}
	switch {
	case end && state.Part == len(parts)-1:
		step.pruned.Ends, step.next = true, newPart(state.Pass+1, 0)
	case end:
		step.next = newPart(state.Pass, state.Part+1)
	}
	return step.pruned, r.movePass(ctx, agesOf(p), state, step.next)
}

func (r *Retention) change(ctx context.Context, body func(ctx context.Context, tx driver.Tx) error) error {
	return txn.Run(ctx, r.db, body, unknownPruning)
}

func unknownPruning(err error) error { return &retention.UnknownOutcomeError{Err: err} }

// findOld returns the next rows that are old, and the last row that it has read. end is true if there are no more rows after it.
func findOld[R any](ctx context.Context, db driver.Reader, q *table.Query[R], after R, isOld func(R) bool) (old []R, last R, end bool, err error) {
	for range pagesAtOnce {
		page := q.Find(after)
		page.Limit = table.PageRows
		if err := db.Read(ctx, &page.Read); err != nil {
			return nil, after, false, err
		}
		rows := page.Rows()
		for _, row := range rows {
			if after = row; isOld(row) {
				old = append(old, row)
			}
			if len(old) == prunedAtOnce {
				return old, after, false, nil
			}
		}
		if len(rows) < table.PageRows {
			return old, after, true, nil
		}
	}
	return old, after, false, nil
}

// isExpired reports whether the record of a message can be deleted.
func isExpired(published, recorded, cut time.Time) bool {
	return !published.IsZero() && !published.After(cut) && !recorded.After(cut)
}

// cut returns the time up to which records of this age are old. It is in microseconds, like the times that are stored.
func (p *pruning) cut(age time.Duration) time.Time { return eventrules.Microseconds(p.now.Add(-age)) }

func (p *pruning) answers(ctx context.Context) (end bool, err error) {
	if p.policy.Answers == 0 {
		return true, nil
	}
	cut := p.cut(p.policy.Answers)
	isOld := func(r schema.AnswerRow) bool { return r.ID != "" && isExpired(r.PublishedAt, r.AnsweredAt, cut) }
	after := schema.AnswerRow{}
	after.Handler, after.ID = p.next.Name, p.next.Second
	old, last, end, err := findOld(ctx, p.db, answersAfter, after, isOld)
	if p.next.Name, p.next.Second = last.Handler, last.ID; err != nil || len(old) == 0 {
		return end, err
	}
	return end, p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		found := lockAnswer.Find(old...)
		if err := tx.Read(ctx, &found.Read); err != nil {
			return err
		}
		gone, through, known := schema.AnswerTable.Delete(), map[string]schema.AnswerRow{}, lockAnswer.Find()
		for row := range found.Each {
			if !isOld(row) { // it was deleted, and another message has its id
				continue
			}
			gone.Add(row)
			if _, asked := through[row.Handler]; !asked {
				through[row.Handler] = schema.PrunedRow(row.Handler, cut)
				known.Add(through[row.Handler])
			}
		}
		if err := tx.Read(ctx, &known.Read); err != nil {
			return err
		}
		created, moved := schema.AnswerTable.Insert(), schema.AnswerTable.Put()
		for row := range known.Each {
			if row.PublishedAt.Before(cut) {
				moved.Add(through[row.Handler])
			}
			delete(through, row.Handler)
		}
		for _, row := range through { // if another process has created one meanwhile, the transaction is repeated
			created.Add(row)
		}
		p.pruned.Answers = gone.Len()
		return tx.Write(ctx, gone.Write, moved.Write, created.Write)
	})
}

func (p *pruning) inbox(ctx context.Context) (end bool, err error) {
	if p.policy.Inbox == 0 {
		return true, nil
	}
	cut := p.cut(p.policy.Inbox)
	isOld := func(r schema.InboxRow) bool { return isExpired(r.PublishedAt, r.CommittedAt, cut) }
	old, last, end, err := findOld(ctx, p.db, inboxAfter, schema.InboxRow{Owner: p.next.Key, InboxRecord: durable.InboxRecord{ID: p.next.Name}}, isOld)
	if p.next.Key, p.next.Name = last.Owner, last.ID; err != nil || len(old) == 0 {
		return end, err
	}
	var after []txn.CachedRow
	err = p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		owners, err := owners.LockFree(ctx, tx, func(yield func(int64) bool) {
			for _, row := range old {
				yield(row.Owner)
			}
		})
		if err != nil {
			return err
		}
		found := inboxAge.Find(old...)
		if err := tx.Read(ctx, &found.Read); err != nil {
			return err
		}
		gone, moved, whole := schema.InboxTable.Delete(), schema.OwnerTable.Update(pruneOwner), schema.OwnerTable.Put()
		for row := range found.Each {
			owner, locked := owners[row.Owner]
			if !locked || !isOld(row) {
				continue
			}
			if gone.Add(row); owner.PrunedThrough.Before(cut) {
				owner.PrunedThrough = cut
				owners[row.Owner] = owner
				moved.Add(owner)
				whole.Add(owner)
			}
		}
		after = nil
		for i := range whole.Len() {
			after = append(after, txn.CachedRow{Query: &schema.LockOwner.Query, Row: whole.Row(i)})
		}
		p.pruned.Inbox = gone.Len()
		return tx.Write(ctx, gone.Write, moved.Write)
	})
	if err == nil {
		p.rows.Keep(after...) // otherwise the next commit of each owner would first fail with the old row
	}
	return end, err
}

func (p *pruning) effects(ctx context.Context) (end bool, err error) {
	if p.policy.Effects == 0 {
		return true, nil
	}
	cut := p.cut(p.policy.Effects)
	isOld := func(r schema.EffectRow) bool { return r.ReceiptID != "" && !r.CommittedAt.After(cut) }
	old, last, end, err := findOld(ctx, p.db, outboxAfter, schema.EffectRow{Owner: p.next.Key, Effect: durable.Effect{ID: p.next.Name}}, isOld)
	if p.next.Key, p.next.Name = last.Owner, last.ID; err != nil || len(old) == 0 {
		return end, err
	}
	awaited, err := ledger.AwaitedEffects(ctx, p.ledger, agesOf(p.policy).passID(p.next.Pass), cut)
	if err != nil {
		return false, err
	}
	return end, p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		owners, err := owners.LockFree(ctx, tx, func(yield func(int64) bool) {
			for _, row := range old {
				yield(row.Owner)
			}
		})
		if err != nil {
			return err
		}
		found, receipts := effectAge.Find(old...), receiptAge.Find()
		if err := tx.Read(ctx, &found.Read); err != nil {
			return err
		}
		byReceipt := map[schema.EffectKey]schema.EffectRow{}
		for row := range found.Each {
			if owner, locked := owners[row.Owner]; locked && isOld(row) && !awaited.Has(owner.ID, row.ID) {
				byReceipt[schema.EffectKey{Owner: row.Owner, ID: row.ReceiptID}] = row
				receipts.Add(schema.ReceiptRow{Owner: row.Owner, Receipt: durable.Receipt{ID: row.ReceiptID}})
			}
		}
		if err := tx.Read(ctx, &receipts.Read); err != nil {
			return err
		}
		gone, received, parked := schema.OutboxTable.Delete(), schema.ReceiptTable.Delete(), schema.ParkedTable.Delete()
		for row := range receipts.Each {
			if !row.CommittedAt.After(cut) {
				effect := byReceipt[schema.EffectKey{Owner: row.Owner, ID: row.ID}]
				gone.Add(effect)
				received.Add(row)
				parked.Add(schema.ParkedRow{Owner: row.Owner, Effect: effect.ID})
			}
		}
		p.pruned.Effects = gone.Len()
		return tx.Write(ctx, gone.Write, received.Write, parked.Write)
	})
}

// jobs deletes from one queue after another. The index by time finds what is old.
func (p *pruning) jobs(ctx context.Context) (end bool, err error) {
	if p.policy.Jobs == 0 {
		return true, nil
	}
	next := queueAfter.Find(schema.QueueRow{Key: p.next.Key})
	next.Limit = 1
	if err := p.db.Read(ctx, &next.Read); err != nil {
		return false, err
	}
	if next.Found.Len() == 0 {
		return true, nil
	}
	queue, full := next.Row(0), false
	for _, state := range []occurrence.State{occurrence.Completed, occurrence.Cancelled} {
		n, err := p.queues.PruneOccurrences(ctx, occurrence.PruneOccurrences{Scope: queue.Scope, State: state, Age: p.policy.Jobs, Limit: prunedAtOnce})
		if err != nil {
			return false, err
		}
		p.pruned.Jobs += n
		full = full || n == prunedAtOnce
	}
	if !full {
		p.next.Key = queue.Key
	}
	return false, nil
}

func (p *pruning) evidence(ctx context.Context) (end bool, err error) {
	p.pruned.Evidence, err = p.ledger.PruneEvidence(ctx, prunedAtOnce)
	return p.pruned.Evidence < prunedAtOnce, err
}
