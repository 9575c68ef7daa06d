package flow

import (
	"context"
	"encoding/json"
	"time"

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

// withLongThrottle returns the verdict of a postponed step. If a limit without keys has throttled the step for too
// long, as when the credit at a provider is used up, the verdict lets the flow count as failing.
//
// A limit per key is exempt, because one customer's endpoint is no fault of the service. So are the steps that don't
// store when they were first sent.
func (s *step) withLongThrottle(v verdict, err error) verdict {
	throttle := jobstep.ThrottleOf(err)
	sentAt := s.FirstSentAt()
	if throttle == nil || throttle.IsPerKey || sentAt.IsZero() || s.run.now.Sub(sentAt) < longThrottle {
		return v
	}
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
