package receiver

import (
	"context"
	"sync"
)

// isScarce reports whether an ordered message has too few deliveries left to lose one to a stop. A first delivery is not, unless it is
// also the last: other keys can be reached only by receiving past a busy one.
func (h *Held) isScarce(count int) bool {
	if h.limit == unknownLimit && h.hasDeadline {
		return count > 1
	}
	return h.isLast || (h.limit > 0 && count > 1 && count >= h.limit-1)
}

// A window bounds the ack.Capacity under a known limit of deliveries. Nobody knows what a request will bring, and a stop may have left
// many scarce messages of one key. So the window begins at 1, grows with each delivery, and begins again when the lines hold back.
type window struct {
	mu        sync.Mutex
	grown     int
	holdsBack bool // after the latest delivery
	promised  int  // deliveries that the source may have fetched; nobody extends those until they are received
}

// offer returns the capacity to tell a source.
func (w *window) offer(capacity, limit int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	if limit > 1 || w.holdsBack { // with a limit of 1, no stop leaves a message behind
		capacity = min(capacity, w.grown+1)
	}
	w.promised = max(w.promised, capacity)
	return capacity
}

func (w *window) noteDelivery(holdsBack bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.promised = max(w.promised-1, 0)
	w.holdsBack = holdsBack
	if holdsBack {
		w.grown = 0
	} else {
		w.grown = min(w.grown+1, widestWindow)
	}
}

const widestWindow = 1 << 20

func (w *window) hasPromised() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.promised > 0
}

// awaitWindow waits while the lines hold back. It returns false if ctx ends first.
func (l *loop) awaitWindow(ctx context.Context) bool {
	for !l.window.hasPromised() && l.lines.HoldsBack() {
		select {
		case <-l.lines.Changed():
		case <-ctx.Done():
			return false
		}
	}
	return true
}
