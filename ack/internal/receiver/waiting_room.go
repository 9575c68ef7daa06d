package receiver

import (
	"sync"
	"time"
)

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
