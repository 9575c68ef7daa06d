package events

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Every call on the feed begins with a look: it reads the feed's end and the owners that have moved, and numbers these.
// One commit wakes all projections of a process, so their calls share looks:
//
//  1. A caller notes how many looks have begun and ended, and waits for its turn.
//  2. The caller returns the latest look if that is new enough. Otherwise it takes a look, for all who wait by now.
//
// What is new enough depends on the call:
//
//   - A read must number all that was committed before the call. So the look must have begun after the call.
//   - A wait can also end with a look that was under way at the call, if that look has found events.
//   - A wait can also go to sleep on a look of a moment ago, if that look has found nothing, and no notice has come
//     since it began. Such a look says what the wait's own look would have said if the call had come a moment earlier.
//
// Errors are not shared, because an error can be due to the context of one caller. If a look fails or takes long, those
// who wait for it take their own looks, all at once: see [feedSharing].

const (
	lookTurn     = "look at the feed"    // a name in [txn.Shared].Claims
	lookLifetime = 10 * time.Millisecond // how long a wait relies on a look that has found nothing
	ownersInLook = 16                    // a read that finds so many listed owners reads its page separately
)

// The times of [feedLook.shorten].
const (
	lockedPause = 50 * time.Millisecond
	busyPause   = 25 * time.Millisecond
	busyTime    = time.Second
)

// A feedLook is the result of a look. Callers share it, so nobody changes it.
type feedLook struct {
	sequence    schema.SequenceRow // of the feed after the look; zero if no owner was ever listed
	isQuiet     bool               // no owner had moved
	hasUnlisted bool               // owners had moved that the look could not lock
	busyAt      time.Time          // when two looks in a row have last found owners that had moved

	// If hasOwners is set, owners are all that have the number from or a later one, in the same state as sequence.
	hasOwners bool
	from      uint64
	owners    []schema.OwnerRow
}

// A sharedLook is a look that was taken in a turn.
type sharedLook struct {
	feedLook
	serial    uint64 // counts from 1
	wakes     uint64 // of the feed's notice, before the look began
	endedAt   time.Time
	hasFailed bool
}

// sharedLooks has the latest look of a store. Only the caller whose turn it is changes the fields, or reads latest.
type sharedLooks struct {
	begun, ended atomic.Uint64 // serials
	latest       sharedLook
}

// lookForRead returns a look that has begun after the call. page is the read that follows, or nil.
func (e *Events) lookForRead(ctx context.Context, page *eventlog.ReadEvents) (feedLook, error) {
	return e.shareLook(ctx, page, func(sharedLook, bool) bool { return false })
}

// lookForWait returns a look for a caller that already listens for the feed's notice.
func (e *Events) lookForWait(ctx context.Context, req eventlog.AwaitEvents) (feedLook, error) {
	wakes := e.shared.Signals.CountWakes(feedNotice)
	return e.shareLook(ctx, nil, func(earlier sharedLook, wasUnderWay bool) bool {
		tail := earlier.sequence.Tail()
		if eventrules.CheckNumber(Feed, req.From, req.Incarnation, tail) != nil {
			return false // the caller may have seen a later state
		}
		if tail.Next > req.From {
			return wasUnderWay
		}
		return earlier.isQuiet && earlier.wakes == wakes && time.Since(earlier.endedAt) < lookLifetime
	})
}

// shareLook returns a look that has begun after the call, or an earlier one that isEnough accepts.
func (e *Events) shareLook(
	ctx context.Context, page *eventlog.ReadEvents, isEnough func(earlier sharedLook, wasUnderWay bool) bool,
) (feedLook, error) {
	if !e.sharing.isOn() {
		return e.takeLook(ctx, page)
	}
	looks := &e.sharing.looks
	ended := looks.ended.Load() // first, so that it is not above begun
	begun := looks.begun.Load()
	endTurn, err := e.shared.Claims.Lock(ctx, lookTurn, sharingPatience)
	if err != nil && ctx.Err() != nil {
		return feedLook{}, store.CheckContext(ctx)
	}
	if err != nil {
		e.sharing.pause()
		return e.takeLook(ctx, page)
	}
	latest := looks.latest
	if latest.hasFailed && latest.serial > ended {
		endTurn()
		return e.takeLook(ctx, page)
	}
	defer endTurn()
	if latest.serial > begun || isEnough(latest, latest.serial > ended) {
		return latest.feedLook, nil
	}
	next := sharedLook{serial: looks.begun.Add(1), wakes: e.shared.Signals.CountWakes(feedNotice)}
	next.feedLook, err = e.takeLook(ctx, page)
	next.endedAt = time.Now()
	next.hasFailed = err != nil
	next.busyAt = latest.busyAt
	if !next.isQuiet && !latest.isQuiet && latest.serial > 0 {
		next.busyAt = next.endedAt
	}
	looks.latest = next
	looks.ended.Store(next.serial)
	return next.feedLook, err
}

// takeLook gives numbers to the owners that have moved since they were listed last. Those that a transaction has locked
// are left for the next look, or to a goroutine that waits for them if they are busy. After an error, the look is zero.
func (e *Events) takeLook(ctx context.Context, page *eventlog.ReadEvents) (feedLook, error) {
	look, moved, err := e.readFeed(ctx, page)
	if err != nil || look.isQuiet {
		return look, err
	}
	l := &listing{Events: e, sequence: look.sequence}
	if err := l.list(ctx, moved); err != nil {
		return feedLook{}, err
	}
	return feedLook{sequence: l.sequence, hasUnlisted: l.hasSkipped}, nil
}

// readFeed reads the feed's end, the first owners that have moved and the beginning of a page, in one round trip.
func (e *Events) readFeed(ctx context.Context, page *eventlog.ReadEvents) (feedLook, []schema.OwnerRow, error) {
	cached := txn.Recall(e.rows, schema.LockSequence, schema.SequenceRow{Sequence: Feed})
	root := table.Find(schema.SequenceByName, schema.SequenceRow{Sequence: Feed})
	moved := findMoved(listedAtOnce)
	listed := table.Find(listedOwners)
	listed.Limit = ownersInLook
	wantsOwners := page != nil && page.Filter.Empty()
	if wantsOwners {
		listed.Add(beforeNumber(page.From))
	}
	if err := e.db.Read(ctx, &root.Read, &moved.Read, &listed.Read); err != nil {
		return feedLook{}, nil, err
	}
	look := feedLook{isQuiet: moved.Found.Len() == 0}
	for row := range root.Each {
		look.sequence = row
		cached.Refresh(root.Found.Row(0)) // the save of a cursor follows
	}
	if wantsOwners && listed.Found.Len() < ownersInLook {
		look.hasOwners = true
		look.from = page.From
		look.owners = listed.Rows()
		txn.RememberLaterOwners(e.rows, listed) // projections then know where the newest records are
	}
	return look, moved.Rows(), nil
}

// covers reports whether the look has all owners of a page.
func (l feedLook) covers(page eventlog.ReadEvents) bool {
	return l.hasOwners && l.from <= page.From && page.Filter.Empty()
}

// shorten returns the pause after which a wait looks again, if no notice comes. pause is the driver's.
func (l feedLook) shorten(pause time.Duration) time.Duration {
	switch {
	case l.hasUnlisted: // a commit had locked them, and it tells nobody when it ends, since they had moved before
		return min(pause, lockedPause)
	case time.Since(l.busyAt) < busyTime: // without notices, each gap between two commits would cost a whole pause
		return min(pause, busyPause)
	}
	return pause
}

const (
	sharingPatience = 250 * time.Millisecond // how long a caller waits for a request that it shares
	sharingPause    = 5 * time.Second        // how long nothing is shared after such a wait was in vain
)

// feedSharing has what the readers of the feed in a process share: their looks, and the commits of their cursors.
//
// A shared request can hang, as on a connection that has gone silent. That must not stop all projections. So a caller
// that loses patience sends a request of its own, and so do all callers for a while.
type feedSharing struct {
	looks    sharedLooks
	cursors  txn.Executor
	pausedAt atomic.Pointer[time.Time]
}

// isOn reports whether a call may share a request. The receiver is nil in a caller's transaction, which sees its own
// writes, and for which others of this process may wait.
func (s *feedSharing) isOn() bool {
	if s == nil {
		return false
	}
	pausedAt := s.pausedAt.Load()
	return pausedAt == nil || time.Since(*pausedAt) >= sharingPause
}

func (s *feedSharing) pause() { s.pausedAt.Store(new(time.Now())) }
