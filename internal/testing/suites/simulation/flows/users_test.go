package flows

import (
	"context"
	"errors"
	"slices"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
)

// interfere lets somebody act between two turns, and reports whether they have. They prefer the moments in which a flow waits, or a
// process is about to repeat a request.
func (w *world) interfere(isIdle bool) bool {
	weight := 1
	if isIdle || w.hasJustLost {
		weight = 4
	}
	w.hasJustLost = false
	switch {
	case w.claims == 0 && !w.oneIn(10):
		return false
	case w.strikes(weight * w.rates.deploy):
		w.deploy()
	case w.strikes(weight * w.rates.cancel):
		w.cancel(w.anyFlow())
	case w.strikes(weight * w.rates.signal):
		w.signal(w.anyFlow(), w.anySignal())
	case w.strikes(weight * w.rates.dismiss):
		w.dismiss(w.anyFlow())
	case w.strikes(w.rates.meddle):
		w.meddle(w.anyFlow())
	case !isIdle && w.deepest > order && len(w.waiters) == 1 && w.strikes(w.rates.parallel): // parents and children run side by side
		w.startWorker()
	default:
		return false
	}
	return true
}

// provokeRace lets somebody act right after a commit, in a moment that chance would seldom hit.
func (w *world) provokeRace(b *flowBooks, history flowstore.History) {
	isOverlooked := func(g *signal) bool { return g.isOverlooked && g.isUnread() }
	last := lastStep(history)
	parent := w.books[b.parentKey()]
	switch {
	case !b.job.EndedAt.IsZero():
		if parent != nil && w.oneIn(2) { // it ties with the child in a First
			w.signal(parent, pick(w.Rand, webhook, planChange))
		}
	case b.job.State == occurrence.InProgress && slices.ContainsFunc(b.signals, isOverlooked) && w.IntN(100) < 4*w.rates.dismiss:
		w.dismiss(b) // the run has read the signal
	case last.IsIrreversible && last.Outcome == nil && b.cancellation == nil && w.IntN(100) < 4*w.rates.cancel:
		w.cancel(b) // the step can overtake it
	}
}

// provokeOpenStep lets somebody act on a flow that waits with an open Step which has no undo, and reports whether they have. Chance
// would seldom cancel such a flow, and then also change the options of that Step.
func (w *world) provokeOpenStep(b *flowBooks, history flowstore.History) bool {
	at := slices.IndexFunc(history.Steps, func(s flowstore.Step) bool {
		return s.Kind == flowstore.KindStep && s.IsBegun && s.Outcome == nil && !s.HasUndo && !flowstore.IsUndo(s.Name)
	})
	if at < 0 {
		return false
	}
	open := history.Steps[at]
	hasUndos := slices.ContainsFunc(history.Steps, func(s flowstore.Step) bool { return s.HasUndo && s.HasSucceeded() })
	switch {
	case open.IsIrreversible:
		return w.strikes(4*w.rates.deploy) && w.deployOptions(b, open, makeOptional)
	case history.Undoing != nil:
		return w.strikes(50) && w.deployOptions(b, open, addUndo)
	case hasUndos && b.cancellation == nil && w.strikes(50):
		w.cancel(b) // the undoing leaves the Step behind
		return true
	}
	return false
}

func (w *world) anyFlow() *flowBooks {
	w.listUnfinished()
	return pick(w.Rand, w.flows...)
}

func (b *flowBooks) ref() flow.Ref[note] { return definitions[b.role].Ref(b.job.IdempotencyID) }

// A lossyDriver loses the reply to its first commit.
type lossyDriver struct {
	driver.Driver
	hasLost bool
}

func (d *lossyDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	err := d.Driver.Transact(ctx, body)
	if err != nil || d.hasLost {
		return err
	}
	d.hasLost = true
	return &driver.UnknownOutcomeError{Err: errLost}
}

// asUser sends a request alone, in a transaction, or through a connection that loses a reply.
func (w *world) asUser(send func(ctx context.Context, db occurrence.Queue) error) error {
	switch {
	case w.strikes(w.rates.loss) && len(w.waiters) == 0: // the pause before the repetition would let their timers fire
		var err error
		db := engine.New(&lossyDriver{Driver: engine.DriverOf(w.db.Store)}, engine.Options{})
		w.yield(func() { err = send(w.ctx, db) })
		if err == nil {
			return nil
		}
	case w.oneIn(3):
		return w.db.InTx(w.ctx, func(ctx context.Context, tx *memory.Tx) error { return send(ctx, tx) })
	}
	return send(w.ctx, w.db)
}

func isTooLate(err error) bool {
	_, is := errors.AsType[*flow.TooLateError](err)
	return is
}

func (w *world) cancel(b *flowBooks) {
	history := w.historyOf(b)
	err := w.asUser(func(ctx context.Context, db occurrence.Queue) error {
		return b.ref().Cancel(ctx, db, "the customer has left")
	})
	w.show("a user cancels %s: %v", b.key, err)
	if isTooLate(err) {
		b.current().wasTooLate = true
		if b.job.EndedAt.IsZero() && history.Undoing == nil && !w.mayBeIrreversible(b.current()) {
			w.fail("%s refuses a cancellation without a reason: %v", b.current(), err)
		}
		return
	}
	w.must(err)
	hasHappened := func(step flowstore.Step) bool {
		return step.IsIrreversible && (step.HasSucceeded() || step.Call.State == jobstep.Done)
	}
	isRepeated := history.Cancel != nil // and so gets the answer of the first
	if !isRepeated && (history.IsIrreversible || slices.ContainsFunc(history.Steps, hasHappened)) {
		w.fail("%s accepts a cancellation after an irreversible step", b.key)
	}
	if b.cancellation != nil {
		return
	}
	b.cancellation = &cancellation{at: w.Now(), round: b.current(), begun: map[string]bool{}}
	for _, step := range history.Steps {
		b.cancellation.begun[step.Name] = true
	}
}

// mayBeIrreversible reports whether a round has had an effect that is irreversible in some version.
func (w *world) mayBeIrreversible(rb *roundBooks) bool {
	return slices.ContainsFunc(rb.sortedEffects(), func(e *effect) bool { return e.isBooked && w.irreversible[e.statement] })
}

// mustEndCancelled reports whether a cancellation was accepted, and no irreversible step that had begun by then has happened.
func (w *world) mustEndCancelled(b *flowBooks) bool {
	if b.cancellation == nil {
		return false
	}
	for _, e := range b.cancellation.round.effects {
		if e.isBooked && w.irreversible[e.statement] && b.cancellation.begun[e.step] {
			return false
		}
	}
	return true
}
