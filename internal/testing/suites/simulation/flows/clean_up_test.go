package flows

import (
	"context"
	"encoding/json"
	"errors"
	"reflect"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
)

// A cleanUpCall is what a handler of OnGiveUp has got.
type cleanUpCall struct {
	input note
	cause error
}

// cleanUp is the handler of OnGiveUp for all roles.
func (p *process) cleanUp(_ context.Context, input note, job occurrence.Claimed, cause error) error {
	w := p.world
	turn := p.awaitTurn("a clean-up")
	w.mu.Lock()
	defer w.mu.Unlock()
	w.show("%s cleans up after %s: %s", p.name, input.Flow, turn.answer)
	if p.isDead || turn.answer == unheard || turn.answer == busy {
		return errTimeout
	}
	w.cleaned[job.Cause] = append(w.cleaned[job.Cause], cleanUpCall{input, cause})
	if turn.fate == killedAfter {
		p.kill()
		return errTimeout
	}
	return nil
}

// tendCleanUps retries the listed clean-ups that are quarantined, and reports whether any is unfinished, or due.
func (w *world) tendCleanUps() (hasUnfinished, hasDue bool) {
	for _, job := range w.cleanUps {
		if job.State == occurrence.Quarantined {
			_, err := w.db.RetryQuarantined(w.ctx, occurrence.RetryQuarantined{Scope: queue, ID: job.ID, Operator: operator})
			w.must(err)
		}
		if job.State != occurrence.Completed {
			hasUnfinished = true
			hasDue = hasDue || !dueAt(job).After(w.Now())
		}
	}
	return hasUnfinished, hasDue
}

// checkCleanUp checks the clean-ups of a flow whose Wait has returned err.
func (w *world) checkCleanUp(b *flowBooks, err error) {
	subject := countersign.NewSubject(countersign.JobSubject, b.job.ID)
	jobs := slices.DeleteFunc(slices.Clone(w.cleanUps), func(job occurrence.Occurrence) bool { return job.Cause != subject })
	calls := w.cleaned[subject]
	if !w.givesUp || !flow.IsFinal(err) {
		if len(jobs)+len(calls) > 0 {
			w.fail("%s has a clean-up, and has ended with the error %v", b.key, err)
		}
		return
	}
	switch {
	case len(jobs) != 1 || len(calls) == 0:
		w.fail("%s has ended with %q, and has %d clean-ups with %d calls", b.key, err, len(jobs), len(calls))
	case !jobs[0].RecordedAt.Equal(b.job.EndedAt):
		w.fail("the clean-up of %s was not recorded together with its end", b.key)
	}
	var input note
	w.must(json.Unmarshal(b.job.Payload, &input))
	for _, call := range calls {
		isSameCause := call.cause.Error() == err.Error() && errors.Is(call.cause, flow.ErrCancelled) == errors.Is(err, flow.ErrCancelled)
		if !isSameCause || !reflect.DeepEqual(call.input, input) {
			w.fail("the clean-up of %s gets %+v and %q, in place of %+v and %q", b.key, call.input, call.cause, input, err)
		}
	}
}
