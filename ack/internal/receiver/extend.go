package receiver

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

// keepExtending calls extend at an interval, until that returns false or stop is called. It needs no goroutine before the first
// call. stop waits for a call that is under way: an extension that overtook a Nack would replace its delay.
func keepExtending(every time.Duration, extend func() bool) (stop func()) {
	stopped := make(chan struct{})
	ended := make(chan struct{})
	first := timer.AfterFunc(every, func() {
		defer close(ended)
		for {
			due, stopTimer := timer.Start(every) // the time that the broker takes counts
			if !extend() {
				stopTimer()
				return
			}
			select {
			case <-due:
			case <-stopped:
				stopTimer()
			}
			select { // also if a slow broker has made the next call due
			case <-stopped:
				return
			default:
			}
		}
	})
	return sync.OnceFunc(func() {
		if !first.Stop() {
			close(stopped)
			<-ended
		}
	})
}

// keepAlive begins to extend a delivery, unless that has begun. For one without a deadline, it finds out when the broker has taken it back.
func (l *loop) keepAlive(ctx context.Context, h *Held) {
	if h.lapsed != nil {
		return
	}
	h.lapsed = make(chan struct{})
	h.stopExtending = keepExtending(h.ackWait/3, func() bool {
		again := l.extend(ctx, h)
		if !again {
			close(h.lapsed)
		}
		return again
	})
}

// extend extends a delivery, and reports whether to do that again. Only a try can take too long: the loop decides how long a
// delivery waits between two.
func (l *loop) extend(ctx context.Context, h *Held) bool {
	began := time.Duration(h.tryBegan.Load())
	if !h.isLast && began != noTry && time.Since(h.received)-began >= h.holdFor {
		l.options.Logger.WarnContext(ctx, "ack: a delivery has had all its time, and is not extended any more", "delivery", h.handler.ID())
		return false
	}
	err := CallBroker(ctx, h.Extend)
	if err != nil {
		l.options.Logger.WarnContext(ctx, "ack: the broker did not extend a delivery", "error", l.options.Redact(err))
	}
	return !runner.IsFinal(err)
}
