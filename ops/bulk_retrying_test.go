package ops_test

import (
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// tryOn returns what a dry run does with an item as a form has it: "done", "changed", or the refusal.
func (s *flowShop) tryOn(action ops.Action, seen ops.Item) string {
	s.t.Helper()
	d := decide(action)
	d.DryRun = true
	outcome, err := ops.DoAll(s.t.Context(), s.db, d, []ops.Item{{Subject: seen.Subject, Seen: seen.Seen, Wait: seen.Wait}}, nil)
	require.NoError(s.t, err)
	switch {
	case outcome.Done == 1:
		return "done"
	case len(outcome.Changed) == 1:
		return "changed"
	}
	return outcome.Refused[0].Error
}

func TestRetryingJobHasNotChangedJustBecauseItHasFailedAgain(t *testing.T) {
	const noDelay = "Its next attempt is due or under way already, so there is no delay to end."
	for name, c := range map[string]struct {
		meanwhile   func(*flowShop, *scriptedJob)
		run, cancel string
	}{
		"same group":  {func(s *flowShop, job *scriptedJob) { s.attempt(job, failWith("timeout after 31s")) }, "done", "done"},
		"other error": {func(s *flowShop, job *scriptedJob) { s.attempt(job, failWith("no address")) }, "done", "changed"},
		"due":         {func(s *flowShop, _ *scriptedJob) { s.Advance(time.Hour) }, noDelay, "done"},
		"under way":   {func(s *flowShop, _ *scriptedJob) { s.claim() }, noDelay, "changed"},
		"postponed":   {func(s *flowShop, job *scriptedJob) { s.attempt(job, postpone) }, "changed", "changed"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFlowShop(t, byInput)
			job := s.defineScripted()
			subject := s.add(job.Job, "a", occurrence.RecordOptions{})
			s.attempt(job, failWith("timeout after 30s"))
			seen := s.item(subject)
			c.meanwhile(s, job)
			assert.Equal(t, c.run, s.tryOn(ops.Run, seen))
			assert.Equal(t, c.cancel, s.tryOn(ops.Cancel, seen))

			err := s.do(subject, ops.Decision{Action: ops.Cancel, Seen: seen.Seen})
			_, isChanged := errors.AsType[*ops.ChangedError](err)
			assert.Equal(t, c.cancel == "changed", isChanged, "a single decision: %v", err)
		})
	}
}

func TestRetryingFlowHasChangedOnlyWhenItsStepIsAnotherOne(t *testing.T) {
	first := fails(errors.New("down"))
	s := newFlowShop(t, byInput)
	order := flow.Define[string, string]("order", flow.Options{})
	order.Handle(s.worker, func(f *flow.Run, _ string) (string, error) {
		if _, err := flow.Step(f, "reserve", first); err != nil {
			return "", err
		}
		return flow.Step(f, "ship", fails(errors.New("down")))
	})
	_, err := order.Start(t.Context(), s.db, "", nil)
	require.NoError(t, err)
	s.work()
	seen := listAll(t, s.db, ops.Filter{State: "retrying"})[0]
	s.Advance(time.Hour)
	s.work()
	assert.Equal(t, "done", s.tryOn(ops.Run, seen))
	assert.Equal(t, "done", s.tryOn(ops.Undo, seen))

	first = succeeds
	s.Advance(time.Hour)
	s.work()
	assert.Equal(t, "changed", s.tryOn(ops.Run, seen))
	assert.Equal(t, "changed", s.tryOn(ops.Undo, seen))
}
