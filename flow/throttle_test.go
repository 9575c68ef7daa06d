package flow_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	modelLimit = occurrence.NewLimit("model", occurrence.LimitOptions{Concurrency: 1})
	question   = flow.Define[string, string]("question", flow.Options{
		Limits: []*occurrence.Limit{modelLimit, endpoint}, Attempts: 2,
	})
)

// ask starts a question, whose input is its id.
func (w *world) ask(id string) flow.Ref[string] {
	w.t.Helper()
	ref, err := question.Start(w.t.Context(), w.db, id, &occurrence.RecordOptions{ID: id})
	require.NoError(w.t, err)
	return ref
}

func TestLongThrottleCountsAsFailingUntilTheStepSucceeds(t *testing.T) {
	w := newWorld(t)
	reported := 0
	worker := w.newWorker(func(next occurrence.Handler) occurrence.Handler {
		return func(ctx context.Context, job occurrence.Claimed) error {
			err := next(ctx, job)
			if occurrence.IsFailure(err) {
				reported++
			}
			return err
		}
	})
	answer := modelLimit.Throttled(time.Minute, errTooMany)
	question.Handle(worker, func(f *flow.Run, _ string) (string, error) {
		if _, err := flow.Step(f, "ask", failWith(answer)); err != nil {
			return "", err
		}
		return flow.Step(f, "ask again", failWith(modelLimit.Throttled(time.Minute, errTooMany)))
	})
	job := func() occurrence.Occurrence { return w.jobOf(question.Trigger(), "1") }
	w.ask("1")
	tenthMinute := w.Now().Add(10 * time.Minute)

	w.work(worker, times(9, time.Minute)...)
	assert.Zero(t, job().FailingSince)
	w.work(worker, times(5, time.Minute)...)
	assert.Equal(t, tenthMinute, job().FailingSince)
	assert.Contains(t, job().LastError, errTooMany.Error())
	assert.Zero(t, reported, "a middleware sees a postponement")

	answer = errors.New("503")
	w.work(worker, time.Minute)
	assert.Equal(t, tenthMinute, job().FailingSince, "another error is no recovery")
	assert.Zero(t, job().HeldSince, "the throttles have used no attempt")

	answer = nil
	w.work(worker, time.Minute)
	assert.Zero(t, job().FailingSince, "the next step has its own ten minutes")
	assert.Empty(t, job().LastError)
}

func TestThrottleCountsAsFailingOnlyAfterAnotherRefusal(t *testing.T) {
	poll := occurrence.NotYet(time.Minute, errors.New("not ready"))
	throttle := modelLimit.Throttled(time.Minute, errTooMany)
	failure := errors.New("503")
	for name, test := range map[string]struct {
		answers    []error // one for each hour, after an hour of polling
		failingFor time.Duration
		isFailing  bool
	}{
		"one throttle":            {answers: []error{throttle}},
		"throttles between polls": {answers: []error{throttle, poll, throttle}},
		"a failure that is over":  {answers: []error{failure, poll, throttle}},
		"after that of a key":     {answers: []error{endpoint.Throttled(time.Minute, errTooMany), throttle}},
		"two in a row":            {answers: []error{throttle, throttle}, isFailing: true},
		"after a failure":         {answers: []error{failure, throttle}, isFailing: true, failingFor: time.Hour},
		"around a failure": {
			answers: []error{throttle, throttle, failure, throttle}, isFailing: true, failingFor: 2 * time.Hour,
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			worker := w.newWorker()
			answer := poll
			question.Handle(worker, func(f *flow.Run, _ string) (string, error) {
				return flow.Step(f, "ask", failWith(answer))
			})
			w.ask("1")
			w.work(worker, time.Hour)
			for _, answer = range test.answers {
				w.Advance(time.Hour)
				require.Equal(t, 1, w.work(worker))
			}
			var since time.Time
			if test.isFailing {
				since = w.Now().Add(-test.failingFor)
			}
			assert.Equal(t, since, w.jobOf(question.Trigger(), "1").FailingSince)
		})
	}
}

func TestOtherLongPostponementsAreNoFailures(t *testing.T) {
	throttled := failWith(modelLimit.Throttled(time.Minute, errTooMany))
	for name, h := range map[string]handler{
		"a limit per key": func(f *flow.Run, _ string) (string, error) {
			return flow.Step(f, "ask", failWith(endpoint.Throttled(time.Minute, errTooMany)))
		},
		"NotYet": func(f *flow.Run, _ string) (string, error) {
			return flow.Step(f, "ask", failWith(occurrence.NotYet(time.Minute, errTooMany)))
		},
		"Repeatable": func(f *flow.Run, _ string) (string, error) { return flow.Step(f, "ask", throttled, flow.Repeatable) },
		"Call":       func(f *flow.Run, _ string) (string, error) { return flow.Call(f, "ask", throttled, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			worker := w.newWorker()
			question.Handle(worker, h)
			w.ask("1")
			require.Equal(t, 3, w.work(worker, time.Hour, time.Hour))
			assert.Zero(t, w.jobOf(question.Trigger(), "1").FailingSince)
		})
	}
}

func TestFinishFlowsOutlastsALongThrottle(t *testing.T) {
	w := newWorld(t)
	refilledAt := w.Now().Add(time.Hour)
	worker := w.newWorker()
	question.Handle(worker, func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "ask", func(context.Context, string) (string, error) {
			if w.Now().Before(refilledAt) {
				return "", modelLimit.Throttled(time.Minute, errTooMany)
			}
			return "42", nil
		})
	})
	ref := w.ask("1")
	w.FinishFlows(worker)
	answer, err := ref.Wait(t.Context(), w.db)
	require.NoError(t, err)
	assert.Equal(t, "42", answer)
}
