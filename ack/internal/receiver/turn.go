package receiver

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign/ack/internal/order"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/timer"
)

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// join returns the turn of a delivery that was just received.
func (l *loop) join(h *Held, m Message) *order.Turn {
	return l.lines.Join(order.Delivery{
		OrderKey: m.OrderKey, Key: m.Key, PublishedAt: m.PublishedAt, Size: m.Size, FreePlace: h.freePlace,
		IsScarce: h.isScarce(m.ReceiveCount), IsLimitUnknown: h.limit == unknownLimit,
		// Brokers with deadlines set the time themselves. Elsewhere it can come from the clocks of several senders.
		CanGoAhead: !m.PublishedAt.IsZero() && (m.ReceiveCount > 1 || !m.Deadline.IsZero()),
	})
}

// awaitTurn waits until a delivery is the first of its line, and reports whether to handle it. If not, it ends the delivery.
func (l *loop) awaitTurn(ctx context.Context, h *Held) bool {
	if !isClosed(h.turn.First()) && !l.awaitFirst(ctx, h) {
		l.keepCopy(h)
		l.giveBack(ctx, h, "it has waited too long for its turn", 0)
		return false
	}
	delay, isClosed := l.lines.ClosedFor(h.turn)
	switch {
	case !isClosed && (l.canBegin(h) || h.MayNotComeAgain(0)):
		h.renewDeadline()
		return true
	case h.MayNotComeAgain(delay):
		l.giveUp(ctx, h)
	default:
		l.keepCopy(h)
		l.giveBack(ctx, h, ReasonStop, delay)
	}
	return false
}

// awaitFirst waits until a delivery is the first of its line. It returns false if the broker takes it back before, and will repeat it.
func (l *loop) awaitFirst(ctx context.Context, h *Held) bool {
	l.lines.Park(h.turn)
	l.keepAlive(ctx, h)
	longWait, stop := timer.Start(copyAfter)
	defer stop()
	lapsed := h.lapsed
	tooLate := l.receiving.Done() // copies are stored side by side from then on, so that a long line goes back quickly
	if h.limit != 0 {
		tooLate = l.draining.Done()
	}
	for {
		select {
		case <-h.turn.First():
			return true
		case <-longWait:
			l.keepCopy(h)
		case <-tooLate:
			tooLate = nil
			l.keepCopy(h)
		case <-lapsed:
			if !h.MayNotComeAgain(0) {
				return false
			}
			lapsed = nil
		}
	}
}

// leastPatience is how long a line waits at least for a message that is overdue.
const leastPatience = 10 * time.Second

// patience returns how long a line waits for the message of a delivery after that is due again.
func (h *Held) patience() time.Duration { return max(h.ackWait, leastPatience) }

// endTurn lets the line of a delivery go on, after its message has left the broker or has had the time to come again.
func (l *loop) endTurn(h *Held) {
	h.freePlace()
	l.lines.Unpark(h.turn)
	defer l.lines.Leave(h.turn)
	if h.isSettled {
		return
	}
	due := time.Now().Add(h.delay)
	if l.receiving.Err() == nil {
		l.lines.LeaveGap(h.turn, due.Add(h.patience()))
		if l.awaitRedelivery(h) {
			return
		}
	}
	l.lines.Close(h.turn, time.Until(due))
}

// awaitRedelivery waits until the gap of a delivery is filled, or until that is overdue. It returns false if receiving ends first.
func (l *loop) awaitRedelivery(h *Held) bool {
	// Each step reports whether it has passed without an end of the wait.
	await := func(c <-chan struct{}) bool {
		select {
		case <-c:
			return true
		case <-h.turn.Filled():
		case <-l.receiving.Done():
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
		case l.running <- struct{}{}:
			<-l.running
			return true
		case <-h.turn.Filled():
		case <-l.receiving.Done():
		}
		return false
	}
	isOverdue := sleep(h.delay) && await(h.turn.First()) && awaitHandler() && sleep(h.patience())
	if isOverdue {
		l.lines.EndOverdueGaps(h.turn, time.Now())
	}
	return h.turn.IsFilled()
}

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

// A broker can delete a message while it waits for its turn, or after a stop has given it back. Such a message has never failed, so it
// gets its provisional letter while it waits.

const (
	copyAfter  = time.Minute // of waiting for a turn; a crash could come at any time
	maxCopying = 8           // a whole line can need copies at once, and must leave the database to the handlers
)

// keepCopy stores the provisional letter of a delivery, unless that is done.
func (l *loop) keepCopy(h *Held) {
	if !h.needsCopy {
		return
	}
	select {
	case l.copying <- struct{}{}:
	case <-l.storing.Done():
		return
	}
	defer func() { <-l.copying }()
	err := h.handler.StoreCopy(l.storing)
	h.needsCopy = err != nil
	if err != nil && !port.IsHidden(err) {
		l.options.Logger.WarnContext(l.storing, "ack: the body of a waiting message was not stored", "subject", h.handler.Subject(), "error", err)
	}
}
