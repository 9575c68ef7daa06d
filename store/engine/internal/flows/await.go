package flows

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var phaseOfJob = table.With(schema.OccurrenceAt, table.Show("queue_key number phase"))

// firstPoll is how soon AwaitEnd looks again at a database without notices. The pauses double, up to [txn.IdlePause].
const firstPoll = 20 * time.Millisecond

// AwaitEnd implements [flowstore.Store].
func (s *flowStore) AwaitEnd(ctx context.Context, flow flowstore.Ref) (flowstore.End, error) {
	if err := txn.CheckCall(ctx, false, flow.Check()); err != nil {
		return flowstore.End{}, err
	}
	h := s.handle
	w := watched{ref: flow, openFlow: openFlow{scope: flow.Scope, id: flow.Job()}}
	for poll := firstPoll; ; poll = min(2*poll, txn.IdlePause) {
		every, err := h.DB.Watch(ctx, h.Shared.Heard) // fails in a transaction, which would keep the flow from ending
		if err != nil {
			return flowstore.End{}, err
		}
		pause := poll
		if hasNotices := every >= time.Second; hasNotices {
			pause = every
		}
		woken, leave := h.Shared.Signals.Listen(EndNotice(w.id))
		end, err := w.look(ctx, h)
		if end == nil && err == nil {
			err = h.Shared.Pause(ctx, h.DB, woken, pause)
		}
		leave()
		switch {
		case err != nil:
			return flowstore.End{}, err
		case end != nil:
			return *end, nil
		}
	}
}

// A watched flow is one whose end somebody waits for.
type watched struct {
	ref flowstore.Ref
	openFlow
}

// look returns how the flow has ended, or nil if it has not.
func (w *watched) look(ctx context.Context, h *txn.Handle) (*flowstore.End, error) {
	if w.number == 0 {
		if err := w.findJob(ctx, h); err != nil {
			return nil, err
		}
	}
	// A read sees one state, so a job that has ended by itself has its end in the head.
	job := table.Find(phaseOfJob, schema.OccurrenceRowAt(w.queue, w.number))
	head := table.Find(receiptByKey, receipt.Receipt{Key: w.key(jobstep.FlowHead, flowstore.HeadName)})
	if err := h.DB.Read(ctx, &job.Read, &head.Read); err != nil {
		return nil, err
	}
	if job.Found.Len() == 0 {
		return nil, unknown(w.ref)
	}
	phase := job.Row(0).Phase
	if phase < schema.Completed {
		return nil, nil //nolint:nilnil // it has not ended
	}
	w.isPruned = phase > schema.Pruned
	if head.Found.Len() > 0 && !w.isPruned {
		w.addReceipt(head.Row(0))
	}
	switch {
	case w.damage != nil:
		return nil, w.damage
	case w.head.End == nil:
		return nil, &flowstore.RefusedError{Flow: w.ref, Problem: flowstore.NoResult, Reason: describeEnd(&w.openFlow)}
	}
	return w.head.End, nil
}

func (w *watched) findJob(ctx context.Context, h *txn.Handle) error {
	keys := queueKeys{}
	keys.recall(h.Rows, w.scope)
	for {
		queues := keys.find()
		id := table.Find(numberByID, schema.IDRow{Queue: keys[w.scope], ID: schema.IDOf(w.id)})
		if err := h.DB.Read(ctx, &queues.Read, &id.Read); err != nil {
			return err
		}
		if !keys.correct(h.Rows, queues) {
			if err := store.CheckContext(ctx); err != nil {
				return err
			}
			continue
		}
		if id.Found.Len() == 0 {
			return unknown(w.ref)
		}
		w.queue = keys[w.scope]
		w.number = id.Row(0).Number
		return nil
	}
}
