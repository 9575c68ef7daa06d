// Package order decides whose turn it is among the deliveries of one order key. It has only data under a lock: it never waits, and
// touches neither a broker nor a database.
//
// The deliveries of one order key stand in a line, in the order in which they were received. Only the first one is handled.
// The others are extended while they wait, so they lose no delivery to it.
//
// If the first one fails, it stays in the process and is tried again there. That would keep the broker from ever applying a limit that
// the source can't read. With such a limit it is given back after its delay, and leaves a gap in the line that its next delivery fills.
// A delivery that the broker has taken back, or that could not be rejected, leaves a gap too. If nothing fills a gap in time, the
// message has become a dead letter, another consumer has it, or the broker is away, and the line goes on. A lost
// connection leaves many gaps, which end together: see [Lines.EndOverdueGaps].
//
// The first one may fail only because an earlier message is missing, which a crashed consumer had. So while it rests between two tries,
// messages that were published before it go ahead.
//
// When the consumer stops, the first delivery that is given back closes its line. Those behind it are given back one by one, so that
// the broker can keep their order. That begins when the source fetches no more, or they would come straight back.
package order

import (
	"slices"
	"sync"
	"time"
)

// A Delivery is what its line must know of a delivery.
type Delivery struct {
	OrderKey    string
	Key         string // of the message
	PublishedAt time.Time
	CanGoAhead  bool // PublishedAt counts for more than the order of delivery

	IsScarce       bool // it has too few deliveries left to lose one to a stop
	IsLimitUnknown bool // its source can't tell how many it has

	Size      int // of the payload
	FreePlace func()
}

// A Turn is a position in a line.
type Turn struct {
	orderKey string
	key      string        // of the message
	isFirst  chan struct{} // closed when all turns before it have ended
	isFilled chan struct{} // nil unless the turn is a gap; closed when another turn has taken its position

	overdueAt time.Time // of a gap: when its message should have come again, unless it waits for an earlier one

	publishedAt time.Time
	canGoAhead  bool
	isResting   bool // between two tries; only then can isFirst be replaced

	size      int // of the payload
	freePlace func()
	isParked  bool // see [Lines.Park]
}

// First returns a channel that is closed when all turns before this one have ended. After [Lines.Rest], it can be another one.
func (t *Turn) First() <-chan struct{} { return t.isFirst }

// Filled returns a channel that is closed when another turn has taken the position of a gap, or when
// [Lines.EndOverdueGaps] has removed the gap. It is nil unless the turn is a gap.
func (t *Turn) Filled() <-chan struct{} { return t.isFilled }

// IsFilled reports whether the channel of [Turn.Filled] is closed.
func (t *Turn) IsFilled() bool {
	select {
	case <-t.isFilled:
		return true
	default:
		return false
	}
}

// A line has the turns of one order key.
type line struct {
	turns    []*Turn
	gaps     int
	isClosed bool
	delay    time.Duration // with which the deliveries of a closed line are given back
}

// Lines has the lines of a receiver. A line exists while it has a turn, or is closed.
type Lines struct {
	mu    sync.Mutex
	byKey map[string]*line

	// These count the deliveries that wait in a line without a place.
	parked      int
	parkedBytes int
	unparked    []*Turn // wait with a place, because there was no room

	scarce  map[*Turn]bool // the turns of scarce deliveries; true if the limit of their source is unknown
	changed chan struct{}
}

// NewLines returns empty lines.
func NewLines() *Lines {
	return &Lines{byKey: map[string]*line{}, scarce: map[*Turn]bool{}, changed: make(chan struct{}, 1)}
}

// Changed returns a channel that gets an element when the result of [Lines.HoldsBack] may have become false.
func (ls *Lines) Changed() <-chan struct{} { return ls.changed }

// unlock ends a change of the lines.
func (ls *Lines) unlock() {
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

// Join returns the turn of a delivery that was just received. Only the goroutine that receives may call it.
func (ls *Lines) Join(d Delivery) *Turn {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.byKey[d.OrderKey]
	if l == nil {
		l = &line{}
		ls.byKey[d.OrderKey] = l
	}
	t := &Turn{orderKey: d.OrderKey, key: d.Key, isFirst: make(chan struct{}), publishedAt: d.PublishedAt, canGoAhead: d.CanGoAhead, size: d.Size, freePlace: d.FreePlace}
	if d.IsScarce {
		ls.scarce[t] = d.IsLimitUnknown
	}
	if l.gaps > 0 {
		if at := slices.IndexFunc(l.turns, func(gap *Turn) bool { return gap.isFilled != nil && gap.key == t.key }); at >= 0 {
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

func (t *Turn) goesAheadOf(first *Turn) bool {
	return first.isResting && t.canGoAhead && t.isFilled == nil && t.publishedAt.Before(first.publishedAt)
}

// letEarlierGoAhead moves the turns that go ahead of the first one to the front.
func (l *line) letEarlierGoAhead() {
	first := l.turns[0]
	var earlier []*Turn
	for _, t := range l.turns {
		if t.goesAheadOf(first) {
			earlier = append(earlier, t)
		}
	}
	if len(earlier) == 0 {
		return
	}
	slices.SortStableFunc(earlier, func(a, b *Turn) int { return a.publishedAt.Compare(b.publishedAt) })
	others := slices.DeleteFunc(l.turns, func(t *Turn) bool { return t.goesAheadOf(first) })
	l.turns = slices.Concat(earlier, others)
	first.isFirst = make(chan struct{})
	close(l.turns[0].isFirst)
}

// Rest lets earlier messages go ahead of the first turn of a line, until resume is called. That reports whether any has.
func (ls *Lines) Rest(t *Turn) (resume func() (wasOvertaken bool)) {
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

// HoldsBack reports whether a scarce delivery waits for its turn, so that no more should be received: a stop could not finish them.
// A gap needs receiving to go on. So does a failing message under an unknown limit, which could hold up all keys for ever.
func (ls *Lines) HoldsBack() bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for t, isLimitUnknown := range ls.scarce {
		l := ls.byKey[t.orderKey]
		first := l.turns[0]
		if t != first && l.gaps == 0 && (!isLimitUnknown || !first.isResting) {
			return true
		}
	}
	return false
}

// fill puts a turn into a gap.
func (l *line) fill(at int, t *Turn) {
	close(l.turns[at].isFilled)
	l.gaps--
	l.turns[at] = t
	if at == 0 {
		close(t.isFirst)
	}
}

// LeaveGap makes a turn a gap. The next delivery of its message may have come already, and then moves up.
func (ls *Lines) LeaveGap(t *Turn, overdueAt time.Time) {
	ls.mu.Lock()
	defer ls.unlock()
	delete(ls.scarce, t)
	l := ls.byKey[t.orderKey]
	t.isFilled = make(chan struct{})
	t.overdueAt = overdueAt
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

// EndOverdueGaps is called for the first turn of a line, if that is a gap whose message has not come in time. It
// removes that gap, and two kinds of later ones:
//
//   - Gaps that are overdue too. Otherwise the line would wait anew for each message that another consumer has taken.
//   - Gaps right behind one that ends. If the broker was only away, it delivers all their messages again, in order. A
//     message whose gap has stayed would then overtake those whose gaps have ended.
func (ls *Lines) EndOverdueGaps(first *Turn, now time.Time) {
	ls.mu.Lock()
	defer ls.unlock()
	if first.IsFilled() { // its message has come at the last moment
		return
	}
	l := ls.byKey[first.orderKey]
	var kept []*Turn
	hasPreviousEnded := false
	for _, t := range l.turns {
		isGap := t.isFilled != nil
		ends := isGap && (t == first || hasPreviousEnded || !now.Before(t.overdueAt))
		if ends {
			close(t.isFilled)
			l.gaps--
		} else {
			kept = append(kept, t)
		}
		hasPreviousEnded = ends
	}
	l.turns = kept
	ls.startNext(first.orderKey)
}

// startNext lets a line go on after its first turn has ended.
func (ls *Lines) startNext(orderKey string) {
	switch l := ls.byKey[orderKey]; {
	case len(l.turns) > 0:
		close(l.turns[0].isFirst)
	case !l.isClosed:
		delete(ls.byKey, orderKey)
	}
}

// Leave ends a turn, unless it is a gap that was filled.
func (ls *Lines) Leave(t *Turn) {
	ls.mu.Lock()
	defer ls.unlock()
	delete(ls.scarce, t)
	if t.IsFilled() {
		return
	}
	l := ls.byKey[t.orderKey]
	if t.isFilled != nil {
		l.gaps--
	}
	at := slices.Index(l.turns, t)
	l.turns = slices.Delete(l.turns, at, at+1)
	if at == 0 {
		ls.startNext(t.orderKey)
	}
}

// Close keeps the later turns of a line from being handled. Their messages must not come again before delay has passed.
func (ls *Lines) Close(t *Turn, delay time.Duration) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if l := ls.byKey[t.orderKey]; l != nil {
		l.isClosed = true
		l.delay = max(l.delay, delay)
	}
}

// ClosedFor reports whether the line of a turn is closed, and with which delay.
func (ls *Lines) ClosedFor(t *Turn) (delay time.Duration, isClosed bool) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	l := ls.byKey[t.orderKey]
	return l.delay, l.isClosed
}

// Park frees the place of a delivery that waits in its line, as soon as there is room for that.
func (ls *Lines) Park(t *Turn) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if !t.isParked && !slices.Contains(ls.unparked, t) {
		ls.unparked = append(ls.unparked, t)
		ls.fillRoom()
	}
}

// Unpark is called when a delivery has ended. Its room goes to another one, so that a place is free for the message of a gap.
func (ls *Lines) Unpark(t *Turn) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if !t.isParked {
		ls.unparked = slices.DeleteFunc(ls.unparked, func(other *Turn) bool { return other == t })
		return
	}
	ls.parked--
	ls.parkedBytes -= t.size
	ls.fillRoom()
}

func (ls *Lines) fillRoom() {
	for len(ls.unparked) > 0 && ls.parked < maxParked && ls.parkedBytes < maxParkedBytes {
		t := ls.unparked[0]
		ls.unparked = slices.Delete(ls.unparked, 0, 1)
		t.isParked = true
		ls.parked++
		ls.parkedBytes += t.size
		t.freePlace()
	}
}
