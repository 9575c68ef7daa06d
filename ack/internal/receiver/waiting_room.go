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

// A waitingRoom has the deliveries of a silent source that wait out their delay: see silence.go.
//
// A delivery in the room frees its place, because the outage may concern only some messages, as with one dead shard.
// Once the room is full, further deliveries keep their places, so that receiving stops.
type waitingRoom struct {
	mu      sync.Mutex
	waiting map[string]*Held // by the ids of their messages
	bytes   int

	// isExtendUseless says that a message has come again while it waited here. Its source then accepts extensions without
	// making them, or its broker's timeout is unknown and short.
	isExtendUseless bool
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
	r.isExtendUseless = true
	return earlier.delayEnd // it has not changed since that delivery has entered
}

func (r *waitingRoom) trustsExtend() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.isExtendUseless
}
