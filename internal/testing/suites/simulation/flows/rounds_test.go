package flows

import (
	"cmp"
	"encoding/json"
	"slices"
	"strconv"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
)

// suffixOf returns what tells the children and the signals of a round from those of others.
func suffixOf(round int) string {
	if round == 1 {
		return ""
	}
	return "r" + strconv.Itoa(round)
}

// open finds the books of a run by its input. It needs the world's lock.
func (r *run) open(input note) {
	w := r.world
	r.result.Flow = w.keyOf(r.role, input, r.id)
	r.books = w.booksOf(r.result.Flow)
	r.round = r.books.current()
	number := max(input.Round, 1)
	if number > r.round.number {
		w.fail("%s gets the input of round %d", r.round, number)
		return
	}
	r.round = r.books.rounds[number-1]
	if number > 1 {
		r.result.Status = input.Status
	}
	if r.isChecker {
		return
	}
	if r.round != r.books.current() && r.claimedAt.After(r.round.endedAt) {
		w.fail("%s runs after the end of that round", r.round)
	}
	r.round.firstRunAt = cmp.Or(r.round.firstRunAt, r.claimedAt)
	r.checkLengthOfPreviousRound()
}

// continueFlow ends the round, whether or not the run is suspended.
func (r *run) continueFlow() (note, error) {
	r.world.locked(func() { r.round.mayContinue = r.round.mayContinue || (!r.isChecker && !r.result.IsSuspended) })
	next := r.result
	next.Round = r.round.number + 1
	return definitions[r.role].Continue(r.f, next)
}

// checkLengthOfPreviousRound checks that a flow does not loop faster than once a second. A cancellation wakes it
// earlier, and the books don't know when a parent has cancelled its child.
func (r *run) checkLengthOfPreviousRound() {
	if r.round.number == 1 || r.books.cancellation != nil || r.role != order {
		return
	}
	previous := r.books.rounds[r.round.number-2]
	if length := r.round.firstRunAt.Sub(previous.firstRunAt); length < flowstore.ShortestIdleRound && !previous.mayBeShort {
		r.world.fail("%s has neither waited nor taken a signal, and has lasted %v", previous, length)
	}
}

// auditContinue follows the commit that has ended a round.
func (w *world) auditContinue(b *flowBooks, history flowstore.History) {
	ended := b.current()
	w.show("%s has continued", ended)
	w.must(json.Unmarshal(history.Input, &ended.result))
	switch {
	case history.Round.Number != ended.number+1 || ended.result.Round != history.Round.Number:
		w.fail("%s is followed by round %d, with the input of round %d", ended, history.Round.Number, ended.result.Round)
	case !ended.mayContinue || ended.result.IsSuspended:
		w.fail("%s has continued in a run that was suspended", ended)
	case b.cancellation != nil:
		w.fail("%s has accepted a cancellation, and has continued", ended)
	case b.lastRound > 0:
		w.fail("%s has continued, while its parent waits to be undone", ended)
	case len(history.Steps) > 0:
		w.fail("the round after %s begins with steps", ended)
	}
	ended.endedAt = w.Now()
	w.carrySignalsOver(ended, history)
	b.beginRound()
}

// auditEarlierRounds checks that only the previous round is kept, and the steps by which an erasure finds the children of all rounds.
func (w *world) auditEarlierRounds(b *flowBooks, job occurrence.Occurrence, history flowstore.History) {
	oldest := history.Round.Number - 1
	for _, step := range history.Earlier {
		isNeeded := step.Child != nil || step.Name == flowstore.ContinuedName
		if step.Round < oldest && !isNeeded {
			w.fail("%s still has step %q of round %d", b.current(), step.Name, step.Round)
		}
	}
	for _, r := range job.Receipts {
		kind, key, _ := jobstep.Parse(r.Key.Effect)
		if round, name := flowstore.ParseStepKey(key); (kind == jobstep.Call || kind == jobstep.Result) && round < oldest {
			w.fail("%s still has the call of step %q of round %d", b.current(), name, round)
		}
	}
	steps := history.AllSteps()
	for _, child := range w.flows {
		parent, key, _ := jobstep.ParseChildID(child.job.IdempotencyID)
		hasStarted := func(step flowstore.Step) bool { return step.Child != nil && step.Key() == key }
		if parent == job.ID && !slices.ContainsFunc(steps, hasStarted) {
			w.fail("%s no longer has the step that leads to %s", b.key, child.key)
		}
	}
}
