package ack

import (
	"context"
	"sync"

	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/internal/runner"
)

// A LimitedSource is a [Source] whose broker can stop delivering a message that nobody has acknowledged.
// It sets [Message].LastDelivery if it can tell.
//
// A broker also counts the deliveries that fail because the database is away. So a [Gate] and [Once] hold those: they extend
// them and try again. If the limit is known, they give a delivery back after [Options].MaxExtension. They receive no more messages
// while all places are taken by such deliveries. When they stop, they handle what the source has fetched instead of giving it back.
//
// Giving a last delivery back would lose the message. So they hold it without a limit, and
// handle it again after the usual delay, with a higher ReceiveCount. If they stop first, they list it as
// [Exhausted]. Nothing helps if the process dies meanwhile, so they log a warning when they start.
type LimitedSource interface {
	Source

	// DeliveryLimit returns how often a message is delivered at most, 0 if there is no limit, or [UnknownLimit]. It is
	// called for each delivery, so it must not ask the broker.
	DeliveryLimit() int
}

// UnknownLimit is the DeliveryLimit of a [LimitedSource] that can't find out whether its broker has a limit.
const UnknownLimit = -1

func deliveryLimit(s Source) int {
	if limited, ok := s.(LimitedSource); ok {
		return limited.DeliveryLimit()
	}
	return 0
}

// isScarce reports whether an ordered message has too few deliveries left to lose one to a stop. A first delivery is not, unless it is
// also the last: other keys can be reached only by receiving past a busy one.
func (h *heldDelivery) isScarce() bool {
	count := h.message.ReceiveCount
	if h.limit == UnknownLimit && !h.message.Deadline.IsZero() {
		return count > 1
	}
	return h.isLast || (h.limit > 0 && count > 1 && count >= h.limit-1)
}

// A window bounds the [Capacity] under a known limit of deliveries. Nobody knows what a request will bring, and a stop may have left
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
func (r *receiver) awaitWindow(ctx context.Context) bool {
	for !r.window.hasPromised() && r.lines.HoldsBack() {
		select {
		case <-r.lines.Changed():
		case <-ctx.Done():
			return false
		}
	}
	return true
}

func (r *receiver) warnOfLimit(ctx context.Context, s Source) {
	if limit := deliveryLimit(s); limit > 0 {
		r.options.Logger.WarnContext(ctx,
			"ack: the broker limits deliveries (MaxDeliver on JetStream), so a crash during the last one leaves its message unhandled",
			"limit", limit)
	}
}

// giveUp retires a message that may not come again when its consumer stops. The handler may have used up the time for
// stopping, so the database gets that time once more.
func (r *receiver) giveUp(ctx context.Context, h *heldDelivery) {
	reason := "the consumer has stopped during the last delivery"
	if !h.isLast {
		reason = "the consumer has stopped shortly before the end of the broker's retention"
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), r.options.StopTimeout)
	defer cancel()
	err := runner.Retry{}.Do(ctx, func(ctx context.Context) error { return r.retire(ctx, h, Exhausted, reason) })
	if err == nil {
		return
	}
	r.options.Logger.ErrorContext(ctx, "ack: an unfinished message may not come again, and that could not be recorded",
		"delivery", keys.Identity(h.message.ID), "error", err)
	switch {
	case h.message.Keeper == KeptByBroker: // a body without a record is better than neither
		r.tell(ctx, func(ctx context.Context) error { return h.Reject(ctx, reason) })
	case !h.isLast: // another consumer may be in time
		r.tell(ctx, func(ctx context.Context) error { return h.release(ctx, reason, 0) })
	}
}
