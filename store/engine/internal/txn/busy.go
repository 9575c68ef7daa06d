package txn

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const (
	maxOwnerWaits = 2               // at a time; each takes a connection
	ownerPatience = 2 * time.Second // of one wait
	maxHeldOwners = 1000            // that are remembered

	// An owner whose position stands still is waited for only after so many polls, and so much time.
	stillPolls = 20
	stillTime  = time.Second
	stillPause = 10 * time.Second // between two such waits, unless the first one gets its lock
)

// BusyOwners keeps polls that skip locked owners from skipping one for ever. If writers follow each other without a pause, their
// owner is locked whenever a poll comes. The poll can't wait itself, because the work of all other owners would wait too. So it
// reports the owners that it has skipped, and a goroutine waits for those that are busy.
//
// An owner is busy if its position has changed between two polls that have skipped it. If it has not, the owner probably belongs to
// one long transaction, and a wait would only cost a connection. But writers that find duplicates or roll back leave the position
// as it is, too. So such owners are also waited for, though rarely and one at a time.
//
// The zero value is ready to use. It is safe for concurrent use.
type BusyOwners struct {
	// IsForClaims makes an owner begin anew whenever its lease has changed, because another relay has claimed it then.
	IsForClaims bool

	mu        sync.Mutex
	held      map[int64]*heldOwner // by key
	waits     int                  // that are under way
	nextStill time.Time            // before this, no wait begins for an owner whose position stands still
	panics    LatePanic            // of the waits
}

// A heldOwner is what the polls have seen since the last wait for an owner has begun.
type heldOwner struct {
	since     time.Time
	position  uint64
	epoch     uint64
	polls     int
	isAwaited bool
}

// Skipped notes that a poll has skipped these owners. For some that are busy it calls wait, each in a goroutine of its own. That
// calls [AwaitOwner], and reports whether it has got the lock. The owner that was skipped for the longest time goes first.
//
// If a wait panics, the next call does.
func (b *BusyOwners) Skipped(owners []schema.OwnerRow, wait func(owner int64) (gotLock bool)) {
	b.panics.Raise()
	if len(owners) == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.held) > maxHeldOwners {
		maps.DeleteFunc(b.held, func(_ int64, h *heldOwner) bool { return !h.isAwaited })
	}
	now := time.Now()
	for _, owner := range owners {
		if h := b.held[owner.Key]; h == nil || b.IsForClaims && !h.isAwaited && h.epoch != owner.Lease.Epoch {
			Put(&b.held, owner.Key, &heldOwner{since: now, position: owner.Position, epoch: owner.Lease.Epoch})
		}
		b.held[owner.Key].polls++
	}
	longestFirst := func(x, y schema.OwnerRow) int {
		return cmp.Or(b.held[x.Key].since.Compare(b.held[y.Key].since), cmp.Compare(x.Key, y.Key))
	}
	for _, owner := range slices.SortedFunc(slices.Values(owners), longestFirst) {
		h := b.held[owner.Key]
		isStill := owner.Position == h.position
		isOverdue := h.polls >= stillPolls && now.Sub(h.since) >= stillTime && !now.Before(b.nextStill)
		if b.waits == maxOwnerWaits || h.isAwaited || (isStill && !isOverdue) {
			continue
		}
		if isStill {
			b.nextStill = now.Add(stillPause)
		}
		*h = heldOwner{since: now, position: owner.Position, epoch: h.epoch, isAwaited: true}
		b.waits++
		go func() {
			gotLock := false
			defer func() { b.endWait(owner.Key, isStill, gotLock) }()
			defer b.panics.Catch()
			gotLock = wait(owner.Key)
		}()
	}
}

func (b *BusyOwners) endWait(owner int64, wasStill, gotLock bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waits--
	b.held[owner].isAwaited = false
	if gotLock {
		delete(b.held, owner)
	}
	if gotLock && wasStill {
		b.nextStill = time.Time{}
	}
}

// Locked notes that a poll has got an owner's lock without waiting.
func (b *BusyOwners) Locked(owner int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if h := b.held[owner]; h != nil && !h.isAwaited {
		delete(b.held, owner)
	}
}

var lockOwnerByKey = table.NewQuery(schema.OwnerTable, "owner_key", "", table.Locked)

// AwaitOwner is [Run] for a body that needs the lock of a busy owner. It does not call body if the owner no longer exists. If the
// lock stays taken, the error is a [*store.BusyError].
func AwaitOwner(ctx context.Context, db driver.Driver, key int64, body func(context.Context, driver.Tx, schema.OwnerRow) error, unknown func(error) error) error {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	patience := timer.AfterFunc(ownerPatience, cancel)
	defer patience.Stop()
	gotLock := false
	err := Run(waiting, db, func(ctx context.Context, tx driver.Tx) error {
		owner := table.Find(lockOwnerByKey, schema.OwnerRow{Key: key})
		owner.Eager = true
		if err := tx.Read(ctx, &owner.Read); err != nil || owner.Found.Len() == 0 {
			return err
		}
		gotLock = gotLock || patience.Stop()
		if !gotLock {
			return &store.BusyError{Waited: ownerPatience}
		}
		return body(ctx, tx, owner.Row(0))
	}, unknown)
	if err != nil && waiting.Err() != nil && ctx.Err() == nil {
		return &store.BusyError{Waited: ownerPatience}
	}
	return err
}
