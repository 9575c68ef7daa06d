package ops_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newTrial returns a shop whose flow fails once, and then sleeps for two weeks.
func newTrial(t *testing.T) (*flowShop, countersign.Subject) {
	failure := errors.New("timeout")
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, _ string) (string, error) {
		setUp := func(context.Context, string) (string, error) { return "", failure }
		if _, err := flow.Step(f, "set-up", setUp, flow.Attempts(5)); err != nil {
			return "", err
		}
		return "", flow.Sleep(f, "trial", 14*24*time.Hour)
	})
	subject := s.start("1")
	require.Equal(t, "retrying", s.item(subject).Wait)
	failure = nil
	return s, subject
}

func TestRunNeedsSeenOnlyToEndASleep(t *testing.T) {
	s, subject := newTrial(t)
	require.NoError(t, s.do(subject, ops.Decision{Action: ops.Run}))
	s.work()
	require.ErrorIs(t, s.do(subject, ops.Decision{Action: ops.Run}), countersign.ErrRefused)
	require.Equal(t, "sleeping", s.item(subject).Wait)

	require.NoError(t, s.do(subject, ops.Decision{Action: ops.Run, Seen: s.item(subject).Seen}))
	s.work()
	assert.Equal(t, "completed", s.item(subject).State)
}

// A lateWaker calls before between the checks of a run and its request.
type lateWaker struct {
	store.Wrapper
	before func()
}

func (w lateWaker) WakeOccurrence(ctx context.Context, req occurrence.WakeOccurrence) (occurrence.Settled, error) {
	w.before()
	return w.Wrapper.WakeOccurrence(ctx, req)
}

func TestRunKeepsASleepThatBeginsAfterItsCheck(t *testing.T) {
	s, subject := newTrial(t)
	run := decide(ops.Run)
	run.Subject = subject
	run.Seen = s.item(subject).Seen
	_, err := ops.Do(t.Context(), lateWaker{store.Wrap(s.db), func() {
		s.Advance(time.Hour)
		s.work()
	}}, run)
	require.ErrorIs(t, err, countersign.ErrRefused)
	assert.Equal(t, "sleeping", s.item(subject).Wait)
}

func TestOutcomeNeedsSeenOnlyToReplaceADifferentOne(t *testing.T) {
	s := newFlowShop(t, func(_ *flowShop, f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "rate", fails(errors.New("timeout")), flow.Attempts(1))
	})
	subject := s.start("1")
	give := func(operator, result, seen string) error {
		_, err := ops.Do(t.Context(), s.db, ops.Decision{
			Action: ops.GiveOutcome, Subject: subject, Operator: operator, Reason: "asked", Step: "rate", Result: result, Seen: seen,
		})
		return err
	}
	require.NoError(t, give("ann", `"100"`, ""))
	require.NoError(t, give("bob", `"100"`, ""), "the same outcome")
	require.ErrorIs(t, give("ann", `"1000"`, ""), countersign.ErrRefused)
	require.ErrorIs(t, give("bob", `"1000"`, ""), countersign.ErrRefused)

	all := ops.Decision{Action: ops.GiveOutcome, Operator: "ann", Reason: "asked", Step: "rate", Result: `"1000"`, KeepOutcomes: true}
	outcome, err := ops.DoAll(t.Context(), s.db, all, []ops.Item{s.item(subject)}, nil)
	require.NoError(t, err)
	assert.Len(t, outcome.Refused, 1)

	require.NoError(t, give("ann", `"10"`, s.item(subject).Seen))
	s.work()
	result, _, err := checkoutFlow.Ref("1").Result(t.Context(), s.db)
	require.NoError(t, err)
	assert.Equal(t, "10", result)
}
