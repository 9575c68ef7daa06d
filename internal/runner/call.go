package runner

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/errorgroup"
	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/internal/timer"
)

// A worker, or any other loop that calls users' handlers, must survive whatever a handler does. [Call] turns a panic, a
// timeout and [runtime.Goexit] into errors. A [Watchdog] abandons a handler that never returns, and [CallAside] and
// [HandOver] combine the two. A [Starvation] finds out whether a busy store, and not the handler, is to blame for a
// failure.

// Call calls a handler with a time limit, and sets *err to its error. A panic is an error, too.
// If the handler ends its goroutine with [runtime.Goexit], as testing.T.FailNow does, Call
// doesn't return, but *err is set when the deferred functions of its callers run.
func Call(ctx context.Context, limit time.Duration, err *error, handler func(ctx context.Context) error) {
	if !handlertx.CallerOf(ctx).HasRunner() { // lets the store abort the handler's transaction if the handler hangs
		ctx = handlertx.WithCaller(ctx, func(c *handlertx.Caller) { c.IsAttempt = true })
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	*err = errGoexit
	defer func() {
		if p := recover(); p != nil {
			*err = &PanicError{"panic: " + errorgroup.DescribePanic(p, debug.Stack())}
		}
	}()
	*err = handler(ctx)
	// Call the Unwrap and Is methods of the handler's error once here, where a panic in them is recovered. Otherwise
	// such a panic would crash the code that inspects the error later.
	_ = IsNever(*err) || errors.Is(*err, ErrStuck)
	if *err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		*err = stoppedAfter(limit, *err)
	}
}

var errGoexit error = goexit{}

type goexit struct{}

func (goexit) Error() string { return "the handler ended its goroutine" }

// A PanicError is the error of a handler that has panicked.
type PanicError struct{ text string }

func (e *PanicError) Error() string { return e.text }

// Redacted describes the panic without user data, for [errtext.Describe]. It names the function that has panicked, and
// leaves out the panic's value and the stack, which can quote data.
func (e *PanicError) Redacted() string {
	if function := errorgroup.PanickingFunction(e.text); function != "" {
		return "the handler has panicked in " + function
	}
	return "the handler has panicked"
}

func stoppedAfter(limit time.Duration, err error) error {
	if limit < time.Millisecond {
		return fmt.Errorf("the handler was stopped after %v: %w; give its timeout a unit, as in %d * time.Second", limit, err, int64(limit))
	}
	return fmt.Errorf("the handler was stopped after %v: %w", limit, err)
}

// ErrStuck says that a handler is still running long after its context has ended.
var ErrStuck = errtext.New("the handler did not return in time after its context had ended")

// stuckError returns the [ErrStuck] of a handler that was called with ctx and a time limit. It names that limit, unless
// the end of ctx has stopped the handler.
func stuckError(ctx context.Context, limit time.Duration) error {
	if ctx.Err() != nil {
		return ErrStuck
	}
	return fmt.Errorf("%w: %s", ErrStuck, TimeoutAdvice(limit))
}

// TimeoutAdvice says what to do about a handler that was abandoned after the time limit of its option Timeout.
func TimeoutAdvice(limit time.Duration) string {
	return fmt.Sprintf("raise its Timeout of %v, or pass its context to everything that can block", limit)
}

const (
	// Overtime is how long a handler can run past its timeout before it is abandoned, and its transaction is aborted.
	Overtime = 10 * time.Second

	// LongestCall is the greatest handler timeout that [Watchdog] and [CallAside] can take: adding [Overtime] to a
	// greater one would overflow.
	LongestCall = math.MaxInt64 - Overtime

	asideGrace = time.Second // how long CallAside waits for a handler after the caller's context has ended
)

// Watchdog calls giveUp if a handler runs for too long. Call Watchdog just before the handler starts, and call stop
// when the handler has returned.
//
// The time allowed is limit plus [Overtime]. If ctx ends earlier, the deadline becomes grace after the end of ctx.
// giveUp is called at most once, in its own goroutine, and stop does not wait for it.
func Watchdog(ctx context.Context, limit, grace time.Duration, giveUp func()) (stop func()) {
	// isOver is set once giveUp or stop was called, so that giveUp is not called after that. Stopping the timer is not
	// enough, because the end of ctx can restart it.
	var isOver atomic.Bool
	overdue := timer.AfterFunc(limit+Overtime, func() {
		wasOver := isOver.Swap(true)
		if !wasOver {
			giveUp()
		}
	})
	unwatch := context.AfterFunc(ctx, func() { overdue.Reset(grace) })
	return func() {
		isOver.Store(true)
		unwatch()
		overdue.Stop()
	}
}

// CallAside is like [Call], but runs the handler in a goroutine of its own. If the handler doesn't return soon after
// its context has ended, the error is [ErrStuck].
func CallAside(ctx context.Context, limit time.Duration, handler func(ctx context.Context) error) error {
	// The channel has room for both senders, the handler's goroutine and the watchdog, so the later one never blocks.
	ended := make(chan error, 2)
	go func() {
		var err error
		defer func() { ended <- err }() // sends the result even if the handler calls runtime.Goexit
		Call(ctx, limit, &err, handler)
	}()
	stop := Watchdog(ctx, limit, asideGrace, func() { ended <- stuckError(ctx, limit) })
	defer stop()
	return <-ended
}

// A HandOver calls handlers one after another in the caller's goroutine, each with a timeout. If a handler is stuck, a
// new goroutine takes over the caller's remaining work. So unlike [CallAside], it needs no extra goroutine for a
// handler that returns in time.
type HandOver struct {
	ctx      context.Context
	limit    time.Duration
	takeOver func(err error)
	overdue  *timer.Timer
	unwatch  func() bool
	// isRunning is set while a handler runs. The handler's return and the timeout race to clear it, so that only one
	// goroutine continues the caller's work. If the timeout wins, that is a new goroutine, which calls takeOver.
	isRunning atomic.Bool
}

// NewHandOver returns a HandOver that calls each handler with ctx and the timeout limit. If a handler is stuck,
// takeOver is called in a new goroutine to continue the caller's work. Close the HandOver after the last handler, even
// if that handler ends its goroutine.
func NewHandOver(ctx context.Context, limit time.Duration, takeOver func(err error)) *HandOver {
	h := &HandOver{ctx: ctx, limit: limit, takeOver: takeOver}
	h.overdue = timer.AfterFunc(limit+Overtime, func() { h.handOver(stuckError(ctx, limit)) })
	h.unwatch = context.AfterFunc(ctx, func() { h.overdue.Reset(asideGrace) })
	return h
}

// Call calls a handler in the current goroutine, and returns its error. If the handler is stuck or ends its goroutine,
// Call never returns, and the takeOver function of [NewHandOver] gets the error in another goroutine.
func (h *HandOver) Call(handler func(ctx context.Context) error) (err error) {
	h.isRunning.Store(true)
	if h.overdue.Reset(h.limit + Overtime); h.ctx.Err() != nil {
		h.overdue.Reset(asideGrace)
	}
	defer func() { h.handOver(err) }() // if the handler calls runtime.Goexit, continue in a new goroutine
	Call(h.ctx, h.limit, &err, handler)
	// Stop the timer that detects a stuck handler. If it has already fired, treat this handler as stuck, although it
	// has just returned. Otherwise the timer's callback could run late, and abandon the next handler by mistake.
	if hasFired := !h.overdue.Stop(); hasFired {
		h.handOver(stuckError(h.ctx, h.limit))
	}
	if !h.isRunning.Swap(false) {
		runtime.Goexit()
	}
	return err
}

func (h *HandOver) handOver(err error) {
	if h.isRunning.Swap(false) {
		go h.takeOver(err)
	}
}

// Close stops the timer that watches for stuck handlers.
func (h *HandOver) Close() {
	h.unwatch()
	h.overdue.Stop()
}

// ForHandler returns a context that tells the store that a transaction begun with it handles a single message or job. A
// sharded store can then skip its snapshot of all shards: see [handlertx.Caller].IsHandler.
func ForHandler(ctx context.Context) context.Context {
	return handlertx.WithCaller(ctx, func(c *handlertx.Caller) { c.IsHandler = true })
}

// IsForHandler reports whether [ForHandler] has marked ctx as the context of a transaction that handles a single
// message or job.
func IsForHandler(ctx context.Context) bool { return handlertx.CallerOf(ctx).IsHandler }

// InLeasedTx calls inTx to run body in a transaction, and allows the database server to abort that transaction at the
// deadline of ctx. Use it for work under a lease, which another process may take over after the deadline.
//
// If body begins a transaction on another store, that server gets no such permission ([handlertx.Caller].IsLeased),
// because the lease does not cover that transaction.
func InLeasedTx[T any](
	ctx context.Context,
	inTx func(ctx context.Context, body func(ctx context.Context, tx T) error) error,
	body func(ctx context.Context, tx T) error,
) error {
	leased := handlertx.WithCaller(ctx, func(c *handlertx.Caller) { c.IsLeased = true })
	return inTx(leased, func(ctx context.Context, tx T) error {
		return body(handlertx.WithCaller(ctx, func(c *handlertx.Caller) { c.IsLeased = false }), tx)
	})
}

// ErrBusy matches store.BusyError in [errors.Is]. It lets workers and other consumers, whose packages can't import
// package store, recognise that the store is busy.
var ErrBusy = errtext.New("the store is busy")

// Starvation finds out whether a handler has failed only because it timed out waiting for a connection or a lock that
// others were using. The zero value is ready to use, for one call of a handler.
type Starvation struct{ waits handlertx.Waits }

// Watch returns a context for the handler, through which the store tells s when the handler's requests time out waiting
// for a connection or the write lock.
func (s *Starvation) Watch(ctx context.Context) context.Context {
	return handlertx.WithCaller(ctx, func(c *handlertx.Caller) { c.Waits = &s.waits })
}

// Explains reports whether the handler has failed with err because other requests kept the store busy. Such a failure
// should not count as one of the job's attempts.
func (s *Starvation) Explains(err error) bool {
	return !s.IsOwnFault() && !IsNever(err) && isStarved(&s.waits, err)
}

func isStarved(waits *handlertx.Waits, err error) bool {
	return err != nil && (waits.InVain.Load() || errors.Is(err, ErrBusy))
}

// IsOwnFault reports whether the handler has deadlocked with itself: it has waited for a lock that its own transaction
// held. That would happen in each attempt.
func (s *Starvation) IsOwnFault() bool { return s.waits.ForItself.Load() }

// InBackground returns a context that marks its transactions as background work, like those of job handlers. Background
// transactions wait for the database in a separate queue, so that they can't fill the queue of the application's other
// requests. The caller must limit how many it runs at once. A context from [Starvation.Watch] already has this mark.
func InBackground(ctx context.Context) context.Context {
	if handlertx.CallerOf(ctx).Waits != nil {
		return ctx
	}
	return new(Starvation).Watch(ctx)
}

// NoteStarved records in ctx that a handler's request has timed out waiting for a connection or the write lock, so that
// [Starvation] can blame the busy store for the handler's failure. The request's error is not enough: the handler's
// timeout can end the wait, and the handler can replace the error.
func NoteStarved(ctx context.Context) {
	if waits := handlertx.CallerOf(ctx).Waits; waits != nil {
		waits.InVain.Store(true)
	}
}

// NoteBlocking records that the handler to which ctx belongs holds the database's write lock while another request is
// waiting for that lock.
func NoteBlocking(ctx context.Context) {
	if waits := handlertx.CallerOf(ctx).Waits; waits != nil {
		waits.ByOthers.Store(true)
	}
}

// A Holder tracks which handler holds the only write lock of a database, to detect a handler that waits for its own
// lock. The zero value is ready to use.
type Holder struct{ current atomic.Pointer[holding] }

type holding struct {
	handler  *handlertx.Waits
	hasAsked atomic.Bool // the handler has requested the write lock again while it holds that lock
}

// Run calls body inside a transaction that holds the database's write lock, and detects whether the handler deadlocks
// with itself. That is the case if body requests the same lock again, and then fails because the store is busy.
// [Starvation.IsOwnFault] then returns true.
func (h *Holder) Run(ctx context.Context, body func() error) error {
	waits := handlertx.CallerOf(ctx).Waits
	if waits == nil {
		return body()
	}
	held := &holding{handler: waits}
	h.current.Store(held)
	defer h.current.CompareAndSwap(held, nil) // after an abort, another handler may hold the lock by now
	err := body()
	if held.hasAsked.Load() && isStarved(waits, err) {
		waits.ForItself.Store(true)
	}
	return err
}

// NoteAsking must be called before a request waits for the database's write lock. If the handler that makes the request
// already holds that lock, NoteAsking records this, so that [Holder.Run] can detect the self-deadlock.
func (h *Holder) NoteAsking(ctx context.Context) {
	held := h.current.Load()
	if held != nil && handlertx.CallerOf(ctx).Waits == held.handler {
		held.hasAsked.Store(true)
	}
}
