package flow

import (
	"context"
	"encoding/json"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/untyped"
	"github.com/countersign/countersign/occurrence"
)

// WithLimitKey is [occurrence.Job.WithLimitKey] for a flow.
//
//go:noinline
func (d *Flow[In, Out]) WithLimitKey(keyOf func(In) string) *Flow[In, Out] {
	if d == nil {
		return nil
	}
	keyed := *d
	keyed.kind.keyOf = nil
	if keyOf != nil {
		keyed.kind.keyOf = func(input any) string { return keyOf(*input.(*In)) }
	}
	return &keyed
}

// limitKeyOfJSON returns the flow's function of WithLimitKey for a stored input, or nil.
func (d untypedFlow) limitKeyOfJSON() func(json.RawMessage) string {
	if d.keyOf == nil {
		return nil
	}
	return func(text json.RawMessage) string {
		input := untyped.New(d.inputType)
		if decodeStored(text, input) != nil { // the run holds the flow
			return ""
		}
		return d.keyOf(input)
	}
}

// checkRate ends the run before its second attempt of a Step or a Call, because a named rate counts only runs.
func (s *step) checkRate() error {
	f := s.run
	if s.Kind != flowstore.KindStep && s.Kind != flowstore.KindCall {
		return nil
	}
	if f.hasCalledOut && f.live.attempt.Host().HasNamedRate() {
		return f.suspend(verdict{Release: flowstore.Release{Yields: true}})
	}
	f.hasCalledOut = true
	return nil
}

// withThrottle returns a verdict that first pauses the limit of an error, if that is from [occurrence.Limit.Throttled].
func (f *Run) withThrottle(v verdict, err error) verdict {
	throttle := jobstep.ThrottleOf(err)
	if throttle == nil {
		return v
	}
	v.Delay = throttle.Delay
	pausesLimit, mistake := f.live.attempt.Host().CheckThrottle(throttle)
	if mistake != nil {
		v.Error = textOf(mistake)
	}
	if pausesLimit {
		v.throttle = throttle
	}
	return v
}

// longThrottle is the time after its first request from which a throttled step counts as failing.
const longThrottle = 10 * time.Minute

// postpone ends an attempt that has asked for a later one, and that therefore does not count.
//
// The flow counts as failing if a limit without keys keeps throttling the step, as when the credit at a provider is
// used up. That takes [longThrottle] since the step's first request, and an attempt right before this one that was
// throttled too or has failed. So a single refusal says nothing, however long the step has polled.
//
// A limit per key is exempt, because one customer's endpoint is no fault of the service. So are the steps that don't
// store when they were first sent.
func (s *step) postpone(delay time.Duration, err error) error {
	throttle := jobstep.ThrottleOf(err)
	isThrottled := throttle != nil && !throttle.IsPerKey
	followsRefusal := s.LastError != "" && !s.IsPolling
	sentAt := s.FirstSentAt()
	s.LastError = textOf(err)
	s.IsPolling = !isThrottled && !sentAt.IsZero()

	release := flowstore.Release{Delay: max(delay, occurrence.FirstRetry), For: "the next attempt of " + s.String()}
	postponed := s.run.withThrottle(verdict{Release: release}, err)
	if isThrottled && followsRefusal && !sentAt.IsZero() && s.run.now.Sub(sentAt) >= longThrottle {
		postponed = s.withLongThrottle(postponed)
	}
	return s.suspend(postponed)
}

// withLongThrottle returns the verdict of a postponed step, changed so that the flow counts as failing.
func (s *step) withLongThrottle(v verdict) verdict {
	v.FailsAgain = true // no attempt counts, so the store would take each throttle for the step's first failure
	v.Yields = true     // a failed flow keeps its position, and would be the first to run after every pause

	if v.Error == "" { // otherwise the error names a mistake in the flow's options
		v.Error = s.String() + jobstep.StillThrottled + s.LastError
		v.isLongThrottle = true
	}
	return v
}

// pause pauses a limit while the flow still has its place, so that no other job gets that place first. If the lease has ended, it
// pauses nothing, and the release that follows says why.
func (live *liveRun) pause(ctx context.Context, throttle *jobstep.Throttle) error {
	req := occurrence.ReleaseOccurrence{Scope: live.job.Scope, Lease: live.job.Lease, Throttles: throttle.Limit, Delay: throttle.Delay}
	return live.store.PauseLimit(ctx, req)
}
