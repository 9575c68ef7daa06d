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
// the source can't read. With such a limit it is given back after its delay, and leaves a gap in the line that its next delivery fills.
// A delivery that the broker has taken back, or that could not be rejected, leaves a gap too. If nothing fills a gap in time, the
// message has become a dead letter, or another consumer has it, and the line goes on.
//
// The first one may fail only because an earlier message is missing, which a crashed consumer had. So while it rests between two tries,
// messages that were published before it go ahead.
//
// When the consumer stops, the first delivery that is given back closes its line. Those behind it are given back one by one, so that
// the broker can keep their order. That begins when the source fetches no more, or they would come straight back.

// needsTurn reports whether the consumer keeps the order of the message.
func (m Message) needsTurn() bool { return m.OrderKey != "" && !m.OrderedBySource }

// A turn is a position in a line.
type turn struct {
	orderKey string
	key      string        // of the message
	isFirst  chan struct{} // closed when all turns before it have ended
	isFilled chan struct{} // nil unless the turn is a gap; closed when another turn has taken its position

	publishedAt time.Time
	canGoAhead  bool // publishedAt counts for more than the order of delivery
	isResting   bool // between two tries; only then can isFirst be replaced

	size      int // of the payload
	freePlace func()
	isParked  bool // see [lines.park]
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
	unparked    []*turn // wait with a place, because there was no room

	scarce  map[*turn]int // the turns whose deliveries are [heldDelivery.isScarce], with the limit of their source
	changed chan struct{} // gets an element when the result of holdsBack may have become false
}

func newLines() *lines {
	return &lines{byKey: map[string]*line{}, scarce: map[*turn]int{}, changed: make(chan struct{}, 1)}
}

// unlock ends a change of the lines.
func (ls *lines) unlock() {
	ls.mu.Unlock()
	select {
	case ls.changed <- struct{}{}:
	default:
	}
}

// Deliveries that wait in a line free their place, so that other keys go on. Above these limits they keep it, and receiving slows down.
const (
	maxParked      = 1024
	maxParkedBytes = 64 << 20
)

// join returns the turn of a delivery that was just received. Only the goroutine that receives may call it.
func (ls *lines) join(h *heldDelivery) *turn {
	m := h.message
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.byKey[m.OrderKey]
	if l == nil {
		l = &line{}
		ls.byKey[m.OrderKey] = l
	}
	t := &turn{orderKey: m.OrderKey, key: m.Key, isFirst: make(chan struct{}), publishedAt: m.PublishedAt, size: len(m.Payload), freePlace: h.freePlace}
	// Brokers with deadlines set the time themselves. Elsewhere it can come from the clocks of several senders.
	t.canGoAhead = !m.PublishedAt.IsZero() && (m.ReceiveCount > 1 || !m.Deadline.IsZero())
	if h.isScarce() {
		ls.scarce[t] = h.limit
	}
	if l.gaps > 0 {
		if at := slices.IndexFunc(l.turns, func(gap *turn) bool { return gap.isFilled != nil && gap.key == t.key }); at >= 0 {
			l.fill(at, t)
			return t
		}
	}
	l.turns = append(l.turns, t)
	if len(l.turns) == 1 {
		close(t.isFirst)
	} else if t.goesAheadOf(l.turns[0]) {
		l.letEarlierGoAhead()
	}
	return t
}

func (t *turn) goesAheadOf(first *turn) bool {
	return first.isResting && t.canGoAhead && t.isFilled == nil && t.publishedAt.Before(first.publishedAt)
}

// letEarlierGoAhead moves the turns that go ahead of the first one to the front.
func (l *line) letEarlierGoAhead() {
	first := l.turns[0]
	var earlier []*turn
	for _, t := range l.turns {
		if t.goesAheadOf(first) {
			earlier = append(earlier, t)
		}
	}
	if len(earlier) == 0 {
		return
	}
	slices.SortStableFunc(earlier, func(a, b *turn) int { return a.publishedAt.Compare(b.publishedAt) })
	others := slices.DeleteFunc(l.turns, func(t *turn) bool { return t.goesAheadOf(first) })
	l.turns = slices.Concat(earlier, others)
	first.isFirst = make(chan struct{})
	close(l.turns[0].isFirst)
}

// rest lets earlier messages go ahead of the first turn of a line, until resume is called. That reports whether any has.
func (ls *lines) rest(t *turn) (resume func() (wasOvertaken bool)) {
	ls.mu.Lock()
	defer ls.unlock()
	isFirst := t.isFirst
	t.isResting = true
	ls.byKey[t.orderKey].letEarlierGoAhead()
	return func() bool {
		ls.mu.Lock()
		defer ls.mu.Unlock()
		t.isResting = false
		return t.isFirst != isFirst
	}
}

// holdsBack reports whether a scarce delivery waits for its turn, so that no more should be received: a stop could not finish them.
// A gap needs receiving to go on. So does a failing message under an unknown limit, which could hold up all keys for ever.
func (ls *lines) holdsBack() bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for t, limit := range ls.scarce {
		l := ls.byKey[t.orderKey]
		first := l.turns[0]
		if t != first && l.gaps == 0 && (limit != UnknownLimit || !first.isResting) {
			return true
		}
	}
	return false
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
	defer ls.unlock()
	delete(ls.scarce, t)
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
	defer ls.unlock()
	delete(ls.scarce, t)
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

// park frees the place of a delivery that waits in its line, as soon as there is room for that.
func (ls *lines) park(t *turn) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if !t.isParked && !slices.Contains(ls.unparked, t) {
		ls.unparked = append(ls.unparked, t)
		ls.fillRoom()
	}
}

// unpark is called when a delivery has ended. Its room goes to another one, so that a place is free for the message of a gap.
func (ls *lines) unpark(t *turn) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if !t.isParked {
		ls.unparked = slices.DeleteFunc(ls.unparked, func(other *turn) bool { return other == t })
		return
	}
	ls.parked--
	ls.parkedBytes -= t.size
	ls.fillRoom()
}

func (ls *lines) fillRoom() {
	for len(ls.unparked) > 0 && ls.parked < maxParked && ls.parkedBytes < maxParkedBytes {
		t := ls.unparked[0]
		ls.unparked = slices.Delete(ls.unparked, 0, 1)
		t.isParked = true
		ls.parked++
		ls.parkedBytes += t.size
		t.freePlace()
	}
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
	if !isClosed(h.turn.isFirst) && !r.awaitFirst(ctx, h) {
		r.keepCopy(h)
		r.giveBack(ctx, h, "it has waited too long for its turn", 0)
		return false
	}
	delay, isClosed := r.lines.closedFor(h.turn)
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
	r.lines.park(h.turn)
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
		case <-h.turn.isFirst:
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
	r.lines.unpark(h.turn)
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
