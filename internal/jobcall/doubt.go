package jobcall

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/untyped"
	"github.com/countersign/countersign/occurrence"
)

var errNoLookUp = errors.New("it has no look-up, so an operator must decide")

// reconcile looks up a call that is in doubt. lost is the error of the call if this attempt has made it.
func (m *machine) reconcile(ctx context.Context, lost error) Outcome {
	r := m.ledger.Record() // from before the look-up: a request can arrive while that runs
	result, found, err := m.ask(ctx)
	switch {
	case found:
		return m.confirm(ctx, result)
	case err == nil && !r.AsOf.Before(r.ArrivesUntil):
		return m.deny(ctx)
	}
	delay := min(max(r.AsOf.Sub(r.AttemptedAt), occurrence.FirstRetry), occurrence.LongestRetry)
	switch {
	case m.LookUp == nil:
		delay = occurrence.LongestRetry // a decision wakes the job, unless an older release records it
	case clockjump.IsAhead(r.AttemptedAt, r.AsOf):
		delay = occurrence.LongestRetry // the call's age is unknown
	case err == nil:
		delay = min(delay, r.ArrivesUntil.Sub(r.AsOf))
	}
	if lost != nil && err != nil {
		err = fmt.Errorf("%w; %w", lost, err) // in one line, for the log
	}
	halt := jobstep.Halt{
		Err:    &occurrence.InDoubtError{Step: m.label(), Subject: countersign.NewSubject(countersign.DeliverySubject, r.Key), Err: cmp.Or(err, lost)},
		Reason: jobstep.InDoubt,
		Wait:   m.ledger.PrepareWait(delay),
	}
	return m.end(Halted, m.attempt.Halt(ctx, halt))
}

// ask calls the look-up.
func (m *machine) ask(ctx context.Context) (result any, found bool, err error) {
	if m.LookUp == nil {
		return result, false, errNoLookUp
	}
	runner.Call(ctx, m.Policy.LookUpTimeout, &err, func(ctx context.Context) (err error) {
		result, err = jobstep.Inside(ctx, m.attempt, func(ctx context.Context) (result any, err error) {
			result, found, err = m.LookUp(ctx, m.providerKey())
			return result, err
		})
		return err
	})
	return result, found && err == nil, err
}

// resultOfEvidence returns the result of a call that an operator has confirmed. For an id, it prefers what the look-up
// finds. A flow gets an error instead of a result with fields that nobody has set. That error holds the flow, and each
// replay of the held flow asks the look-up again.
func (m *machine) resultOfEvidence(ctx context.Context, stored jobstep.Step) (any, error) {
	aboutLookUp := ""
	if !jobstep.IsWhole(stored.Evidence) && m.LookUp != nil {
		result, found, err := m.ask(ctx)
		if found {
			return result, nil
		}
		aboutLookUp = "; its look-up has not found the call"
		if err != nil {
			aboutLookUp = "; its look-up has failed: " + repeat.ErrorText(repeat.WithoutURLSecrets(err), occurrence.MaxErrorBytes)
		}
	}
	if m.Policy.IsOfFlow && stored.Evidence != "" {
		if err := jobstep.CheckEvidenceOfFlow(m.resultType, stored.Evidence); err != nil {
			return nil, fmt.Errorf("%w%s", err, aboutLookUp)
		}
	}
	result := untyped.New(m.resultType)
	return result, jobstep.Decode(stored, result)
}

// deny records that the look-up has found nothing. Each such call costs the job an attempt, or one that always fails would be made for
// ever. If as many attempts have failed already, as after a crash, the policy can have the call made again at once.
func (m *machine) deny(ctx context.Context) Outcome {
	reason := cmp.Or(m.lastError, m.ledger.Record().Reason)
	if err := m.ledger.Settle(ctx, Answer{State: jobstep.NotDone}); err != nil {
		return m.fail(err)
	}
	m.attempt.EndDoubt(m.Name)
	isPaidFor := m.Job.Attempt-m.Job.UncountedAttempts > m.ledger.Record().Attempts
	if isPaidFor && m.Policy.RepeatsAfterCrash {
		return m.begin(ctx)
	}
	if reason != "" {
		reason = ": " + reason
	}
	return m.end(NoEffect, runner.NotDone(fmt.Errorf("ack: the call of step %.80q has failed, and its look-up says that it had no effect%s", m.label(), reason)))
}
