package longpoll

import (
	"container/list"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/claims/lease"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A Room lets the claims of remote workers share their polls. A server can have thousands that wait, and each comes again as
// soon as its time is over. The zero value is empty.
//
// Claims that ask for the same jobs form a group, in the order of their arrival. Only the first one polls. It does so for itself, with
// its own context, so no goroutine is needed and no lease passes from one caller to another.
//
// # Steps
//
//  1. A claim joins its group, and waits until it is the first.
//  2. It waits for the end of the group's [lull], listens for notices, and polls. If the event store has many groups, it first asks
//     their common lookout whether a poll can find anything (lookout.go).
//  3. If the poll finds nothing, a new lull begins, and the claim goes back to step 2.
//  4. If it leases jobs or fails, the claim leaves. There is no lull then, so the next claim polls at once. A burst passes down the
//     line in this way, and a single job costs one more poll.
//  5. If it has passed over a job that only its worker can't take (lease/isolation.go), the claim leaves likewise. It joins a group for that
//     worker alone, and comes back when a poll there finds nothing to pass over.
//
// # Invariants
//
//   - A lull belongs to the group, not to the claim that began it. So a claim that arrives, or whose time is over, costs no statement,
//     and no notice is lost when the first claim leaves.
//   - A lull follows only a poll whose result holds for all in the group. It lasts no longer than the pause of an embedded claim.
//   - A claim does not return empty on the word of a poll that began before it did. If its wait is too short to see another one, it
//     polls at its end.
type Room struct {
	clock atomic.Uint64 // orders arrivals and polls, which a time can't do: it can stand still

	mu          sync.Mutex
	eventStores map[string]*waitingGroups // only those that have a group
}

// waitingGroups are the groups of one event store.
type waitingGroups struct {
	groups map[groupKey]*claimGroup // only those that have a claim; Room.mu guards it
	report atomic.Pointer[report]   // of the lookout, or nil
}

// A groupKey has all of a request that decides whether a poll finds anything.
type groupKey struct {
	scope  countersign.Scope
	wanted string // the kinds, the definitions and the limits, in JSON
	worker string // only in step 5

	isWithinQueue bool // its polls don't confirm the limits
}

func groupKeyOf(req occurrence.ClaimOccurrences) groupKey {
	kinds := slices.Compact(slices.Sorted(slices.Values(req.Triggers)))
	wanted := occurrence.ClaimOccurrences{Triggers: kinds}
	if len(req.Definitions) > 0 {
		wanted.Definitions = req.Definitions
	}
	if len(req.Limits) > 0 {
		wanted.Limits = req.Limits
	}
	encoded, _ := json.Marshal(wanted) // names and numbers can always be encoded
	return groupKey{scope: req.Scope, wanted: string(encoded), isWithinQueue: req.WithinQueue.IsSet() && len(req.Limits) > 0}
}

// A claimGroup is the claims that share their polls.
type claimGroup struct {
	key        groupKey
	eventStore *waitingGroups
	line       list.List     // has a channel for each claim, which is closed when it is the first; Room.mu guards it
	lull       lull          // only the first claim uses it
	emptyAt    atomic.Uint64 // by Room.clock, when a recent poll began that found nothing for anybody in the group
}

// A lull is the time in which another poll would find nothing. The zero value is over.
type lull struct {
	woken <-chan struct{} // a notice ends it early
	leave func()          // stops listening; can be nil
	until time.Time
}

// listen returns a lull that is over until it is given an end. Call it before the poll, so that no notice is missed.
func (w *waiter) listen(eventStore string) lull {
	woken, leave := w.handle.Shared.Signals.Listen(jobqueue.Notice(eventStore))
	return lull{woken: woken, leave: leave}
}

// endOfLull follows a poll that has found nothing, and expects something after next.
func (w *waiter) endOfLull(ctx context.Context, next time.Duration) (time.Time, error) {
	pause, err := w.handle.Shared.Watch(ctx, w.handle.DB)
	if err != nil {
		return time.Time{}, err
	}
	return time.Now().Add(min(next, pause)), nil
}

func (l lull) isOver() bool { return isClosed(l.woken) || !time.Now().Before(l.until) }

func (l lull) stopListening() {
	if l.leave != nil {
		l.leave()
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

// join puts a claim at the end of a group's line. isFirst is closed when its turn has come. It must call leave.
func (r *Room) join(key groupKey) (g *claimGroup, isFirst <-chan struct{}, leave func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := r.eventStores[key.scope.EventStore]
	if all == nil {
		all = &waitingGroups{}
		txn.Put(&r.eventStores, key.scope.EventStore, all)
	}
	turn := make(chan struct{})
	g = all.groups[key]
	if g == nil {
		g = &claimGroup{key: key, eventStore: all}
		txn.Put(&all.groups, key, g)
		close(turn)
	}
	place := g.line.PushBack(turn)
	return g, turn, func() { r.leave(g, place) }
}

func (r *Room) leave(g *claimGroup, place *list.Element) {
	r.mu.Lock()
	defer r.mu.Unlock()
	wasFirst := g.line.Front() == place
	g.line.Remove(place)
	if next := g.line.Front(); next != nil {
		if wasFirst {
			close(next.Value.(chan struct{}))
		}
		return
	}
	g.lull.stopListening()
	delete(g.eventStore.groups, g.key)
	if len(g.eventStore.groups) == 0 {
		g.eventStore.setReport(nil)
		delete(r.eventStores, g.key.scope.EventStore)
	}
}

func (r *Room) countGroups(all *waitingGroups) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(all.groups)
}

// A Poller carries out the claims that a room lets through.
type Poller interface {
	// Poll leases due jobs without waiting. Its results are those of [lease.Leaser.ClaimDue].
	Poll(ctx context.Context, req occurrence.ClaimOccurrences, who lease.Claimant) ([]occurrence.Claimed, time.Duration, error)
	// Sweep does only what a poll does for the request's definitions, which the lookout does not know.
	Sweep(ctx context.Context, req occurrence.ClaimOccurrences) (mustPoll bool, err error)
	// SourceOf returns what the lookout searches.
	SourceOf(scope countersign.Scope) search.Source
}

// A waiter is one claim of a remote worker that can wait.
type waiter struct {
	room    *Room
	handle  *txn.Handle
	poller  Poller
	request occurrence.ClaimOccurrences
	remote  *lease.RemoteWorker

	arrivedAt uint64 // by Room.clock
	deadline  time.Time
	isOver    chan struct{} // is closed at the deadline
	hasPolled bool
	pauses    lease.LockPauses
	rounds    search.KeyRounds
}

// errOtherGroup tells a claim to change its group, as in step 5.
var errOtherGroup = errors.New("engine: the claim belongs to another group")

// Claim returns jobs for a remote worker, or none when the request's Wait is over. All calls must have the same handle and poller.
func (r *Room) Claim(ctx context.Context, h *txn.Handle, p Poller, req occurrence.ClaimOccurrences, remote *lease.RemoteWorker) ([]occurrence.Claimed, error) {
	w := &waiter{room: r, handle: h, poller: p, request: req, remote: remote, deadline: time.Now().Add(req.Wait), isOver: make(chan struct{})}
	w.arrivedAt = w.room.clock.Add(1)
	limit := timer.AfterFunc(req.Wait, func() { close(w.isOver) })
	defer limit.Stop()
	key := groupKeyOf(req)
	for {
		claimed, err := w.waitIn(ctx, key)
		if !errors.Is(err, errOtherGroup) {
			return claimed, err
		}
		key.worker = ""
		if remote.WasRefused {
			key.worker = req.Worker
		}
	}
}

// waitIn has steps 1 to 5 in one group.
func (w *waiter) waitIn(ctx context.Context, key groupKey) ([]occurrence.Claimed, error) {
	g, isFirst, leave := w.room.join(key)
	defer leave()
	select {
	case <-isFirst:
	case <-w.isOver:
	case <-ctx.Done():
	}
	for w.awaitPoll(ctx, g) {
		if claimed, err := w.pollForGroup(ctx, g); len(claimed) > 0 || err != nil {
			return claimed, err
		}
	}
	if err := store.CheckContext(ctx); err != nil {
		return nil, err
	}
	return w.pollAtEnd(ctx, g)
}

func (w *waiter) canWait(ctx context.Context) bool { return ctx.Err() == nil && !isClosed(w.isOver) }

// awaitPoll waits for the end of the lull. It returns false if the claim's time is over instead. Otherwise the claim is the first.
func (w *waiter) awaitPoll(ctx context.Context, g *claimGroup) bool {
	if w.canWait(ctx) && !g.lull.isOver() {
		due, stopTimer := timer.Start(time.Until(g.lull.until))
		defer stopTimer()
		select {
		case <-g.lull.woken:
		case <-due:
		case <-w.isOver:
		case <-ctx.Done():
		}
	}
	return w.canWait(ctx)
}

// pollForGroup is the poll of the first claim. It begins a lull only if the result holds for the whole group.
func (w *waiter) pollForGroup(ctx context.Context, g *claimGroup) ([]occurrence.Claimed, error) {
	g.lull.stopListening()
	g.lull = w.listen(g.key.scope.EventStore)
	isApart := g.key.worker != ""

	allClear, err := w.askLookout(ctx, g.eventStore)
	switch {
	case err != nil:
		return nil, err
	case allClear != nil && isApart:
		w.remote.WasRefused = false
		return nil, errOtherGroup
	case allClear != nil:
		g.lull.until = allClear.lull.until
		g.emptyAt.Store(allClear.beganAt)
		return nil, nil
	}

	claimed, next, err := w.inTurn(ctx, g, func() ([]occurrence.Claimed, time.Duration, error) { return w.poll(ctx, g) })
	isInconclusive := errors.Is(err, lease.ErrKindLocked)
	next, err = w.pauses.After(next, err)
	if len(claimed) > 0 || err != nil {
		return claimed, err
	}
	mustGoApart := !isApart && w.remote.WasRefused
	canComeBack := isApart && !w.remote.WasRefused && !isInconclusive
	if mustGoApart || canComeBack {
		return nil, errOtherGroup
	}
	g.lull.until, err = w.endOfLull(ctx, next)
	return nil, err
}

// pollAtEnd polls unless that was done since the claim's arrival.
func (w *waiter) pollAtEnd(ctx context.Context, g *claimGroup) ([]occurrence.Claimed, error) {
	isAnswered := func() bool { return w.hasPolled || g.emptyAt.Load() > w.arrivedAt }
	if isAnswered() {
		return nil, nil
	}
	claimed, _, err := w.inTurn(ctx, g, func() ([]occurrence.Claimed, time.Duration, error) {
		if isAnswered() { // by another claim whose time was over
			return nil, 0, nil
		}
		return w.poll(ctx, g)
	})
	if errors.Is(err, lease.ErrKindLocked) {
		return nil, nil
	}
	return claimed, err
}

// poll is [Poller].Poll for a member of a group.
func (w *waiter) poll(ctx context.Context, g *claimGroup) ([]occurrence.Claimed, time.Duration, error) {
	w.hasPolled = true
	w.remote.WasRefused = false
	beganAt := w.room.clock.Add(1)
	claimed, next, err := w.poller.Poll(ctx, w.request, lease.Claimant{Remote: w.remote, Rounds: &w.rounds})
	holdsForAll := g.key.worker != "" || !w.remote.WasRefused
	if len(claimed) == 0 && err == nil && holdsForAll {
		g.emptyAt.Store(beganAt)
	}
	return claimed, next, err
}

// inTurn calls poll when no other claim of the process polls the scope. The groups of step 5 first take turns among themselves, so
// that at most one of them is ahead of a claim that can take any job.
func (w *waiter) inTurn(ctx context.Context, g *claimGroup, poll func() ([]occurrence.Claimed, time.Duration, error)) ([]occurrence.Claimed, time.Duration, error) {
	shared := w.handle.Shared
	name := lease.TurnOf(w.request.Scope)
	inScope := func() ([]occurrence.Claimed, time.Duration, error) {
		return txn.InTurn(ctx, shared, name, w.patience(), false, poll)
	}
	if g.key.worker == "" {
		return inScope()
	}
	return txn.InTurn(ctx, shared, name+"\x00apart", w.patience(), false, inScope)
}

// patience is how long the claim waits for the polls of others: until its deadline, or a little longer for the poll at its end.
func (w *waiter) patience() time.Duration {
	return max(time.Until(w.deadline), min(w.request.Wait, txn.IdlePause))
}
