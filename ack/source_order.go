package ack

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// The deliveries of one [Message].OrderKey stand in a line, in the order in which they were received. Only the first one is handled.
// The others are extended while they wait, so they lose no delivery to it.
//
// If the first one fails, it stays in the process and is tried again there. That would keep the broker from ever applying a limit that
// the source can't read. With such a limit it is given back instead, and leaves a gap in the line that its next delivery fills. A
// delivery that the broker has taken back leaves a gap too. If nothing fills a gap in time, the message has become a dead letter, or
// another consumer has it, and the line goes on.
//
// When the consumer stops, the first delivery that is given back closes its line. Those behind it are given back one by one, so that
// the broker can keep their order.

// A turn is a position in a line.
type turn struct {
	orderKey string
	key      string        // of the message
	isFirst  chan struct{} // closed when all turns before it have ended
	isFilled chan struct{} // nil unless the turn is a gap; closed when another turn has taken its position
}

// A line has the turns of one order key.
type line struct {
	turns    []*turn
	gaps     int
	isClosed bool
	delay    time.Duration // with which the deliveries of a closed line are given back
}

// lines has the lines of a receiver. A line exists while it has a turn, or is closed.
type lines struct {
	mu    sync.Mutex
	byKey map[string]*line

	// These count the deliveries that wait in a line without a place.
	parked      int
	parkedBytes int
}

// Deliveries that wait in a line free their place, so that other keys go on. Above these limits they keep it, and receiving slows down.
const (
	maxParked      = 1024
	maxParkedBytes = 64 << 20
)

// join returns the turn of a message that was just received. Only the goroutine that receives may call it.
func (ls *lines) join(m Message) *turn {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.byKey[m.OrderKey]
	if l == nil {
		l = &line{}
		ls.byKey[m.OrderKey] = l
	}
	t := &turn{orderKey: m.OrderKey, key: m.Key, isFirst: make(chan struct{})}
	if l.gaps > 0 {
		if at := slices.IndexFunc(l.turns, func(gap *turn) bool { return gap.isFilled != nil && gap.key == t.key }); at >= 0 {
			l.fill(at, t)
			return t
		}
	}
	l.turns = append(l.turns, t)
	if len(l.turns) == 1 {
		close(t.isFirst)
	}
	return t
}

// fill puts a turn into a gap.
func (l *line) fill(at int, t *turn) {
	close(l.turns[at].isFilled)
	l.gaps--
	l.turns[at] = t
	if at == 0 {
		close(t.isFirst)
	}
}

// leaveGap makes a turn a gap. The next delivery of its message may have come already, and then moves up.
func (ls *lines) leaveGap(t *turn) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.byKey[t.orderKey]
	t.isFilled = make(chan struct{})
	l.gaps++
	at := slices.Index(l.turns, t)
	for i := at + 1; i < len(l.turns); i++ {
		if later := l.turns[i]; later.key == t.key && later.isFilled == nil {
			l.turns = slices.Delete(l.turns, i, i+1)
			l.fill(at, later)
			return
		}
	}
}

// leave ends a turn, unless it is a gap that was filled.
func (ls *lines) leave(t *turn) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if isClosed(t.isFilled) {
		return
	}
	l := ls.byKey[t.orderKey]
	if t.isFilled != nil {
		l.gaps--
	}
	at := slices.Index(l.turns, t)
	l.turns = slices.Delete(l.turns, at, at+1)
	switch {
	case len(l.turns) == 0 && !l.isClosed:
		delete(ls.byKey, t.orderKey)
	case len(l.turns) > 0 && at == 0:
		close(l.turns[0].isFirst)
	}
}

// close keeps the later turns of a line from being handled. Their messages must not come again before delay has passed.
func (ls *lines) close(t *turn, delay time.Duration) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if l := ls.byKey[t.orderKey]; l != nil {
		l.isClosed = true
		l.delay = max(l.delay, delay)
	}
}

// closedFor reports whether the line of a turn is closed, and with which delay.
func (ls *lines) closedFor(t *turn) (delay time.Duration, isClosed bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.byKey[t.orderKey]
	return l.delay, l.isClosed
}

// park frees the place of a delivery that waits in its line, if there is room for that.
func (ls *lines) park(h *heldDelivery) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if h.isParked || ls.parked >= maxParked || ls.parkedBytes >= maxParkedBytes {
		return
	}
	h.isParked = true
	ls.parked++
	ls.parkedBytes += len(h.message.Payload)
	h.freePlace()
}

// unpark is called when a delivery has ended.
func (ls *lines) unpark(h *heldDelivery) {
	if !h.isParked {
		return
	}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.parked--
	ls.parkedBytes -= len(h.message.Payload)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// awaitTurn waits until a delivery is the first of its line, and reports whether to handle it. If not, it ends the delivery.
func (r *receiver) awaitTurn(ctx context.Context, h *heldDelivery) bool {
	if !isClosed(h.turn.isFirst) {
		r.lines.park(h)
		r.keepAlive(ctx, h)
		select {
		case <-h.turn.isFirst:
		case <-h.lapsed:
			if !h.mayNotComeAgain(0) {
				r.tell(ctx, func(ctx context.Context) error { return h.release(ctx, "it has waited too long for its turn", 0) })
				return false
			}
			<-h.turn.isFirst
		}
	}
	delay, isClosed := r.lines.closedFor(h.turn)
	switch {
	case !isClosed && (r.canBegin(h) || h.mayNotComeAgain(0)):
		h.renewDeadline()
		return true
	case h.mayNotComeAgain(delay):
		r.giveUp(ctx, h)
	default:
		r.tell(ctx, func(ctx context.Context) error { return h.release(ctx, reasonStop, delay) })
	}
	return false
}

// leastPatience is how long a line waits at least for a message that is overdue.
const leastPatience = 10 * time.Second

// endTurn lets the line of a delivery go on, after its message has left the broker or has had the time to come again.
func (r *receiver) endTurn(h *heldDelivery) {
	h.freePlace()
	r.lines.unpark(h)
	defer r.lines.leave(h.turn)
	if h.isSettled {
		return
	}
	due := time.Now().Add(h.delay)
	if r.receiving.Err() == nil {
		r.lines.leaveGap(h.turn)
		if r.awaitRedelivery(h) {
			return
		}
	}
	r.lines.close(h.turn, time.Until(due))
}

// awaitRedelivery waits until the gap of a delivery is filled, or until that is overdue. It returns false if receiving ends first.
func (r *receiver) awaitRedelivery(h *heldDelivery) bool {
	// Each step reports whether it has passed without an end of the wait.
	await := func(c <-chan struct{}) bool {
		select {
		case <-c:
			return true
		case <-h.turn.isFilled:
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
		case <-h.turn.isFilled:
		case <-r.receiving.Done():
		}
		return false
	}
	isOverdue := sleep(h.delay) && await(h.turn.isFirst) && awaitHandler() && sleep(max(h.ackWait, leastPatience))
	return isOverdue || isClosed(h.turn.isFilled)
}
