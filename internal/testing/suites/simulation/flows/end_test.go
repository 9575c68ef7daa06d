package flows

import (
	"errors"
	"maps"
	"slices"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/storeadmin"
)

// An ending is how a flow has ended, as Wait tells it.
type ending struct {
	result note
	err    error
}

// checkEnd compares the flows with the books, after all have ended.
func (w *world) checkEnd() {
	endings := map[*flowBooks]ending{}
	for _, b := range w.flows {
		result, err := b.ref().Wait(w.ctx, w.db)
		w.show("%s has ended with %+v, %v", b.key, result, err)
		endings[b] = ending{result, err}
	}
	for _, b := range w.flows {
		end := endings[b]
		history := w.historyOf(b)
		w.checkRounds(b)
		w.checkFinalStatus(b, end.result.Status)
		if b.wasAwaited && b.hasSucceededForParent != (end.err == nil) {
			w.fail("%s has ended with the error %v, and its parent was told otherwise", b.key, end.err)
		}
		w.checkCleanUp(b, end.err)
		_, hasNoResult := errors.AsType[*flow.NoResultError](end.err)
		switch {
		case b.isAborted && hasNoResult:
			continue
		case end.err == nil:
			w.checkWhole(b.current(), end.result)
		case history.IsIrreversible:
			w.checkOvertaken(b)
		case flow.IsFinal(end.err):
			w.checkUndone(b.current(), endings)
		default:
			w.fail("%s has ended, and Wait says: %v", b.key, end.err)
		}
		w.checkCancellation(b, end.err, history.IsIrreversible)
	}
	w.checkOrderKey()
	w.checkSignals()
	if violations, err := storeadmin.Verify(w.ctx, w.db.Store, nil); err != nil || len(violations) > 0 {
		w.fail("verify: %+v, %v", violations, err)
	}
}

func (rb *roundBooks) sortedEffects() (all []*effect) {
	for _, id := range slices.Sorted(maps.Keys(rb.effects)) {
		all = append(all, rb.effects[id])
	}
	return all
}

// checkRounds checks the effects of all rounds, and that each one which has continued is whole.
func (w *world) checkRounds(b *flowBooks) {
	for _, rb := range b.rounds {
		w.checkEffects(rb)
		if rb != b.current() {
			w.checkWhole(rb, rb.result)
		}
	}
}

// checkEffects checks what holds however a round has ended.
func (w *world) checkEffects(rb *roundBooks) {
	for _, e := range rb.sortedEffects() {
		first := e.insteadOf
		switch {
		case !e.isBooked:
		case e.hasFailed:
			w.fail("effect %s of %s has happened, and its handler was told that it has not", e.id, rb)
		case first != nil && first.isBooked && !first.isLoose():
			w.fail("both effect %s of %s and its fallback have happened", first.id, rb)
		}
	}
}

// checkWhole checks a round that has completed or continued. That its handler has seen only what has happened was checked then.
func (w *world) checkWhole(rb *roundBooks, result note) {
	if result.IsSuspended {
		w.fail("%s has completed with the result of a run that was suspended", rb)
	}
	w.checkNothingUndone(rb)
	for _, e := range rb.sortedEffects() {
		isOverlooked := e.isBooked && !slices.Contains(result.Effects, e.id)
		if isOverlooked && (e.owesUndo || !rb.cutShort[e.step]) && !e.isLoose() {
			w.fail("%s has completed, and knows nothing of its effect %s", rb, e.id)
		}
	}
}

func (w *world) checkNothingUndone(rb *roundBooks) {
	if !rb.firstUndoAt.IsZero() {
		w.fail("%s has completed after its undoing had begun", rb)
	}
	for _, child := range w.childrenOf(rb) {
		if child.role == amendment {
			w.fail("%s has completed, and has started %s", rb, child.key)
		}
	}
}

// checkUndone checks the last round of a flow that has failed or was cancelled.
func (w *world) checkUndone(rb *roundBooks, endings map[*flowBooks]ending) {
	for _, e := range rb.sortedEffects() {
		switch {
		case !e.isBooked:
		case e.isIrreversible:
			w.fail("%s was undone after its irreversible effect %s", rb, e.id)
		case e.owesUndo && !e.isUndone:
			w.fail("%s has not completed, and its effect %s stays", rb, e.id)
		}
	}
	for _, child := range w.childrenOf(rb) {
		if child.role == amendment {
			continue
		}
		undo := w.books[child.keyOfAmendment(child.amendments)]
		for number := 1; number < child.amendments; number++ {
			if earlier := w.books[child.keyOfAmendment(number)]; endings[earlier].err == nil || earlier.isAmendedByHand {
				w.fail("%s was undone twice", child.key)
			}
		}
		hasCompleted := endings[child].err == nil
		isAmended := undo != nil && (undo.isAmendedByHand || endings[undo].err == nil)
		isLate := child.job.EndedAt.After(rb.flow.job.EndedAt) || (!rb.firstUndoAt.IsZero() && child.job.EndedAt.After(rb.firstUndoAt))
		switch {
		case isLate:
			w.fail("%s was undone before %s had ended", rb, child.key)
		case child.amendments > 0 && !hasCompleted:
			w.fail("%s was undone, and had not completed", child.key)
		case hasCompleted && child.owesUndo && !isAmended:
			w.fail("%s has not completed, and its child %s stays", rb, child.key)
		}
	}
	w.checkOrderOfUndos(rb)
}

// checkOrderOfUndos leaves out the undos that only a later version has declared, because that can come in the midst of the undoing.
func (w *world) checkOrderOfUndos(rb *roundBooks) {
	if len(rb.undone) < 2 {
		return
	}
	steps := w.historyOf(rb.flow).Steps
	var positions []int
	for _, e := range slices.Backward(rb.undone) {
		if e.owesUndo {
			positions = append(positions, slices.IndexFunc(steps, func(s flowstore.Step) bool { return s.Name == e.step }))
		}
	}
	if !slices.IsSorted(positions) {
		w.fail("the undos of %s have not run in reverse order of its history", rb)
	}
}

// checkOvertaken checks a flow that has not completed, though an irreversible step of its last round has succeeded.
func (w *world) checkOvertaken(b *flowBooks) {
	last := b.current()
	switch {
	case !w.mayBeIrreversible(last):
		w.fail("%s counts as irreversible, and has had no such effect", last)
	case !last.mayContinue || b.job.State != occurrence.Cancelled:
		w.fail("%s has not completed after an irreversible step, and no cancellation has met its Continue", last)
	}
	w.checkNothingUndone(last)
}

func (w *world) checkCancellation(b *flowBooks, err error, isOvertaken bool) {
	isCancelled := b.job.State == occurrence.Cancelled
	switch {
	case isCancelled && !errors.Is(err, flow.ErrCancelled):
		w.fail("%s was cancelled, and Wait says: %v", b.key, err)
	case !isCancelled && w.mustEndCancelled(b):
		w.fail("%s has accepted a cancellation, and has ended with the error %v", b.key, err)
	case isCancelled && b.current().wasTooLate && !isOvertaken:
		w.fail("%s was cancelled, though it was too late for that", b.key)
	case isCancelled && b.cancellation == nil && !w.mayBeCancelledByParent(b):
		w.fail("%s was cancelled by nobody", b.key)
	}
}

// mayBeCancelledByParent reports whether the round that has started a flow was undone.
func (w *world) mayBeCancelledByParent(b *flowBooks) bool {
	parent := w.books[b.parentKey()]
	return parent != nil && parent.current().number == b.startedIn && w.historyOf(parent).Undoing != nil
}

// checkOrderKey checks that the second order has waited for the end of the first, with its undos.
func (w *world) checkOrderKey() {
	first, second := w.books["a"], w.books["b"]
	if second != nil && !second.rounds[0].firstRunAt.IsZero() && second.rounds[0].firstRunAt.Before(first.job.EndedAt) {
		w.fail("the second order has begun before the first one had ended")
	}
}
