package engine

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
)

// These reads are for operators who want to know what became of something.
var (
	recordedAfter = occurrenceTable.query("queue_key", "number").show("queue_key number trigger_id idempotency_id recorded_at cause")
	messagesAfter = inboxTable.query("owner_key", "inbox_id")
	effectsAfter  = outboxTable.query("owner_key", "effect_id").show("owner_key effect_id accepted_at kind not_before phase receipt_id committed_at trace")
	receiptHeads  = receiptByID.show("owner_key receipt_id effect_id outcome recorded_at fence committed_at")
	handlersAfter = answerTable.query("", "handler").show("handler")
	scopesAfter   = evidenceAfter.show("message_key")
)

const (
	maxHandlers = 1_000 // that FindAnswers looks at
	maxScopes   = 1_000 // that FindEvidence looks at
)

func checkIDs(ids []string) error {
	for _, id := range ids {
		if err := countersign.CheckIdentity("id", id); err != nil {
			return err
		}
	}
	return nil
}

// FindAnswers implements [once.Answers]. It goes from one handler to the next along the primary key.
func (a *AnswerReader) FindAnswers(ctx context.Context, ids []string) ([]once.Answered, error) {
	if err := checkCall(ctx, a == nil, checkIDs(ids)); err != nil {
		return nil, err
	}
	found, handler := []once.Answered{}, answerRow{}
	for range maxHandlers {
		next := handlersAfter.find(handler)
		next.Limit = 1
		if err := a.db.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 {
			return found, err
		}
		handler = next.row(0)
		known := answerByID.find()
		for _, id := range ids {
			known.add(answerRow{Record: once.Record{Key: once.Key{Handler: handler.Handler, ID: id}}})
		}
		if err := a.db.Read(ctx, &known.Read); err != nil {
			return found, err
		}
		for row := range known.each {
			found = append(found, once.Answered{Record: row.Record, At: row.AnsweredAt})
		}
	}
	return found, nil
}

// FindEvidence implements [ack.Operations]. It goes from one scope to the next along the primary key.
func (l *Ledger) FindEvidence(ctx context.Context, keys []string) ([]ack.Record, error) {
	if err := l.check(ctx, checkIDs(keys)); err != nil {
		return nil, err
	}
	found, after := []ack.Record{}, ""
	for range maxScopes {
		next := scopesAfter.find(evidenceRow{Key: after})
		next.Limit = 1
		if err := l.db.Read(ctx, &next.Read); err != nil || next.Found.Len() == 0 {
			return found, err
		}
		after = next.row(0).Key
		scope, _, ofGate := strings.Cut(after, ":")
		if !ofGate {
			continue
		}
		after = scope + ";" // the next character after the colon, so it is greater than all keys of the scope
		known := evidenceOf.find()
		for _, key := range keys {
			known.add(evidenceRow{Key: scope + ":" + key})
		}
		records, err := l.read(ctx, known)
		if err != nil {
			return found, err
		}
		found = append(found, records...)
	}
	return found, nil
}

// FindOccurrences implements [occurrence.Operations].
func (q *Queues) FindOccurrences(ctx context.Context, req occurrence.FindOccurrences) ([]occurrence.ReadOccurrence, error) {
	if err := q.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	scopes := map[int64]countersign.Scope{}
	if err := each(ctx, q.db, queueTable, func(row queueRow) { scopes[row.Key] = row.Scope }); err != nil {
		return nil, err
	}
	found := []occurrence.ReadOccurrence{}
	if req.ID != "" {
		known := numberByID.find()
		for key := range scopes {
			known.add(idRow{Queue: key, ID: idOf(req.ID)})
		}
		err := q.db.Read(ctx, &known.Read)
		for row := range known.each {
			found = append(found, occurrence.ReadOccurrence{Scope: scopes[row.Queue], ID: req.ID})
		}
		return found, err
	}
	rows, err := q.findCaused(ctx, req, scopes)
	for _, row := range rows[:min(len(rows), cmp.Or(req.Limit, occurrence.DefaultPageLimit))] {
		scope := scopes[row.Queue]
		found = append(found, occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, row.Trigger, row.IdempotencyID)})
	}
	return found, err
}

// findCaused looks at the occurrences of a time, in the order of their numbers, which follow the time: see numberAt. They can be a little
// ahead of it.
func (q *Queues) findCaused(ctx context.Context, req occurrence.FindOccurrences, scopes map[int64]countersign.Scope) (found []occurrenceRow, err error) {
	numberOf := func(t time.Time) uint64 {
		const last = math.MaxInt64
		if t.UnixMicro() >= last>>10 {
			return last
		}
		return numberAt(t)
	}
	var open []occurrenceRow // where to go on in each queue
	for key := range scopes {
		open = append(open, rowAt(key, max(numberOf(req.From), 1)-1))
	}
	end := numberOf(req.Until.Add(time.Second))
	for limit := 1; len(open) > 0; limit = min(10*limit, rowsAtOnce) { // most queues have nothing in that time
		page := recordedAfter.find(open...)
		page.Limit = limit
		if err := q.db.Read(ctx, &page.Read); err != nil {
			return nil, err
		}
		counts, last := map[int64]int{}, map[int64]uint64{}
		for row := range page.each {
			counts[row.Queue]++
			if last[row.Queue] = row.Number; row.Cause == req.Cause && !row.RecordedAt.Before(req.From) && !row.RecordedAt.After(req.Until) {
				found = append(found, row)
			}
		}
		open = open[:0]
		for key, n := range counts {
			if n == limit && last[key] < end {
				open = append(open, rowAt(key, last[key]))
			}
		}
	}
	slices.SortFunc(found, func(a, b occurrenceRow) int { return cmp.Compare(a.Number, b.Number) })
	return found, nil
}

// ListMessages implements [durable.Operations].
func (o *Owners) ListMessages(ctx context.Context, req durable.ListMessages) ([]durable.HandledMessage, error) {
	if err := o.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	var page *reading[inboxRow]
	if _, err := o.view(ctx, req.Owner, func(key int64) []*driver.Read {
		page = messagesAfter.find(inboxRow{Owner: key, InboxRecord: durable.InboxRecord{ID: req.After}})
		page.Limit = cmp.Or(req.Limit, durable.DefaultPageLimit)
		return []*driver.Read{&page.Read}
	}); err != nil {
		return nil, err
	}
	all := []durable.HandledMessage{}
	for row := range page.each {
		all = append(all, durable.HandledMessage{InboxRecord: row.InboxRecord, At: row.CommittedAt})
	}
	return all, nil
}

// ListEffects implements [relay.Operations].
func (r *Relays) ListEffects(ctx context.Context, req relay.ListEffects) ([]relay.EffectStatus, error) {
	if err := r.check(ctx, req.Check()); err != nil {
		return nil, err
	}
	all := []relay.EffectStatus{}
	owners := ownerByID.find(ownerRow{ID: req.Owner})
	if err := r.db.Read(ctx, &owners.Read); err != nil || owners.Found.Len() == 0 || owners.row(0).Closed == erased {
		return all, err
	}
	key := owners.row(0).Key
	page := effectsAfter.find(effectRow{Owner: key, Effect: durable.Effect{ID: req.After}})
	if req.ID != "" {
		page = effectByID.find(effectRow{Owner: key, Effect: durable.Effect{ID: req.ID}})
	}
	page.Limit = cmp.Or(req.Limit, relay.DefaultPageLimit)
	if err := r.db.Read(ctx, &page.Read); err != nil {
		return all, err
	}
	lease, parked, receipts := relayLeaseOf.find(relayLeaseRow{Owner: key}), parkedByID.find(), receiptHeads.find()
	rows := page.rows()
	for _, row := range rows {
		if row.phase == effectParked {
			parked.add(parkedRow{Owner: key, Effect: row.ID})
		}
		if row.ReceiptID != "" {
			receipts.add(receiptRow{Owner: key, Receipt: durable.Receipt{ID: row.ReceiptID}})
		}
	}
	if err := r.db.Read(ctx, &lease.Read, &parked.Read, &receipts.Read); err != nil {
		return all, err
	}
	places := map[string]int{}
	for i, row := range rows {
		places[row.ID] = i
		all = append(all, relay.EffectStatus{Effect: row.Effect, RequestedAt: row.CommittedAt, Trace: row.Trace})
	}
	for l := range lease.each {
		if i, ok := places[l.EffectID]; ok && rows[i].phase == effectQueued {
			all[i].Attempts, all[i].Error, all[i].RetryAt = l.Attempts, l.LastError, l.At
		}
	}
	for p := range parked.each {
		s := &all[places[p.Effect]]
		s.Error, s.ParkedAt = p.Error, p.ParkedAt
	}
	for row := range receipts.each {
		s := &all[places[row.EffectID]]
		s.Receipt, s.ReceivedAt = &row.Receipt, row.CommittedAt
	}
	return all, nil
}
