package receiver

import (
	"cmp"
	"context"
	"time"

	"github.com/countersign/countersign/internal/runner"
)

// hold handles a delivery until the broker has an answer, or is left to its timeout.
func (l *loop) hold(ctx context.Context, h *Held) {
	if h.turn != nil {
		defer l.endTurn(h)
	}
	defer func() { h.stopExtending() }()
	defer l.room.leave(h)
	if h.isLast || (h.hasDeadline && !h.isHeldOnlyInOutage) {
		l.keepAlive(ctx, h)
	}
	if h.turn == nil || l.awaitTurn(ctx, h) {
		l.keepTrying(ctx, h)
	}
}

// keepTrying handles a delivery, and again for as long as it [Held.stays].
//
// During an outage the delivery keeps its place, so receiving stops when all places are taken. It frees the place if it waits for
// a reason of its own, or in the [waitingRoom].
func (l *loop) keepTrying(ctx context.Context, h *Held) {
	var backoff runner.Backoff
	reached := l.reached.Load()
	for {
		l.tryHeld(ctx, h)
		if !h.outage {
			l.reached.Add(1)
		}
		isStopping := l.receiving.Err() != nil
		switch {
		case h.finished:
			return
		case isStopping && h.MayNotComeAgain(0):
			l.giveUp(ctx, h)
			return
		case isStopping, !h.stays() && !h.restsHere():
			l.letGo(ctx, h)
			return
		}
		l.keepAlive(ctx, h)
		switch {
		case h.waitsOutDelay && l.room.enter(h):
			h.freePlace()
			_ = runner.Sleep(l.receiving, MaxOutageDelay)
		case h.outage:
			_ = backoff.Sleep(l.receiving)
			if l.reached.Load()-reached >= uint64(l.options.Concurrency) { //nolint:gosec // it is positive
				h.freePlace() // more have succeeded than were under way, so only this message fails
			}
		case !l.rest(ctx, h):
			return
		}
		h.renewDeadline()
	}
}

// rest waits between two tries, and reports whether to make the next one. If not, it ends the delivery.
func (l *loop) rest(ctx context.Context, h *Held) bool {
	stays := h.stays()
	resume := func() bool { return false }
	if h.turn != nil {
		resume = l.lines.Rest(h.turn)
	}
	err := l.pause(h)
	if wasOvertaken := resume(); wasOvertaken {
		return l.awaitTurn(ctx, h)
	}
	if (stays && err == nil) || h.MayNotComeAgain(0) { // a stop is no reason for another try, unless it is the last chance
		return true
	}
	l.letGo(ctx, h)
	return false
}

// tryHeld makes one try. If that fails, and the broker's retention leaves no time for another, it retires the message.
func (l *loop) tryHeld(ctx context.Context, h *Held) {
	h.outage = false
	h.isBlameless = false
	h.reason = ""
	h.extraHold = 0
	h.isExtraTry = h.waitsOutDelay
	h.waitsOutDelay = false
	h.delay = h.ackWait // a try without any answer is repeated when the broker would have repeated it
	h.tryBegan.Store(int64(time.Since(h.received)))
	l.try(func() { h.handler.Try(ctx) })
	h.tryBegan.Store(noTry)
	if !h.finished && h.reason == "" { // the broker's timeout would take it back
		h.askWhetherToStay(ctx)
	}
	if !h.finished && h.reason == "" && h.hasDeadline && !h.isLeftToTimeout() { // its timeout is the usual delay
		h.chooseToWaitOutDelay(ctx)
	}
	if h.finished || h.isBlameless || !h.isExpiring() {
		return
	}
	if err := h.handler.Retire(ctx, "it has failed until the end of the broker's retention"); err != nil {
		l.options.Logger.WarnContext(ctx, "ack: a refusal was not stored", "subject", h.handler.Subject(), "refusal", "exhausted", "error", err)
		h.NoteOutage()
	}
}

// pause waits for the delay of a Nack that has stayed in the process. It returns an error if receiving ends first.
func (l *loop) pause(h *Held) error {
	if h.turn != nil {
		l.lines.Park(h.turn)
	} else {
		h.freePlace()
	}
	delay := h.delay
	if left := time.Until(h.retiresAt); !h.retiresAt.IsZero() && left > 0 {
		delay = min(delay, left)
	}
	if !h.isBlameless {
		h.handler.CountTry()
	}
	if delay <= 0 {
		return l.receiving.Err()
	}
	return runner.Sleep(l.receiving, delay)
}

// letGo ends a delivery for which the broker has no answer yet, and that it will repeat. If the try had no answer either, that is
// left to the broker's timeout. A broker without deadlines would wait for ever, so it is asked to behave as if it had one.
// After an outage, the message doesn't wait for that timeout.
func (l *loop) letGo(ctx context.Context, h *Held) {
	delay := h.delay
	switch {
	case h.reason != "": // the try has asked for its delay
	case h.isLeftToTimeout():
		return
	case h.outage:
		delay = min(delay, MaxOutageDelay)
	case h.hasDeadline:
		return
	}
	delay = h.withRestOfDelay(delay)
	if (h.turn != nil && h.reason != "") || h.MayNotComeAgain(delay) { // a delay would let later messages overtake it, or would lose it
		delay = 0
	}
	if h.isBlameless && h.limit == unknownLimit { // it has no copy from a failure, and this may be its last delivery
		l.keepCopy(h)
	}
	l.giveBack(ctx, h, cmp.Or(h.reason, "it has no answer"), delay)
}

// giveBack releases a delivery. During a stop it waits until the source fetches no more: an open request would get the message
// again, which costs another delivery, and puts it behind the later messages of its key.
func (l *loop) giveBack(ctx context.Context, h *Held, reason string, delay time.Duration) {
	if l.receiving.Err() != nil {
		<-l.fetchingEnded
	}
	l.options.Tell(ctx, func(ctx context.Context) error { return h.release(ctx, reason, delay) })
}

// giveUp retires a message that may not come again when its consumer stops. The handler may have used up the time for
// stopping, so the database gets that time once more.
func (l *loop) giveUp(ctx context.Context, h *Held) {
	reason := "the consumer has stopped during the last delivery"
	switch {
	case h.mustStay:
		reason = "the consumer has stopped, and the broker's dead-letter policy could lose the message's key"
	case !h.isLast:
		reason = "the consumer has stopped shortly before the end of the broker's retention"
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), l.options.StopTimeout)
	defer cancel()
	err := runner.Retry{}.Do(ctx, func(ctx context.Context) error { return h.handler.Retire(ctx, reason) })
	if err == nil {
		return
	}
	l.options.Logger.ErrorContext(ctx, "ack: an unfinished message may not come again, and that could not be recorded",
		"delivery", h.handler.ID(), "error", err)
	switch {
	case h.isKeptByBroker: // a body without a record is better than neither
		l.options.Tell(ctx, func(ctx context.Context) error { return h.Reject(ctx, reason) })
	case !h.isLast: // another consumer may be in time
		l.options.Tell(ctx, func(ctx context.Context) error { return h.release(ctx, reason, 0) })
	}
}
