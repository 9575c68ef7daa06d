package engine

import (
	"context"
	"time"

	"github.com/countersign/countersign/durable"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
)

// There is no index by age, because it would make every commit slower. Instead, a pass looks at all records in the order of their
// keys, without their payloads.
var (
	answersAfter = answerTable.query("", "handler message_id").show("handler message_id published_at answered_at")
	lockAnswer   = answerByID.locked().show("handler message_id published_at answered_at")
	inboxAfter   = inboxTable.query("", "owner_key inbox_id").show("owner_key inbox_id published_at committed_at")
	inboxAge     = inboxByID.show("owner_key inbox_id published_at committed_at")
	outboxAfter  = outboxTable.query("", "owner_key effect_id").show("owner_key effect_id receipt_id committed_at")
	effectAge    = effectByID.show("owner_key effect_id receipt_id committed_at")
	receiptAge   = receiptByID.show("owner_key receipt_id committed_at")
	queueAfter   = queueTable.query("", "queue_key")
	pruneOwner   = ownerTable.setting("pruned_through")
)

const (
	pagesAtOnce  = 20  // the pages that a step reads, at most
	prunedAtOnce = 500 // the records that a step deletes, at most
)

// Retention implements [retention.Store]. A nil *Retention behaves like a closed store.
type Retention struct {
	db     driver.Driver
	roots  *roots
	queues *Queues
	ledger *Ledger

	maxDeletes int // see [Options]
}

// newRetention returns the retention of a handle, which must not be a joined one.
func newRetention(h *handle, queues *Queues, evidence *Ledger) *Retention {
	return &Retention{
		db:         h.DB,
		roots:      h.Rows,
		queues:     queues,
		ledger:     evidence,
		maxDeletes: h.MaxDeletes,
	}
}

var _ retention.Store = (*Retention)(nil)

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
	if err := checkCall(ctx, r == nil, p.Check()); err != nil {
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
	return change(ctx, r.db, body, unknownPruning)
}

func unknownPruning(err error) error { return &retention.UnknownOutcomeError{Err: err} }

// findOld returns the next rows that are old, and the last row that it has read. end is true if there are no more rows after it.
func findOld[R any](ctx context.Context, db driver.Reader, q *query[R], after R, isOld func(R) bool) (old []R, last R, end bool, err error) {
	for range pagesAtOnce {
		page := q.find(after)
		page.Limit = rowsAtOnce
		if err := db.Read(ctx, &page.Read); err != nil {
			return nil, after, false, err
		}
		rows := page.rows()
		for _, row := range rows {
			if after = row; isOld(row) {
				old = append(old, row)
			}
			if len(old) == prunedAtOnce {
				return old, after, false, nil
			}
		}
		if len(rows) < rowsAtOnce {
			return old, after, true, nil
		}
	}
	return old, after, false, nil
}

// isExpired reports whether the record of a message can be deleted.
func isExpired(published, recorded, cut time.Time) bool {
	return !published.IsZero() && !published.After(cut) && !recorded.After(cut)
}

// prunedRow returns the row that says up to when the answers of a handler may be deleted. It is among the answers, and has no message
// id, so that a message needs only one query.
func prunedRow(handler string, through time.Time) answerRow {
	row := answerRow{AnsweredAt: through}
	row.Handler, row.PublishedAt = handler, through
	return row
}

// cut returns the time up to which records of this age are old. It is in microseconds, like the times that are stored.
func (p *pruning) cut(age time.Duration) time.Time { return eventrules.Microseconds(p.now.Add(-age)) }

func (p *pruning) answers(ctx context.Context) (end bool, err error) {
	if p.policy.Answers == 0 {
		return true, nil
	}
	cut := p.cut(p.policy.Answers)
	isOld := func(r answerRow) bool { return r.ID != "" && isExpired(r.PublishedAt, r.AnsweredAt, cut) }
	after := answerRow{}
	after.Handler, after.ID = p.next.Name, p.next.Second
	old, last, end, err := findOld(ctx, p.db, answersAfter, after, isOld)
	if p.next.Name, p.next.Second = last.Handler, last.ID; err != nil || len(old) == 0 {
		return end, err
	}
	return end, p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		found := lockAnswer.find(old...)
		if err := tx.Read(ctx, &found.Read); err != nil {
			return err
		}
		gone, through, known := answerTable.deletes(), map[string]answerRow{}, lockAnswer.find()
		for row := range found.each {
			if !isOld(row) { // it was deleted, and another message has its id
				continue
			}
			gone.add(row)
			if _, asked := through[row.Handler]; !asked {
				through[row.Handler] = prunedRow(row.Handler, cut)
				known.add(through[row.Handler])
			}
		}
		if err := tx.Read(ctx, &known.Read); err != nil {
			return err
		}
		created, moved := answerTable.insert(), answerTable.put()
		for row := range known.each {
			if row.PublishedAt.Before(cut) {
				moved.add(through[row.Handler])
			}
			delete(through, row.Handler)
		}
		for _, row := range through { // if another process has created one meanwhile, the transaction is repeated
			created.add(row)
		}
		p.pruned.Answers = gone.Len()
		return tx.Write(ctx, gone.Write, moved.Write, created.Write)
	})
}

// lockOwners locks the owners with these keys, except for those that a transaction holds: they are left for the next pass.
func lockOwners(ctx context.Context, tx driver.Tx, keys func(yield func(int64) bool)) (map[int64]ownerRow, error) {
	read, asked := ownerIfNotHeld.find(), map[int64]bool{}
	for key := range keys {
		if !asked[key] {
			asked[key] = true
			read.add(ownerRow{Key: key})
		}
	}
	if err := tx.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	owners := map[int64]ownerRow{}
	for row := range read.each {
		owners[row.Key] = row
	}
	return owners, nil
}

func (p *pruning) inbox(ctx context.Context) (end bool, err error) {
	if p.policy.Inbox == 0 {
		return true, nil
	}
	cut := p.cut(p.policy.Inbox)
	isOld := func(r inboxRow) bool { return isExpired(r.PublishedAt, r.CommittedAt, cut) }
	old, last, end, err := findOld(ctx, p.db, inboxAfter, inboxRow{Owner: p.next.Key, InboxRecord: durable.InboxRecord{ID: p.next.Name}}, isOld)
	if p.next.Key, p.next.Name = last.Owner, last.ID; err != nil || len(old) == 0 {
		return end, err
	}
	var after []root
	err = p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		owners, err := lockOwners(ctx, tx, func(yield func(int64) bool) {
			for _, row := range old {
				yield(row.Owner)
			}
		})
		if err != nil {
			return err
		}
		found := inboxAge.find(old...)
		if err := tx.Read(ctx, &found.Read); err != nil {
			return err
		}
		gone, moved, whole := inboxTable.deletes(), ownerTable.write(pruneOwner), ownerTable.put()
		for row := range found.each {
			owner, locked := owners[row.Owner]
			if !locked || !isOld(row) {
				continue
			}
			if gone.add(row); owner.PrunedThrough.Before(cut) {
				owner.PrunedThrough = cut
				owners[row.Owner] = owner
				moved.add(owner)
				whole.add(owner)
			}
		}
		after = nil
		for i := range whole.Len() {
			after = append(after, root{&lockOwner.Query, whole.Row(i)})
		}
		p.pruned.Inbox = gone.Len()
		return tx.Write(ctx, gone.Write, moved.Write)
	})
	if err == nil {
		p.roots.keep(after...) // otherwise the next commit of each owner would first fail with the old row
	}
	return end, err
}

func (p *pruning) effects(ctx context.Context) (end bool, err error) {
	if p.policy.Effects == 0 {
		return true, nil
	}
	cut := p.cut(p.policy.Effects)
	isOld := func(r effectRow) bool { return r.ReceiptID != "" && !r.CommittedAt.After(cut) }
	old, last, end, err := findOld(ctx, p.db, outboxAfter, effectRow{Owner: p.next.Key, Effect: durable.Effect{ID: p.next.Name}}, isOld)
	if p.next.Key, p.next.Name = last.Owner, last.ID; err != nil || len(old) == 0 {
		return end, err
	}
	awaited, err := awaitedEffects(ctx, p.ledger, agesOf(p.policy).passID(p.next.Pass), cut)
	if err != nil {
		return false, err
	}
	return end, p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		owners, err := lockOwners(ctx, tx, func(yield func(int64) bool) {
			for _, row := range old {
				yield(row.Owner)
			}
		})
		if err != nil {
			return err
		}
		found, receipts := effectAge.find(old...), receiptAge.find()
		if err := tx.Read(ctx, &found.Read); err != nil {
			return err
		}
		byReceipt := map[effectKey]effectRow{}
		for row := range found.each {
			if owner, locked := owners[row.Owner]; locked && isOld(row) && !awaited.has(owner.ID, row.ID) {
				byReceipt[effectKey{row.Owner, row.ReceiptID}] = row
				receipts.add(receiptRow{Owner: row.Owner, Receipt: durable.Receipt{ID: row.ReceiptID}})
			}
		}
		if err := tx.Read(ctx, &receipts.Read); err != nil {
			return err
		}
		gone, received, parked := outboxTable.deletes(), receiptTable.deletes(), parkedTable.deletes()
		for row := range receipts.each {
			if !row.CommittedAt.After(cut) {
				effect := byReceipt[effectKey{row.Owner, row.ID}]
				gone.add(effect)
				received.add(row)
				parked.add(parkedRow{Owner: row.Owner, Effect: effect.ID})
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
	next := queueAfter.find(queueRow{Key: p.next.Key})
	next.Limit = 1
	if err := p.db.Read(ctx, &next.Read); err != nil {
		return false, err
	}
	if next.Found.Len() == 0 {
		return true, nil
	}
	queue, full := next.row(0), false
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
