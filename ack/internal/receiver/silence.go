package receiver

import (
	"context"
	"time"
)

// A silent source doesn't say whether its broker limits deliveries. It may be a user's own, or a wrapper. If its
// deliveries went back with the short delay of an outage, a failover could use them all up. If they went back with the
// usual delay, which grows to minutes, the consumer would resume late. So they spend most of that delay here:
//
//  1. The first try that meets the outage sets the time at which the usual delay ends.
//  2. Until shortly before that time, the delivery stays in the [waitingRoom]. It is extended and tried again, so it is
//     handled soon after the database is back.
//  3. The delivery then goes back with the rest of the delay. It does so earlier if the consumer stops, or if the
//     broker doesn't extend it.
//
// So the broker counts the next delivery no sooner than with the usual delay. If it does, the source only pretends to
// extend. That delivery then makes up for the time that it came early, and no further one waits here during this
// outage. The distrust then ends after [distrustMargin], because a sender's duplicate looks like an early delivery.

// silence is the part of a [Held] that concerns a silent source.
type silence struct {
	room *waitingRoom // nil unless the source is silent
	size int          // of the payload
	// isHeldOnlyInOutage says that the loop otherwise leaves the delivery to its gate, which extends it by its own rules.
	isHeldOnlyInOutage bool

	dueAt         time.Time // zero unless the delivery has come before the usual delay of the one before had ended
	delayEnd      time.Time // of the usual delay; zero until a try has met an outage
	waitsOutDelay bool      // the latest try has met an outage, and is repeated here before delayEnd
	isExtraTry    bool      // the current try happens within the usual delay
	isInRoom      bool
}

// IsSourceSilent reports whether the broker may limit deliveries although [Held.Limit] is 0.
func (h *Held) IsSourceSilent() bool { return h.room != nil }

// IsExtraTry reports whether the current try happens within the usual delay of a silent source's delivery.
func (h *Held) IsExtraTry() bool { return h.isExtraTry }

// hasMetOutage reports whether the delay of the latest try is that of an outage.
func (h *Held) hasMetOutage() bool { return h.outage || h.extraHold > 0 }

// isLeftToTimeout reports whether a delivery whose latest try had no answer must get none from the loop either. Nobody
// has extended it for sure, so the broker may have given it to another consumer.
func (h *Held) isLeftToTimeout() bool {
	isOverdue := h.lapsed == nil && time.Since(h.received) >= h.ackWait
	return h.isHeldOnlyInOutage && (!h.hasDeadline || isOverdue)
}

// chooseToWaitOutDelay decides whether a delivery that would go back after its latest try stays for the usual delay.
func (h *Held) chooseToWaitOutDelay(ctx context.Context) {
	if !h.IsSourceSilent() || !h.hasMetOutage() || h.stays() {
		return
	}
	if h.delayEnd.IsZero() {
		h.delayEnd = time.Now().Add(max(time.Until(h.dueAt), 0) + h.delay + h.extraHold)
	}
	h.room.prolongDistrust(h.delayEnd)
	if time.Until(h.delayEnd) <= MaxOutageDelay || isClosed(h.lapsed) || !h.room.trustsExtend() {
		return
	}
	// The loop only logs an extension that fails. Here that would cost a delivery, so each try must get one.
	h.waitsOutDelay = CallBroker(ctx, h.Extend) == nil
}

// withRestOfDelay returns the delay with which a delivery goes back, raised to what is left of the usual one.
func (h *Held) withRestOfDelay(delay time.Duration) time.Duration {
	if h.delayEnd.IsZero() || !h.hasMetOutage() {
		return delay
	}
	rest := time.Until(h.delayEnd)
	if h.MayNotComeAgain(rest) { // the broker's retention ends first
		return delay
	}
	return max(delay, rest)
}
