package flows

import (
	"errors"
	"maps"
	"slices"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine"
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
		w.checkEffects(b)
		if b.wasAwaited && b.hasSucceededForParent != (end.err == nil) {
			w.fail("%s has ended with the error %v, and its parent was told otherwise", b.key, end.err)
		}
		_, hasNoResult := errors.AsType[*flow.NoResultError](end.err)
		switch {
		case b.isAborted && hasNoResult:
			continue
		case end.err == nil:
			w.checkWhole(b, end.result)
		case flow.IsFinal(end.err):
			w.checkUndone(b, endings)
		default:
			w.fail("%s has ended, and Wait says: %v", b.key, end.err)
		}
		w.checkCancellation(b, end.err)
	}
	w.checkOrderKey()
	w.checkSignals()
	if violations, err := engine.Verify(w.ctx, w.db.Store, nil); err != nil || len(violations) > 0 {
		w.fail("verify: %+v, %v", violations, err)
	}
}

func (b *flowBooks) sortedEffects() (all []*effect) {
	for _, id := range slices.Sorted(maps.Keys(b.effects)) {
		all = append(all, b.effects[id])
	}
	return all
}

// checkEffects checks what holds however a flow has ended.
func (w *world) checkEffects(b *flowBooks) {
	for _, e := range b.sortedEffects() {
		first := e.insteadOf
		switch {
		case !e.isBooked:
		case e.hasFailed:
			w.fail("effect %s of %s has happened, and its handler was told that it has not", e.id, b.key)
		case first != nil && first.isBooked && !first.isLoose():
			w.fail("both effect %s of %s and its fallback have happened", first.id, b.key)
		}
	}
}

// checkWhole checks a flow that has completed. That its handler has seen only what has happened was checked then.
func (w *world) checkWhole(b *flowBooks, result note) {
	if result.IsSuspended {
		w.fail("%s has completed with the result of a run that was suspended", b.key)
	}
	if !b.firstUndoAt.IsZero() {
		w.fail("%s has completed after its undoing had begun", b.key)
	}
	for _, e := range b.sortedEffects() {
		isOverlooked := e.isBooked && !slices.Contains(result.Effects, e.id)
		if isOverlooked && (e.owesUndo || !b.cutShort[e.step]) && !e.isLoose() {
			w.fail("%s has completed, and knows nothing of its effect %s", b.key, e.id)
		}
	}
	for _, child := range w.childrenOf(b) {
		if child.role == amendment {
			w.fail("%s has completed, and has started %s", b.key, child.key)
		}
	}
}

// checkUndone checks a flow that has failed or was cancelled.
func (w *world) checkUndone(b *flowBooks, endings map[*flowBooks]ending) {
	for _, e := range b.sortedEffects() {
		switch {
		case !e.isBooked:
		case e.isIrreversible:
			w.fail("%s was undone after its irreversible effect %s", b.key, e.id)
		case e.owesUndo && !e.isUndone:
			w.fail("%s has not completed, and its effect %s stays", b.key, e.id)
		}
	}
	for _, child := range w.childrenOf(b) {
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
		isLate := child.job.EndedAt.After(b.job.EndedAt) || (!b.firstUndoAt.IsZero() && child.job.EndedAt.After(b.firstUndoAt))
		switch {
		case isLate:
			w.fail("%s was undone before %s had ended", b.key, child.key)
		case child.amendments > 0 && !hasCompleted:
			w.fail("%s was undone, and had not completed", child.key)
		case hasCompleted && child.owesUndo && !isAmended:
			w.fail("%s has not completed, and its child %s stays", b.key, child.key)
		}
	}
	w.checkOrderOfUndos(b)
}

// checkOrderOfUndos leaves out the undos that only a later version has declared, because that can come in the midst of the undoing.
func (w *world) checkOrderOfUndos(b *flowBooks) {
	if len(b.undone) < 2 {
		return
	}
	steps := w.historyOf(b).Steps
	var positions []int
	for _, e := range slices.Backward(b.undone) {
		if e.owesUndo {
			positions = append(positions, slices.IndexFunc(steps, func(s flowstore.Step) bool { return s.Name == e.step }))
		}
	}
	if !slices.IsSorted(positions) {
		w.fail("the undos of %s have not run in reverse order of its history", b.key)
	}
}

func (w *world) checkCancellation(b *flowBooks, err error) {
	isCancelled := b.job.State == occurrence.Cancelled
	switch {
	case isCancelled && !errors.Is(err, flow.ErrCancelled):
		w.fail("%s was cancelled, and Wait says: %v", b.key, err)
	case !isCancelled && w.mustEndCancelled(b):
		w.fail("%s has accepted a cancellation, and has ended with the error %v", b.key, err)
	case isCancelled && b.wasTooLate:
		w.fail("%s was cancelled, though it was too late for that", b.key)
	case isCancelled && b.cancellation == nil && b.role == order:
		w.fail("%s was cancelled by nobody", b.key)
	}
}

// checkOrderKey checks that the second order has waited for the end of the first, with its undos.
func (w *world) checkOrderKey() {
	first, second := w.books["a"], w.books["b"]
	if second != nil && !second.firstRunAt.IsZero() && second.firstRunAt.Before(first.job.EndedAt) {
		w.fail("the second order has begun before the first one had ended")
	}
}
