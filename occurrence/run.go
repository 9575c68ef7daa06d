package occurrence

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/telemetry"
)

const (
	claimWait      = time.Minute           // how long one call waits for work
	gathering      = 10 * time.Millisecond // how long a busy worker waits until it has room for more than a few
	givenUp        = 10 * time.Second      // how long a handler can go on after its context has ended
	lastMoment     = time.Second           // the same, when the worker stops
	shortestReport = 5 * time.Second       // how long the database can take to store an outcome, at least
	mostSettled    = 1_000                 // outcomes that wait to be stored
)

var (
	errStopped    = errors.New("occurrence: the worker has stopped")
	errNotStarted = errors.New("occurrence: the lease has ended before the handler could begin")
)

// A run is one call of [Worker.Run] or [Worker.RunDue].
type run struct {
	ctx      context.Context // of Run, without its end
	queue    Queue
	o        WorkerOptions
	handlers map[string]Handler
	claim    ClaimOccurrences
	freed    chan struct{} // gets a value when there is room for more
	started  chan struct{} // gets a value when there is a new task
	link     *jobhost.Link
	watching sync.WaitGroup // for cancellations

	mu       sync.Mutex
	tasks    map[*task]bool // that are not settled yet
	handling int            // how many of them have a handler that runs
	unsure   bool           // a claim may have leased something that this process does not know of
}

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

	starvation runner.Starvation
	cancelled  atomic.Bool // by an operator
	returned   atomic.Bool // the handler has returned, or will not be called
	finished   atomic.Bool
	stopped    atomic.Bool // the handler was told to stop before it had returned
}

// begin starts the run. Call end when it has stopped.
func (r *run) begin(ctx context.Context) (end func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r.ctx = ctx
	r.started = make(chan struct{}, 1)
	r.link = jobhost.NewLink(r.watchCancellations)
	return func() {
		cancel()
		r.watching.Wait()
	}
}

// claimTasks sends one claim, and holds the leases that it gets.
func (r *run) claimTasks(ctx context.Context) ([]*task, error) {
	defer r.link.Withdraw(nil)
	claimed, err := r.queue.ClaimOccurrences(r.link.In(ctx), r.claim)
	r.unsure = r.unsure || errors.Is(err, countersign.ErrUnknownOutcome)
	tasks := make([]*task, len(claimed))
	for i, o := range claimed {
		tasks[i] = r.hold(o)
	}
	return tasks, err
}

// claimSome claims as many occurrences as there is room for, and starts their handlers.
func (r *run) claimSome(ctx context.Context) (found bool, err error) {
	var gathered <-chan time.Time
	for few := r.o.Concurrency / 4; ; {
		r.mu.Lock()
		r.claim.Max = min(r.o.Concurrency-r.handling, mostSettled+r.o.Concurrency-len(r.tasks))
		r.mu.Unlock()
		if r.claim.Max > few {
			break
		}
		if r.claim.Max > 0 && gathered == nil {
			gathered = time.After(gathering)
		}
		select {
		case <-r.freed:
		case <-gathered:
			few = 0
		case <-ctx.Done():
			return false, nil
		}
	}
	claimed, err := r.claimTasks(ctx)
	for _, t := range claimed {
		if ctx.Err() != nil { // the answer came after the worker was stopped
			t.stop(errStopped)
		}
		go t.work()
	}
	return len(claimed) > 0, err
}

// hold begins to renew the lease of an occurrence.
func (r *run) hold(o Claimed) *task {
	t := &task{Claimed: o, run: r, done: make(chan struct{})}
	t.leave = r.link.Start(t.job())
	held, lease := runner.Hold(r.ctx, o.AskedAt, runner.Terms{
		Length: r.o.Lease,
		Renew: func(ctx context.Context) error {
			_, err := r.queue.RenewLease(ctx, RenewLease{Scope: t.Scope, Lease: t.Lease, Length: r.o.Lease})
			return err
		},
		Expired: func(err error) error { return &LeaseExpiredError{ID: t.ID, Err: err} },
	})
	t.held, t.lease = held, lease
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
	giveUp := func() {
		if t.finished.Load() {
			return // only the outcome takes long to store
		}
		t.log().Error("worker: a handler does not return")
		t.finish(fmt.Errorf("the handler did not return within %v after its context had ended", givenUp))
	}
	overdue := time.AfterFunc(t.o.Timeout+givenUp, giveUp)
	defer overdue.Stop()
	defer context.AfterFunc(t.ctx, func() {
		if !t.finished.Load() {
			overdue.Reset(givenUp)
		}
	})()
	var err error
	defer func() { t.handlerReturned(err) }() // also after runtime.Goexit
	runner.Call(t.starvation.Watch(t.ctx), t.o.Timeout, &err, func(ctx context.Context) error {
		ctx = countersign.WithCause(ctx, countersign.NewSubject(countersign.JobSubject, t.ID))
		op := countersign.Operation{Name: countersign.HandleJob, Kind: t.Trigger, ID: t.ID, Trace: t.Trace}
		return telemetry.Call(ctx, telemetry.Of(t.queue), op, func(ctx context.Context) error { return t.handlers[t.Trigger](ctx, t.Claimed) })
	})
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

// room says that there may be room for more.
func (r *run) room() {
	select {
	case r.freed <- struct{}{}:
	default:
	}
}

func (t *task) log() *slog.Logger {
	return t.o.Logger.With("subject", countersign.NewSubject(countersign.JobSubject, t.ID), "trigger", t.Trigger, "idempotency_id", t.IdempotencyID, "attempt", t.Attempt)
}

// settle stores the outcome of an attempt. It tries at least once, and then until the lease has ended.
func (t *task) settle(outcome error) {
	cancelled := t.isCancelled()
	if cancelled {
		t.log().Warn("worker: a running job was cancelled")
	} else if outcome != nil {
		t.log().Warn("worker: an attempt has failed", "error", fmt.Sprint(outcome)) // Error can panic
	}
	var backoff runner.Backoff
	for {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.run.ctx), max(t.o.Lease/4, shortestReport))
		err := t.report(ctx, outcome)
		cancel()
		switch {
		case err == nil, cancelled && errors.Is(err, countersign.ErrRefused):
			return
		case errors.Is(err, countersign.ErrRefused), errors.Is(err, countersign.ErrClosed), t.held.Err() != nil:
			t.log().Warn("worker: the outcome of an attempt does not count", "error", err)
			return
		}
		_ = backoff.Sleep(t.held)
	}
}

// report tells the queue what has become of an attempt.
func (t *task) report(ctx context.Context, outcome error) error {
	var err error
	early, isEarly := errors.AsType[*notYet](outcome)
	isHopeless := runner.IsNever(outcome)
	switch {
	case outcome == nil:
		_, err = t.queue.CompleteOccurrence(ctx, CompleteOccurrence{Scope: t.Scope, Lease: t.Lease})
	case isEarly:
		_, err = t.queue.ReleaseOccurrence(ctx, ReleaseOccurrence{Scope: t.Scope, Lease: t.Lease, Delay: early.delay})
	case errors.Is(outcome, errNotStarted), !isHopeless && t.stopped.Load(): // by no fault of its own
		_, err = t.queue.ReleaseOccurrence(ctx, ReleaseOccurrence{Scope: t.Scope, Lease: t.Lease})
	case t.returned.Load() && t.starvation.Explains(outcome):
		_, err = t.queue.ReleaseOccurrence(ctx, ReleaseOccurrence{Scope: t.Scope, Lease: t.Lease, Delay: FirstRetry})
	default:
		_, err = t.queue.FailOccurrence(ctx, FailOccurrence{Scope: t.Scope, Lease: t.Lease, Error: fmt.Sprint(outcome), Never: isHopeless})
	}
	return err
}

// stop waits for the handlers, and then ends their contexts.
func (r *run) stop() error {
	if r.wait(r.o.StopTimeout) {
		r.expire()
		return nil
	}
	r.mu.Lock()
	for t := range r.tasks {
		t.stop(errStopped)
	}
	r.mu.Unlock()
	if r.wait(lastMoment) {
		r.expire()
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	overrun := &OverrunError{}
	for t := range r.tasks {
		if !t.finished.Load() {
			overrun.Occurrences = append(overrun.Occurrences, t.Claimed)
		}
	}
	if len(overrun.Occurrences) == 0 {
		return nil
	}
	return overrun
}

// expire ends the leases of this run that it does not know of, so that others needn't wait for them.
func (r *run) expire() {
	operations, ok := r.queue.(Operations)
	if !ok || !r.unsure {
		return
	}
	ctx, cancel := context.WithTimeout(r.ctx, lastMoment)
	defer cancel()
	if _, err := operations.ExpireWorker(ctx, ExpireWorker{Scope: r.claim.Scope, Worker: r.claim.Worker}); err != nil {
		r.o.Logger.Warn("worker: leases of unknown claims end by themselves", "error", err)
	}
}

// wait reports whether all tasks are settled in time.
func (r *run) wait(most time.Duration) bool {
	timer := time.NewTimer(most)
	defer timer.Stop()
	for {
		r.mu.Lock()
		var next *task
		for t := range r.tasks {
			next = t
			break
		}
		r.mu.Unlock()
		if next == nil {
			return true
		}
		select {
		case <-next.done:
		case <-timer.C:
			return false
		}
	}
}
