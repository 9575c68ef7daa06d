package flows

import (
	"slices"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
)

// A handler does not see all that is committed, and the store deletes old rounds. So the histories of long flows are compared with the
// books after each commit, before any time has passed.

func (w *world) auditAll() {
	w.hasCommitted = false
	w.listUnfinished()
	flows := slices.DeleteFunc(slices.Clone(w.flows), func(b *flowBooks) bool { return b.isAudited })
	histories := make([]flowstore.History, len(flows))
	for i, b := range flows {
		histories[i] = w.historyOf(b)
		b.isAudited = !b.job.EndedAt.IsZero()
	}
	for i, b := range flows {
		w.provokeRace(b, histories[i])
	}
}

// audit notes what has changed in a history, and checks it.
func (w *world) audit(b *flowBooks, job occurrence.Occurrence, history flowstore.History) {
	if history.Round.Number != b.current().number {
		w.auditContinue(b, history)
	}
	rb := b.current()
	for _, step := range history.Steps {
		if step.Kind == flowstore.KindSleep || step.Kind == flowstore.KindAwait || step.Kind == flowstore.KindFirst {
			w.auditWait(rb, step)
		}
	}
	if currentWait(job, history) != nil && job.DueAt.After(w.Now()) {
		rb.mayBeShort = true
	}
	w.auditUnread(b, history)
	w.auditStatus(b, history)
	if history.Round.IsLater() {
		w.auditEarlierRounds(b, job, history)
	}
	if history.Round.IsLater() && len(b.signals) > 0 && job.EndedAt.IsZero() {
		w.checkListed(b, false, w.listUnread())
	}
}

func (w *world) auditWait(rb *roundBooks, step flowstore.Step) {
	if rb.isDecided[step.Name] {
		return
	}
	if before, isKnown := rb.deadlines[step.Name]; isKnown && !before.Equal(step.Until) {
		w.fail("the time limit of step %q of %s has moved from %v to %v", step.Name, rb, before, step.Until)
	}
	rb.deadlines[step.Name] = step.Until
	if step.Outcome == nil {
		return
	}
	rb.isDecided[step.Name] = true
	if step.Kind == flowstore.KindFirst {
		w.auditWinner(rb, step)
	}
	if step.Outcome.Signal > 0 {
		w.auditTaken(rb, step)
	}
}
