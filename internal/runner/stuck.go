package runner

import (
	"context"
	"math"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/timer"
)

// ErrStuck says that a handler has not returned, although its context has ended some time ago. It still runs.
var ErrStuck = errtext.New("the handler did not return in time after its context had ended")

const (
	// Overtime is how long a handler can go on after its time limit, until it is given up.
	Overtime = 10 * time.Second

	// LongestCall is the greatest time limit for [Watchdog] and [CallAside].
	LongestCall = math.MaxInt64 - Overtime

	asideGrace = time.Second // how long CallAside waits after its context has ended
)

// Watchdog watches a handler that begins now. Call stop when the handler has returned.
//
// The handler has its time limit and [Overtime]. If ctx ends before that, it has grace from then on
// instead. After that time giveUp is called once, in a goroutine of its own. stop does not wait for it.
func Watchdog(ctx context.Context, limit, grace time.Duration, giveUp func()) (stop func()) {
	var isOver atomic.Bool // the end of ctx can restart a timer that has fired or was stopped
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

// CallAside is like [Call], but runs the handler in a goroutine of its own. If the handler doesn't return soon after its
// context has ended, the error is [ErrStuck].
func CallAside(ctx context.Context, limit time.Duration, handler func(ctx context.Context) error) error {
	ended := make(chan error, 2) // neither the handler nor the watchdog blocks if it comes second
	go func() {
		var err error
		defer func() { ended <- err }() // also after runtime.Goexit
		Call(ctx, limit, &err, handler)
	}()
	stop := Watchdog(ctx, limit, asideGrace, func() { ended <- ErrStuck })
	defer stop()
	return <-ended
}

// A HandOver calls handlers one after another. It is like [CallAside], but needs no goroutine for a handler that
// returns in time.
type HandOver struct {
	ctx       context.Context
	limit     time.Duration
	takeOver  func(err error)
	overdue   *timer.Timer
	unwatch   func() bool
	isRunning atomic.Bool // whoever clears it goes on with the caller's work
}

// NewHandOver returns one whose handlers get ctx and the time limit. Close it after the last one, also if that ends the
// goroutine.
func NewHandOver(ctx context.Context, limit time.Duration, takeOver func(err error)) *HandOver {
	h := &HandOver{ctx: ctx, limit: limit, takeOver: takeOver}
	h.overdue = timer.AfterFunc(limit+Overtime, func() { h.handOver(ErrStuck) })
	h.unwatch = context.AfterFunc(ctx, func() { h.overdue.Reset(asideGrace) })
	return h
}

// Call calls a handler. If that is stuck or ends its goroutine, Call never returns, and takeOver gets the error in
// another goroutine.
func (h *HandOver) Call(handler func(ctx context.Context) error) (err error) {
	h.isRunning.Store(true)
	if h.overdue.Reset(h.limit + Overtime); h.ctx.Err() != nil {
		h.overdue.Reset(asideGrace)
	}
	defer func() { h.handOver(err) }() // after runtime.Goexit
	Call(h.ctx, h.limit, &err, handler)
	if hasFired := !h.overdue.Stop(); hasFired { // it must not hit the next call
		h.handOver(ErrStuck)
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

// Close stops its timer.
func (h *HandOver) Close() {
	h.unwatch()
	h.overdue.Stop()
}
