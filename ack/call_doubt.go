package ack

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
)

var errNoLookUp = errors.New("it has no look-up, so an operator must decide")

// reconcile looks up a call that is in doubt. lost is the error of the call if this attempt has made it.
func (c *call[T]) reconcile(ctx context.Context, lost error) (jobstep.Step, error) {
	r := c.record // from before the look-up: a request can arrive while that runs
	result, found, err := c.ask(ctx)
	switch {
	case found:
		return c.confirm(ctx, result)
	case err == nil && !r.AsOf.Before(r.DeliveryEnds):
		return c.deny(ctx)
	}
	delay := min(max(r.AsOf.Sub(r.AttemptedAt), FirstRetry), LongestRetry)
	switch {
	case c.lookUp == nil:
		delay = LongestRetry // a decision wakes the job, unless an older release records it
	case clockjump.IsAhead(r.AttemptedAt, r.AsOf):
		delay = LongestRetry // the call's age is unknown
	case err == nil:
		delay = min(delay, r.DeliveryEnds.Sub(r.AsOf))
	}
	if lost != nil && err != nil {
		err = fmt.Errorf("%w; %w", lost, err) // in one line, for the log
	}
	req := c.admission()
	req.Job.Wait = delay
	return jobstep.Step{}, c.attempt.Halt(ctx, jobstep.Halt{
		Err:    &occurrence.InDoubtError{Step: c.name, Subject: countersign.NewSubject(countersign.DeliverySubject, r.Key), Err: cmp.Or(err, lost)},
		Reason: jobstep.InDoubt,
		Wait: func(ctx context.Context) error {
			_, err := c.db.AdmitDelivery(ctx, req)
			return err
		},
	})
}

// ask calls the look-up.
func (c *call[T]) ask(ctx context.Context) (result T, found bool, err error) {
	if c.lookUp == nil {
		return result, false, errNoLookUp
	}
	runner.Call(ctx, DefaultTimeout, &err, func(ctx context.Context) (err error) {
		result, err = jobstep.Inside(ctx, c.attempt, func(ctx context.Context) (result T, err error) {
			result, found, err = c.lookUp(ctx, c.providerKey())
			return result, err
		})
		return err
	})
	return result, found && err == nil, err
}

// deny records that the look-up has found nothing. Each such call costs the job an attempt, or one that always fails would be made for
// ever. If as many attempts have failed already, as after a crash, the call is made again at once.
func (c *call[T]) deny(ctx context.Context) (jobstep.Step, error) {
	reason := c.record.Reason
	if err := c.settle(ctx, c.jobCall(), Step{Event: Denied}); err != nil {
		return jobstep.Step{}, c.attempt.Fail(err)
	}
	c.attempt.EndDoubt(c.name)
	if c.job.Attempt-c.job.UncountedAttempts > c.record.Attempts {
		return c.begin(ctx)
	}
	if reason != "" {
		reason = ": " + reason
	}
	return jobstep.Step{}, NotDone(fmt.Errorf("ack: the call of step %.80q has failed, and its look-up says that it had no effect%s", c.name, reason))
}

// settle records what has become of the latest attempt: [Evidenced], [Denied] or [ResponseLost]. If another worker has taken the job
// over, an answer still counts, as long as no other attempt has begun and nobody has decided otherwise.
func (c *call[T]) settle(ctx context.Context, job JobCall, outcome Step) error {
	err := c.recordOutcome(ctx, job, outcome)
	if refused, ok := errors.AsType[*RefusedError](err); !ok || refused.Reason != StaleOwner {
		return err
	}
	var current Record
	readErr := jobstep.Save(ctx, func(ctx context.Context) (err error) {
		current, err = c.db.GetEvidence(ctx, c.key())
		return err
	})
	isOpen := current.State == EffectIndeterminate && outcome.Event != ResponseLost || current.State == Reserved && outcome.Event == Evidenced
	if readErr != nil || current.Attempt != c.record.Attempt || !isOpen {
		return err
	}
	c.record = current
	return c.recordOutcome(ctx, job, outcome)
}

func (c *call[T]) recordOutcome(ctx context.Context, job JobCall, outcome Step) error {
	req := RecordEvidence{Request: rand.Text(), Key: c.key(), Owner: c.owner, FencingVersion: c.record.FencingVersion, Job: job}
	if c.record.Owner != c.owner {
		req.Steps = []Step{{Event: Reserve}}
	}
	switch {
	case c.record.State == EffectIndeterminate && outcome.Event == Evidenced:
		outcome.Event = Found
	case c.record.State == EffectIndeterminate && outcome.Event == Denied:
		outcome = Step{Event: Absent}
	}
	req.Steps = append(req.Steps, outcome, Step{Event: GiveBack})
	return jobstep.Save(ctx, func(ctx context.Context) error {
		recorded, err := c.db.RecordEvidence(ctx, req)
		if err == nil {
			c.record = recorded.Record
		}
		return err
	})
}
