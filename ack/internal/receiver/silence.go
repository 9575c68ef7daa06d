package receiver

import (
	"context"
	"sync"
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

// The room has space for about a thousand small messages, or for fewer large ones.
const (
	waitingRoomBytes = 64 << 20
	minWaitingBytes  = 64 << 10
)

// distrustMargin is how long the distrust of Extend outlasts the last delay of an outage. The margin bridges a delivery
// that comes late, or that goes to another consumer, so that the distrust does not end in the middle of the outage.
const distrustMargin = 15 * time.Minute

// A waitingRoom has the deliveries of a silent source that wait out their delay: see silence.go.
//
// A delivery in the room frees its place, because the outage may concern only some messages, as with one dead shard.
// Once the room is full, further deliveries keep their places, so that receiving stops.
type waitingRoom struct {
	mu      sync.Mutex
	waiting map[string]*Held // by the ids of their messages
	bytes   int

	// distrustEnd is set when a message comes again while it waits here, and no delivery waits here until that time.
	// The source may accept extensions without making them, or its broker's timeout may be unknown and short.
	distrustEnd time.Time
}

// enter reports whether a delivery is in the room, or has found space there.
func (r *waitingRoom) enter(h *Held) bool {
	if h.isInRoom {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.bytes >= waitingRoomBytes {
		return false
	}
	if r.waiting == nil {
		r.waiting = map[string]*Held{}
	}
	r.waiting[h.handler.ID()] = h
	r.bytes += max(h.size, minWaitingBytes)
	h.isInRoom = true
	return true
}

// leave does nothing for a delivery that is not in the room, and r can then be nil.
func (r *waitingRoom) leave(h *Held) {
	if !h.isInRoom {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if id := h.handler.ID(); r.waiting[id] == h {
		delete(r.waiting, id)
	}
	r.bytes -= max(h.size, minWaitingBytes)
	h.isInRoom = false
}

// noteArrival returns when a new delivery was due if its message still waits in the room, and otherwise zero.
func (r *waitingRoom) noteArrival(h *Held) (dueAt time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	earlier := r.waiting[h.handler.ID()]
	if earlier == nil {
		return time.Time{}
	}
	dueAt = earlier.delayEnd // it has not changed since that delivery has entered
	r.distrustPast(dueAt)
	return dueAt
}

// prolongDistrust notes that the outage goes on: a delivery has met it, and is due again at delayEnd. A distrust that
// has ended does not begin again.
func (r *waitingRoom) prolongDistrust(delayEnd time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Now().Before(r.distrustEnd) {
		r.distrustPast(delayEnd)
	}
}

// distrustPast lets the distrust last until at least [distrustMargin] after delayEnd. The caller holds the lock.
func (r *waitingRoom) distrustPast(delayEnd time.Time) {
	if end := delayEnd.Add(distrustMargin); end.After(r.distrustEnd) {
		r.distrustEnd = end
	}
}

func (r *waitingRoom) trustsExtend() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !time.Now().Before(r.distrustEnd)
}
