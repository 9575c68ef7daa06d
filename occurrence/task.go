package occurrence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flow"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/telemetry"
)

// A task is a claimed occurrence.
type task struct {
	Claimed
	*run
	held  context.Context // ends with the lease
	ctx   context.Context // of the handler
	stop  context.CancelCauseFunc
	lease *runner.Lease
	done  chan struct{} // closed when its outcome is stored, or the lease is lost
	leave func()        // frees its place among the jobs of the process

	steps      flow.Attempt
	renewals   renewals
	starvation runner.Starvation
	cancelled  atomic.Bool // by an operator
	returned   atomic.Bool // the handler has returned, or will not be called
	finished   atomic.Bool
	stopped    atomic.Bool // the handler was told to stop before it had returned
	completed  atomic.Bool // by a transaction of the handler that has committed
}

type taskKey struct{}

// taskOf returns the task whose handler has got the context, or nil.
func taskOf(ctx context.Context) *task {
	t, _ := ctx.Value(taskKey{}).(*task)
	return t
}

// timeout returns how long the handler can run.
func (t *task) timeout() time.Duration {
	return min(cmp.Or(t.options[t.Trigger].Timeout, t.o.Timeout), runner.LongestCall)
}

// hold begins to renew the lease of an occurrence.
func (r *run) hold(o Claimed) *task {
	t := &task{Claimed: o, run: r, done: make(chan struct{})}
	t.leave = r.link.Start(t.job())
	held, lease := runner.Hold(r.ctx, o.AskedAt, runner.Terms{
		Length:  r.o.Lease,
		Renew:   t.renew,
		Expired: func(err error) error { return &LeaseExpiredError{ID: t.ID, Err: err} },
	})
	t.held = held
	t.lease = lease
	t.ctx, t.stop = context.WithCancelCause(held)
	r.mu.Lock()
	r.tasks[t] = true
	r.handling++
	r.mu.Unlock()
	select {
	case r.started <- struct{}{}:
	default:
	}
	return t
}

// work calls the handler, gives its place to others, and stores the outcome. If the handler goes on after
// its context has ended, it is given up: then another goroutine does the rest.
func (t *task) work() {
	if t.lease.Ready(t.ctx) != nil { // as after a pause of the process
		t.handlerReturned(errNotStarted)
		return
	}
	var err error
	defer func() { t.handlerReturned(err) }() // also after runtime.Goexit
	stopWatchdog := runner.Watchdog(t.ctx, t.timeout(), runner.Overtime, t.giveUp)
	defer stopWatchdog() // before the outcome is stored, which can take long
	runner.Call(t.starvation.Watch(t.ctx), t.timeout(), &err, func(ctx context.Context) error {
		ctx = context.WithValue(ctx, taskKey{}, t)
		ctx = countersign.WithCause(ctx, countersign.NewSubject(countersign.JobSubject, t.ID))
		op := countersign.Operation{Name: countersign.HandleJob, Kind: t.Trigger, ID: t.ID, Trace: t.Trace}
		return telemetry.Call(ctx, telemetry.Of(t.queue), op, t.callHandler)
	})
}

// giveUp ends a task whose handler still runs.
func (t *task) giveUp() {
	t.log().Error("worker: a handler does not return")
	t.finish(fmt.Errorf("the handler did not return within %v after its context had ended", runner.Overtime))
}

// handlerReturned ends a task with its handler's outcome. If a cancelled job's handler was given up, the
// job is given back only now.
func (t *task) handlerReturned(outcome error) {
	t.returned.Store(true)
	if !t.finish(outcome) && t.isCancelled() {
		t.settle(outcome)
	}
}

// finish ends a task with the first outcome that it gets, and reports whether this was the first.
func (t *task) finish(outcome error) bool {
	if t.finished.Swap(true) {
		return false
	}
	t.stopped.Store(errors.Is(context.Cause(t.ctx), errStopped))
	t.mu.Lock()
	t.handling--
	t.mu.Unlock()
	t.room()
	if t.returned.Load() || !t.isCancelled() { // else the next job of its order key would overlap with the handler
		t.settle(outcome)
	}
	t.leave()
	t.stop(nil)
	t.lease.Close()
	t.mu.Lock()
	delete(t.tasks, t)
	t.mu.Unlock()
	t.room()
	close(t.done)
	return true
}

func (t *task) log() *slog.Logger {
	return t.o.Logger.With("subject", countersign.NewSubject(countersign.JobSubject, t.ID), "trigger", t.Trigger, "idempotency_id", t.IdempotencyID, "attempt", t.Attempt)
}
