package receiver

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/ack/internal/order"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

// The reasons of a Nack for which the message is not to blame.
const (
	ReasonOutage = "the ledger can't be reached"
	ReasonStop   = "the consumer has stopped"
)

// MaxOutageDelay is the longest delay with which a delivery goes back because the database could not be reached. So a
// consumer resumes that soon after an outage of any length.
const MaxOutageDelay = 10 * time.Second

const (
	shortestAckWait = 30 * time.Millisecond // keeps a near deadline from causing a busy loop
	guessedAckWait  = 3 * time.Second       // if the deadline has passed, perhaps only by another clock

	ackWaitWithoutDeadline = 30 * time.Second
)

// ackWaitOf returns how long the broker waits for the answer to a delivery that was just received.
func ackWaitOf(m Message) time.Duration {
	switch left := time.Until(m.Deadline); {
	case m.AckWait != 0:
		return m.AckWait
	case m.Deadline.IsZero():
		return ackWaitWithoutDeadline
	case left <= 0:
		return guessedAckWait
	default:
		return max(left, shortestAckWait)
	}
}

// A Held is a delivery that the loop extends. It keeps a Nack from the broker if that would lose the message, would
// use up one of its deliveries through no fault of its own, or would let a later message of its key overtake it. The loop then
// tries again itself.
type Held struct {
	answers
	handler Handler
	silence

	isLast         bool
	hasDeadline    bool
	isKeptByBroker bool
	needsCopy      bool // until [loop.keepCopy] has stored one

	limit     int // the DeliveryLimit of its source
	received  time.Time
	retiresAt time.Time     // zero unless the message expires
	margin    time.Duration // from retiresAt to the end of the broker's retention
	ackWait   time.Duration // how long the broker waits for an answer
	holdFor   time.Duration // see [Options].HoldFor

	freePlace func()      // can be called more than once
	turn      *order.Turn // nil without an order key

	stopExtending func()
	tryBegan      atomic.Int64  // the time.Duration from received to the start of the current try, or noTry
	lapsed        chan struct{} // closed when the delivery is not extended any more; nil until that begins

	// These are the results of the latest try.
	mustStay    bool          // see [Handler].MustStay
	finished    bool          // the broker was told
	isSettled   bool          // and the message won't come again
	outage      bool          // the database could not be reached
	isBlameless bool          // the try has ended for an outage, or for another reason that is not the message's
	reason      string        // of its Nack; empty if it has no answer
	delay       time.Duration // that it has asked for
	extraHold   time.Duration // see [Held.HoldLonger]
}

const noTry = -1

// initHeld returns the Held of a handler, for a delivery that was just received.
func initHeld(handler Handler, d answers, m Message, limit int, holdFor time.Duration, freePlace func()) *Held {
	h := handler.held()
	*h = Held{
		answers: d, handler: handler, isLast: m.IsLast, hasDeadline: !m.Deadline.IsZero(), isKeptByBroker: m.IsKeptByBroker, needsCopy: m.NeedsCopy,
		limit: limit, received: time.Now(), ackWait: ackWaitOf(m), holdFor: holdFor, freePlace: freePlace, stopExtending: func() {},
	}
	h.setExpiry(m)
	h.tryBegan.Store(noTry)
	return h
}

func (h *Held) held() *Held { return h } //nolint:unused // handlers of package ack embed it

// Limit returns how often the source delivers a message at most, 0 if there is no limit, or ack.UnknownLimit.
func (h *Held) Limit() int { return h.limit }

// IsAnswered reports whether the broker was told.
func (h *Held) IsAnswered() bool { return h.finished }

// Ack acknowledges the message.
func (h *Held) Ack(ctx context.Context) (bool, error) {
	h.finish()
	h.isSettled = true
	return h.answers.Ack(ctx)
}

// Reject rejects the message.
func (h *Held) Reject(ctx context.Context, reason string) error {
	h.finish()
	err := h.answers.Reject(ctx, reason)
	h.isSettled = err == nil || h.isLast
	return err
}

// Nack gives the message back, unless it stays in the process.
func (h *Held) Nack(ctx context.Context, reason string, delay time.Duration) error {
	h.reason = reason
	h.delay = delay
	if reason == ReasonOutage {
		h.NoteOutage()
	}
	h.askWhetherToStay(ctx)
	h.chooseToWaitOutDelay(ctx)
	if h.stays() || h.restsHere() {
		return nil
	}
	return h.release(ctx, reason, h.withRestOfDelay(delay))
}

func (h *Held) askWhetherToStay(ctx context.Context) {
	h.mustStay = !h.isLast && h.handler.MustStay(ctx, h.outage)
}

// ReleaseForGood gives back a last delivery, so that the broker makes it a dead letter. It must be listed as exhausted before.
func (h *Held) ReleaseForGood(ctx context.Context, reason string) error {
	h.isSettled = true
	return h.release(ctx, reason, 0)
}

// Excuse says that the message is not to blame for the end of this try.
func (h *Held) Excuse() { h.isBlameless = true }

// NoteOutage says that this try has ended because the database could not be reached.
func (h *Held) NoteOutage() {
	h.outage = true
	h.isBlameless = true
}

// HoldLonger adds to the time after which this try gives the delivery back, if its broker may have a limit. A consumer
// that shortens a delay passes the difference, so that the shorter delay doesn't use up the deliveries sooner.
func (h *Held) HoldLonger(extra time.Duration) { h.extraHold = extra }

// stays reports whether the latest try is repeated in this process.
func (h *Held) stays() bool {
	switch {
	case h.MayNotComeAgain(h.delay):
		return true
	case isClosed(h.lapsed):
		return false
	case h.isBlameless && h.limit == unknownLimit: // each delivery may be the last
		return true
	case h.turn != nil && h.limit != unknownLimit, h.waitsOutDelay, h.handler.IsNextUntried():
		return true
	}
	// The others go back in the end: for a consumer that can reach its database, or so that the broker can apply its limit. A source
	// without deadlines may have to wait for one answer before it gets the next delivery, so a gap in a line might never be filled.
	savesDelivery := h.isBlameless && h.limit > 0
	keepsOrder := h.turn != nil && !h.hasDeadline
	return (savesDelivery || keepsOrder) && time.Since(h.received)-h.extraHold < h.holdFor
}

// restsHere reports whether a delivery that goes back waits for its delay in this process. At the broker, the delay would outlast a
// stop, and the next consumer would begin with later messages of the key.
func (h *Held) restsHere() bool {
	return h.turn != nil && h.reason != "" && h.hasDeadline && !isClosed(h.lapsed)
}

// release gives the message back. A last delivery must be listed as exhausted before.
func (h *Held) release(ctx context.Context, reason string, delay time.Duration) error {
	h.finish()
	h.delay = delay
	return h.answers.Nack(ctx, reason, delay)
}

func (h *Held) finish() {
	h.stopExtending()
	h.room.leave(h) // before the broker is told, because the message can then come again
	h.finished = true
}

// renewDeadline is called before a try that begins some time after the delivery, which was extended meanwhile.
func (h *Held) renewDeadline() {
	if h.hasDeadline && time.Since(h.received) > h.ackWait/3 {
		h.handler.SetDeadline(time.Now().Add(h.ackWait))
	}
}

// A broker's retention ends a message as a limit of deliveries does. A failing message is retired a margin before that, which
// allows for clocks that differ, and lets the later messages of its key have their turn.
const (
	longestExpiryMargin = 15 * time.Minute
	// redeliveryMargin is the least time that must be left when a message is due again. With less, it stays in the process.
	redeliveryMargin = time.Minute
)

// setExpiry notes when a message is retired if it still fails.
func (h *Held) setExpiry(m Message) {
	if m.ExpiresAt.IsZero() {
		return
	}
	born := m.PublishedAt
	if born.IsZero() {
		born = h.received
	}
	h.margin = min(max(m.ExpiresAt.Sub(born), 0)/4, longestExpiryMargin)
	h.retiresAt = m.ExpiresAt.Add(-h.margin)
}

// isExpiring reports whether the broker will delete the message too soon for another try.
func (h *Held) isExpiring() bool {
	return !h.retiresAt.IsZero() && !time.Now().Before(h.retiresAt)
}

// MayNotComeAgain reports whether giving the message back with this delay could lose it.
func (h *Held) MayNotComeAgain(delay time.Duration) bool {
	if h.isLast || h.mustStay {
		return true
	}
	if h.retiresAt.IsZero() {
		return false
	}
	expiresAt := h.retiresAt.Add(h.margin)
	return delay >= time.Until(h.retiresAt) || delay >= time.Until(expiresAt)-redeliveryMargin
}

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
