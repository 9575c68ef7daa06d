package ack

import (
	"context"
	"time"

	"github.com/countersign/countersign/ack/internal/order"
	"github.com/countersign/countersign/internal/timer"
)

// needsTurn reports whether the consumer keeps the order of the message.
func (m Message) needsTurn() bool { return m.OrderKey != "" && !m.OrderedBySource }

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// join returns the turn of a delivery that was just received.
func (r *receiver) join(h *heldDelivery) *order.Turn {
	m := h.message
	return r.lines.Join(order.Delivery{
		OrderKey: m.OrderKey, Key: m.Key, PublishedAt: m.PublishedAt, Size: len(m.Payload), FreePlace: h.freePlace,
		IsScarce: h.isScarce(), IsLimitUnknown: h.limit == UnknownLimit,
		// Brokers with deadlines set the time themselves. Elsewhere it can come from the clocks of several senders.
		CanGoAhead: !m.PublishedAt.IsZero() && (m.ReceiveCount > 1 || !m.Deadline.IsZero()),
	})
}

// awaitTurn waits until a delivery is the first of its line, and reports whether to handle it. If not, it ends the delivery.
func (r *receiver) awaitTurn(ctx context.Context, h *heldDelivery) bool {
	if !isClosed(h.turn.First()) && !r.awaitFirst(ctx, h) {
		r.keepCopy(h)
		r.giveBack(ctx, h, "it has waited too long for its turn", 0)
		return false
	}
	delay, isClosed := r.lines.ClosedFor(h.turn)
	switch {
	case !isClosed && (r.canBegin(h) || h.mayNotComeAgain(0)):
		h.renewDeadline()
		return true
	case h.mayNotComeAgain(delay):
		r.giveUp(ctx, h)
	default:
		r.keepCopy(h)
		r.giveBack(ctx, h, reasonStop, delay)
	}
	return false
}

// awaitFirst waits until a delivery is the first of its line. It returns false if the broker takes it back before, and will repeat it.
func (r *receiver) awaitFirst(ctx context.Context, h *heldDelivery) bool {
	r.lines.Park(h.turn)
	r.keepAlive(ctx, h)
	longWait, stop := timer.Start(copyAfter)
	defer stop()
	lapsed := h.lapsed
	tooLate := r.receiving.Done() // copies are stored side by side from then on, so that a long line goes back quickly
	if h.limit != 0 {
		tooLate = r.draining.Done()
	}
	for {
		select {
		case <-h.turn.First():
			return true
		case <-longWait:
			r.keepCopy(h)
		case <-tooLate:
			tooLate = nil
			r.keepCopy(h)
		case <-lapsed:
			if !h.mayNotComeAgain(0) {
				return false
			}
			lapsed = nil
		}
	}
}

// leastPatience is how long a line waits at least for a message that is overdue.
const leastPatience = 10 * time.Second

// endTurn lets the line of a delivery go on, after its message has left the broker or has had the time to come again.
func (r *receiver) endTurn(h *heldDelivery) {
	h.freePlace()
	r.lines.Unpark(h.turn)
	defer r.lines.Leave(h.turn)
	if h.isSettled {
		return
	}
	due := time.Now().Add(h.delay)
	if r.receiving.Err() == nil {
		r.lines.LeaveGap(h.turn)
		if r.awaitRedelivery(h) {
			return
		}
	}
	r.lines.Close(h.turn, time.Until(due))
}

// awaitRedelivery waits until the gap of a delivery is filled, or until that is overdue. It returns false if receiving ends first.
func (r *receiver) awaitRedelivery(h *heldDelivery) bool {
	// Each step reports whether it has passed without an end of the wait.
	await := func(c <-chan struct{}) bool {
		select {
		case <-c:
			return true
		case <-h.turn.Filled():
		case <-r.receiving.Done():
		}
		return false
	}
	sleep := func(d time.Duration) bool {
		over, stop := timer.Start(d)
		defer stop()
		return await(over)
	}
	// Nothing is received while all handlers are busy, so that time does not count.
	awaitHandler := func() bool {
		select {
		case r.running <- struct{}{}:
			<-r.running
			return true
		case <-h.turn.Filled():
		case <-r.receiving.Done():
		}
		return false
	}
	isOverdue := sleep(h.delay) && await(h.turn.First()) && awaitHandler() && sleep(max(h.ackWait, leastPatience))
	return isOverdue || h.turn.IsFilled()
}
