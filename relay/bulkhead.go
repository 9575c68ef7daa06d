package relay

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
)

const (
	slowCall   = 3 * time.Second      // or a tenth of the relay's timeout, if that is less
	timeSlice  = 3 * time.Second      // how long an owner keeps a place that others may need
	slowMemory = LongestRetry * 3 / 2 // how long slow calls are remembered: until after their retries
	maxPlaces  = 1 << 24              // so that no product overflows

	heldPerFree     = 9 // a kind leaves one place free for so many that it holds
	hangingPerFree  = 3 // the same for the slow kinds together, after a slow call has failed
	guaranteedShare = 4 // the slow kinds together can always have one in so many places
)

// A bulkhead divides the places of a relay among the kinds of effects, so that a receiver that hangs delays
// no others. A place is one owner whose effects are being published.
//
//   - Each claim says how much room each kind has. The store prefers the kinds with the most, wherever they
//     are in the backlog. Owners without room stay unclaimed, which costs no write.
//   - A call can't be taken back. So each kind leaves some places free, before anybody knows that it hangs.
//   - Kinds whose calls are slow on average count as one, or many of them would fill the free places.
//   - The last places are a reserve for kinds that the relay has not seen yet: see [bulkhead.reserve].
//
// It is safe for concurrent use, but only one goroutine may claim.
type bulkhead struct {
	places int
	slow   time.Duration // a call that takes this long is slow
	freed  chan struct{} // has a value if a place was freed since the last offer
	empty  chan struct{} // has a value if the last place was freed, and none was taken since

	mu              sync.Mutex
	isOff           bool // the relay is for one kind, or its store ignores the limits
	held            int
	kinds           map[string]*kindState // only those that hold places, are slow, or have a backlog
	firstKind       *string               // that the relay has seen
	hasSeveralKinds bool
	hangsUntil      time.Time // slowMemory after the last slow failure
}

// kindState is what a relay has seen of one kind.
type kindState struct {
	held    int
	mean    time.Duration // a moving average of its calls
	lastEnd time.Time     // of a call; zero before the first one
	hasHung bool          // a slow call has failed

	hasBacklog bool // the last claim that had room for it has left owners behind
	answers    int  // calls that have ended in a row without hanging, while it had a backlog
}

// A place is held by one task. Only the bulkhead uses its fields.
type place struct {
	kind  *kindState // nil if it is not held
	name  string     // of the kind
	since time.Time
}

// An offer is what a relay has room for.
type offer struct {
	owners int
	limits map[string]int // see [ClaimEffects].KindLimits

	lendsReserve bool // which it may do only as long as a backlog lasts
}

// excludesKind reports whether a place that becomes free can make more owners claimable.
func (o offer) excludesKind() bool {
	for _, limit := range o.limits {
		if limit == 0 {
			return true
		}
	}
	return false
}

func newBulkhead(o Options) *bulkhead {
	return &bulkhead{
		empty:           make(chan struct{}, 1),
		places:          min(o.Concurrency, maxPlaces),
		slow:            min(slowCall, o.Timeout/10),
		freed:           make(chan struct{}, 1),
		isOff:           len(o.Kinds) == 1,
		kinds:           map[string]*kindState{},
		hasSeveralKinds: len(o.Kinds) > 1,
	}
}

// offer returns the terms of the next claim.
func (b *bulkhead) offer() offer {
	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case <-b.freed:
	default:
	}
	if b.isOff {
		return offer{owners: min(b.places-b.held, MaxOwners)}
	}
	maps.DeleteFunc(b.kinds, func(_ string, k *kindState) bool { return b.canForget(k) })
	besideReserve := max(b.roomBesideReserve(nil), b.greatestRoomBesideReserve())
	o := offer{owners: min(b.room(0), besideReserve, MaxOwners), limits: make(map[string]int, len(b.kinds))}
	slowKinds, slowHeld := b.countSlow()
	slowRoom := b.slowRoom(slowHeld)
	most := max(slowHeld, 1)
	for _, k := range b.kinds {
		most = max(most, k.held)
		o.lendsReserve = o.lendsReserve || k.mayBorrow()
	}
	for name, k := range b.kinds {
		switch {
		case !b.isSlow(k) && k.held < most && b.quickRoom(k) == o.owners: // without a limit it wins a tie
		case !b.isSlow(k):
			o.limits[name] = b.quickRoom(k)
		case k.held*slowKinds <= slowHeld: // it holds no more than the average, so its part is rounded up
			o.limits[name] = (slowRoom + slowKinds - 1) / slowKinds
		default:
			o.limits[name] = slowRoom / slowKinds
		}
	}
	return o
}

// admit returns a place for each claimed owner. It is nil for those that the offer could not exclude.
// isFull reports whether a limit of the offer was reached, so that more owners may be due.
func (b *bulkhead) admit(o offer, claimed []Claimed) (places []*place, isFull bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	isFull = len(claimed) >= o.owners
	hadSeveralKinds := b.hasSeveralKinds // if not, the offer has left no place free
	counts := map[string]int{}
	for _, c := range claimed {
		counts[c.firstKind()]++
	}
	for name, count := range counts {
		b.note(name)
		limit, isLimited := o.limits[name]
		isFull = isFull || isLimited && count >= limit
		b.isOff = b.isOff || isLimited && count > limit // it would return the same owners again and again
	}
	_, slowHeld := b.countSlow()
	slowRoom := b.slowRoom(slowHeld)
	mayExceed := func(kind string) bool { // its room, if the other kinds of the claim count too
		return b.hasSeveralKinds && !hadSeveralKinds || b.kinds[kind] != nil && b.kinds[kind].hasHung
	}
	places = make([]*place, len(claimed))
	for i, c := range claimed {
		switch {
		case b.isOff:
		case b.isSlow(b.kinds[c.firstKind()]): // their parts were rounded up
			if slowRoom == 0 || b.roomOf(c.firstKind()) == 0 {
				continue
			}
			slowRoom--
		case mayExceed(c.firstKind()) && b.roomOf(c.firstKind()) == 0:
			continue
		case b.roomBesideReserve(b.kinds[c.firstKind()]) == 0: // the reserve was offered to another kind
			continue
		}
		places[i] = &place{since: time.Now()}
		b.take(places[i], c.firstKind())
	}
	b.noteBacklogs(o, counts, len(claimed))
	return places, isFull
}

// proceed reports whether a task may begin its next call. If not, it must end its lease: a later claim
// finds the owner when its kind has room.
func (b *bulkhead) proceed(p *place, kind string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.isOff:
		return true
	case time.Since(p.since) >= timeSlice && b.roomOf(p.name) == 0:
		return false
	case kind == p.name:
		return true
	}
	b.note(kind)
	hasBacklog := p.kind.hasBacklog // then more owners will come to the next kind, too
	b.drop(p)
	if b.roomOf(kind) == 0 {
		return false
	}
	b.take(p, kind)
	p.kind.hasBacklog = p.kind.hasBacklog || hasBacklog
	return true
}

// record notes how a call has ended.
func (b *bulkhead) record(p *place, took time.Duration, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	k := p.kind
	if k.lastEnd.IsZero() {
		k.mean = min(took, 2*b.slow) // a few quick calls make up for a single timeout
	} else {
		k.mean += (took - k.mean) / 8
	}
	k.lastEnd = time.Now()
	switch {
	case err != nil && took >= b.slow:
		k.hasHung = true
		k.answers = 0
		b.hangsUntil = k.lastEnd.Add(slowMemory)
	case k.hasBacklog:
		k.answers++
	}
}

// release frees a place, unless it is free already.
func (b *bulkhead) release(p *place) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.drop(p)
}

// isEmpty reports whether no place is held.
func (b *bulkhead) isEmpty() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.held == 0
}

// awaitRelease waits until a place was freed since the last offer, but not longer than the limit.
func (b *bulkhead) awaitRelease(ctx context.Context, limit time.Duration) { await(ctx, b.freed, limit) }

// awaitEmpty waits until the last place was freed, but not longer than the limit.
func (b *bulkhead) awaitEmpty(ctx context.Context, limit time.Duration) { await(ctx, b.empty, limit) }

func await(ctx context.Context, signal <-chan struct{}, limit time.Duration) {
	due, stopTimer := timer.Start(limit)
	defer stopTimer()
	select {
	case <-signal:
	case <-due:
	case <-ctx.Done():
	}
}

// notify leaves a value in a channel that has room for one.
func notify(signal chan<- struct{}) {
	select {
	case signal <- struct{}{}:
	default:
	}
}

// The caller of the methods from here to [bulkhead.slowRoom] holds b.mu.

func (b *bulkhead) note(kind string) {
	if b.firstKind == nil {
		b.firstKind = new(kind)
	}
	b.hasSeveralKinds = b.hasSeveralKinds || kind != *b.firstKind
}

func (b *bulkhead) take(p *place, kind string) {
	if b.kinds[kind] == nil {
		b.kinds[kind] = &kindState{}
	}
	p.kind = b.kinds[kind]
	p.name = kind
	p.kind.held++
	b.held++
	select {
	case <-b.empty:
	default:
	}
}

func (b *bulkhead) drop(p *place) {
	if p == nil || p.kind == nil {
		return
	}
	p.kind.held--
	b.held--
	if b.canForget(p.kind) {
		delete(b.kinds, p.name)
	}
	p.kind = nil
	notify(b.freed)
	if b.held == 0 {
		notify(b.empty)
	}
}

func (b *bulkhead) canForget(k *kindState) bool {
	isWorthKeeping := (b.isSlow(k) || k.hasBacklog) && time.Since(k.lastEnd) <= slowMemory
	return k.held == 0 && (b.isOff || !isWorthKeeping)
}

func (b *bulkhead) isSlow(k *kindState) bool { return k != nil && k.mean >= b.slow }

func (b *bulkhead) hangs() bool { return time.Now().Before(b.hangsUntil) }

// countSlow returns how many kinds are slow, and how many places they hold.
func (b *bulkhead) countSlow() (kinds, held int) {
	for _, k := range b.kinds {
		if b.isSlow(k) {
			kinds++
			held += k.held
		}
	}
	return kinds, held
}

// roomOf returns how many more places a kind may take.
func (b *bulkhead) roomOf(kind string) int {
	k := b.kinds[kind]
	switch {
	case k == nil:
		return min(b.room(0), b.roomBesideReserve(nil))
	case !b.isSlow(k):
		return b.quickRoom(k)
	}
	_, slowHeld := b.countSlow()
	return b.slowRoom(slowHeld)
}

// room returns how many more places a kind may take that holds so many.
func (b *bulkhead) room(held int) int {
	free := b.places - b.held
	if !b.hasSeveralKinds && !b.hangs() {
		return free
	}
	// The greatest n with (held+n)/heldPerFree <= free-n. The division rounds down, so a few places are never kept free.
	return max((heldPerFree*(free+1)-1-held)/(heldPerFree+1), 0)
}

// quickRoom is room for a kind that is not slow. If some of its calls hang, it never takes the last place.
func (b *bulkhead) quickRoom(k *kindState) int {
	room := min(b.room(k.held), b.roomBesideReserve(k))
	if k.hasHung && b.hangs() {
		return max(min(room, b.places-b.held-1), 0)
	}
	return room
}

// slowRoom is room for the slow kinds together. It can exceed the free places: then they go first.
func (b *bulkhead) slowRoom(held int) int {
	free := b.places - b.held
	var room int
	switch { // as in room, but at least one place stays free
	case b.hangs():
		room = (hangingPerFree*free - held) / (hangingPerFree + 1)
	case b.hasSeveralKinds:
		room = (heldPerFree*free - held) / (heldPerFree + 1)
	default:
		room = b.greatestRoomBesideReserve()
	}
	return max(room, max(b.places/guaranteedShare, 1)-held, 0)
}

// After a deployment a relay has seen no kind, so it can't know whether others will come. It therefore keeps a reserve of places.
// A kind gets one of them only if it holds no other. So each kind that hangs costs the reserve one place at most.
//
// An unused place costs throughput. So a kind may borrow the reserve while it has a backlog, once its receiver has answered. If that
// receiver then begins to hang, it keeps the borrowed places until its calls end. A large relay never lends its last place.
const (
	placesPerReserved = 10
	largeRelay        = 50 // from so many places on, one of them is at most 2% of the throughput
	answersToBorrow   = 2  // a single message can look like a backlog to a small relay

	settlingTime = 5 * gathering // after a call, until a claim can usually find its owner again
)

func (k *kindState) mayBorrow() bool { return k != nil && k.answers >= answersToBorrow }

// hasNoRoom reports whether only a kind that the relay does not know could get a place.
func (b *bulkhead) hasNoRoom() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for name := range b.kinds {
		if b.roomOf(name) > 0 {
			return false
		}
	}
	return !b.isOff && len(b.kinds) > 0
}

// The caller of the methods below holds b.mu.

// reserve returns its size: a tenth of the places, but two from six places on.
func (b *bulkhead) reserve() int {
	return max(b.places/placesPerReserved, min(b.places/3, 2), 1)
}

// roomBesideReserve returns how many more places the reserve leaves to a kind. k is nil if the relay does not know it.
func (b *bulkhead) roomBesideReserve(k *kindState) int {
	free := b.places - b.held
	kept := b.reserve()
	switch {
	case !k.mayBorrow():
	case b.places >= largeRelay:
		kept = 1
	default:
		kept = 0
	}
	if k == nil || k.held == 0 {
		return max(free-kept, min(free, 1))
	}
	return max(free-kept, 0)
}

// greatestRoomBesideReserve is the greatest roomBesideReserve of the known kinds.
func (b *bulkhead) greatestRoomBesideReserve() int {
	room := 0
	for _, k := range b.kinds {
		room = max(room, b.roomBesideReserve(k))
	}
	return room
}

// noteBacklogs learns from a claim which kinds have more owners than they got. counts are its owners by kind, and total is their sum.
func (b *bulkhead) noteBacklogs(o offer, counts map[string]int, total int) {
	for name, k := range b.kinds {
		limit, isLimited := o.limits[name]
		switch {
		case isLimited && limit == 0:
		case isLimited && counts[name] >= limit:
			k.hasBacklog = true
		case total >= o.owners && k.held > 0:
			k.hasBacklog = true
		case time.Since(k.lastEnd) < settlingTime: // its owners may come back
		default:
			k.hasBacklog = false
			k.answers = 0
		}
	}
}
