package app

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

// A Follower is an [*eventlog.Observer] or a projection. A type of your own that wraps one must pass on the context
// that it gets.
type Follower interface {
	// Run delivers events until ctx ends.
	Run(ctx context.Context) error
	// CatchUp delivers the events that are waiting, and returns.
	CatchUp(ctx context.Context) error
}

// Follow adds an observer or a projection. [Service.Run] runs it beside the worker, except in the role [Web].
// [Service.RunDue], and Settle and the helpers for flows in package countersigntest, catch it up in turn with the jobs,
// until neither has work. They leave it out while another runner holds it.
//
// An event that fails sets its source aside, as always, and blocks neither the jobs nor the other followers. If an
// operator drops the follower or erases its tenant, the service logs that, and goes on without it. So it does after a
// test has emptied the tables. To run it again, create a new follower and a new service.
func (s *Service) Follow(f Follower) {
	s.setUp("Follow", f == nil, func() {
		name := fmt.Sprintf("follower %d%s", len(s.followers)+1, partOfFollow)
		s.followers = append(s.followers, &follower{Follower: f, service: s, name: name})
		for _, p := range s.pools() {
			if p.Worker != nil { // otherwise Run returns the error
				jobstep.WorkerOf(p.Worker).CatchUp = s.catchUp
			}
		}
	})
}

// A follower is a [Follower] of a service.
type follower struct {
	Follower
	service   *Service
	name      string // of its part
	isDropped atomic.Bool
}

// run is the follower's part in [Service.Run].
func (f *follower) run(ctx context.Context) error {
	if f.isDropped.Load() {
		return nil
	}
	return f.unlessDropped(ctx, f.Run(ctx))
}

// unlessDropped returns err, unless it says that the follower was dropped. That is logged once.
func (f *follower) unlessDropped(ctx context.Context, err error) error {
	if !isDropped(ctx, err) {
		return err
	}
	if !f.isDropped.Swap(true) {
		f.service.warnings().WarnContext(ctx, warnOfDroppedObserver, "error", err)
	}
	return nil
}

// duePart returns the follower's part in a drain. It calls hasTried after each step, and when it ends.
func (f *follower) duePart(hasTried func()) duePart {
	return duePart{f.name, func(p *runner.Part) error {
		defer hasTried()
		step := func() (time.Duration, error) {
			defer hasTried()
			return f.step(p)
		}
		return p.Run(step, func(err error) {
			f.service.warnings().WarnContext(p.Storing, "app: an observer or a projection could not catch up", "error", err)
		})
	}}
}

// step is the [runner.Step] of a follower. The observer itself tells the drain of its tasks.
func (f *follower) step(p *runner.Part) (time.Duration, error) {
	if f.isDropped.Load() || p.Claiming.Err() != nil {
		return runner.Idle, nil
	}
	err := f.unlessDropped(p.Storing, f.CatchUp(runner.WithPart(p.Handling, p)))
	_, isHeld := errors.AsType[*eventlog.ObserverHeldError](err)
	_, isRunning := errors.AsType[*eventlog.ObserverRunningError](err)
	_, needsNewClaim := errors.AsType[*eventlog.StaleObserverError](err) // as after a replay
	switch {
	case isHeld, isRunning, isOnly(err, p.Claiming.Err()), isOnly(err, p.Handling.Err()):
		return runner.Idle, nil
	case needsNewClaim:
		return 0, nil
	}
	return runner.Idle, err
}

// A headStart lets the followers of a drain catch up once before the first job begins. So a scheduled report sees what
// was committed before the call.
type headStart struct {
	passes []chan struct{} // each is closed after the first step of a follower
}

const (
	// The head start is short, so that a follower that hangs or has a backlog does not keep the jobs from running.
	maxHeadStart   = 5 * time.Second
	headStartShare = 10 // it takes at most a tenth of the time in which work may begin
)

// add returns the part of a follower.
func (h *headStart) add(f *follower) duePart {
	passed := make(chan struct{})
	h.passes = append(h.passes, passed)
	return f.duePart(sync.OnceFunc(func() { close(passed) }))
}

// delay returns a worker's part that begins after the head start.
func (h *headStart) delay(run func(*runner.Part) error) func(*runner.Part) error {
	return func(p *runner.Part) error {
		h.await(p.Claiming)
		return run(p)
	}
}

func (h *headStart) await(claiming context.Context) {
	limit := maxHeadStart
	if deadline, ok := claiming.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/headStartShare)
	}
	due, stopTimer := timer.Start(limit)
	defer stopTimer()
	for _, passed := range h.passes {
		select {
		case <-passed:
		case <-due:
			return
		case <-claiming.Done():
			return
		}
	}
}

// catchUp drains only the followers. It is [jobstep.Worker].CatchUp.
func (s *Service) catchUp(ctx context.Context, watch func(runner.TaskKind)) error {
	s.mu.Lock()
	parts := make([]duePart, len(s.followers))
	for i, f := range s.followers {
		parts[i] = f.duePart(func() {})
	}
	s.mu.Unlock()
	phases, release := runner.NewPhases(ctx, s.options.StopTimeout)
	defer release()
	return drain(ctx, &runner.Drain{Phases: phases, Watch: watch}, parts)
}
