package eventlog

import (
	"cmp"
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
)

// join makes a call of CatchUp a step of a [runner.Drain], and returns the context for the handlers. A service makes
// such calls again and again, so they differ from a user's own call:
//
//   - They continue each other like the claims of one Run, so none creates a dropped observer again.
//   - One that finds no work writes nothing: see [run.isIdle].
//   - When the drain lets no more work begin, the running deliveries go on until ctx ends. That context has no
//     deadline, and its end is no failure of a delivery.
//   - A slow source is set aside at once. If its delivery is cut off, the next call repeats no other source.
//   - The handlers' jobs are the drain's own work, because a schedule may have caused the events.
func (r *run) join(ctx context.Context, part *runner.Part) context.Context {
	r.part = part
	r.knowledge = r.known
	return runner.WithOwnWork(runner.WithPart(ctx, nil), &part.Own)
}

// isIdle reports whether the observer has no new event and no partition that is due. After an error it returns false,
// and leaves it to the claim to find the cause.
func (r *run) isIdle(ctx context.Context) bool {
	if !r.exists {
		return false
	}
	state, err := r.store.ReadObserver(ctx, r.key())
	if err != nil {
		return false
	}
	page, err := r.store.ReadEvents(ctx, ReadEvents{
		Sequence: r.o.Sequence, Filter: r.o.Filter, From: state.Next, Limit: 1,
		Incarnation: cmp.Or(r.incarnation, state.Incarnation),
	})
	if err != nil || !page.End || page.Next != state.Next {
		return false
	}
	due, err := r.store.ReadPartitions(ctx, ReadPartitions{Key: r.key(), Due: true, Limit: 1})
	return err == nil && len(due) == 0
}

// beginTask tells the drain of events to deliver. It ends the previous task, so that the other parts look for the work
// that its events have made.
func (r *run) beginTask() {
	r.part.BeginTask(runner.TaskKind{Name: r.o.Name, IsObserver: true})
	r.endTask()
	r.hasTask = true
}

func (r *run) endTask() {
	if r.hasTask {
		r.part.EndTask()
	}
	r.hasTask = false
}

// checkDrain returns an error if the run is part of a drain that lets no more work begin.
func (r *run) checkDrain() error {
	if r.part == nil || r.part.Claiming.Err() == nil {
		return nil
	}
	return countersign.ContextError(r.part.Claiming)
}

// stopHandlers ends the deliveries of a hold that has returned err. If the drain's time is the cause, each batch may
// finish its present delivery. No batch may be split afterwards.
func (h *hold) stopHandlers(err error) {
	if h.checkDrain() == nil || !errors.Is(err, h.part.Claiming.Err()) {
		h.stop(nil)
		return
	}
	for b := range h.running {
		b.claimed.Store(allClaimed)
	}
}
