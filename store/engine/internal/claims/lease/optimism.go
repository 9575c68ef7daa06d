package lease

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/internal/contended"
)

// This file has lockAtCommit for a [contended.Optimist], as on MongoDB. It differs in four ways:
//
//   - It costs round trips, so a claim chooses it only after claims have met each other. A lone one uses lockIfFree. So
//     do rivals near a limit, which then take their locks first.
//   - The condition is checked after the commit. If it fails, the claim releases its leases before any handler has
//     begun. If the process dies before that, they end like any others, and until then the bound of their kind leaves
//     them out.
//   - A release can't undo everything. So a claim locks its kinds if it would quarantine a job, or take one that holds
//     a unique key. The same goes for moving delayed jobs, which all rivals would do at once.
//   - No claim can wait in a queue to count the leases. So a transaction of its own corrects the bound before it gets
//     near the limit.

var (
	// errMustCount ends an attempt before its first read, so that the leases are counted first.
	errMustCount = errors.New("engine: the claim must count the leases first")
	// errSearchAgain says that the batch is outdated, because a rival has taken some of its jobs.
	errSearchAgain = errors.New("engine: the claim must search again")
)

const (
	// maxLostContests is how often claims search again while their first job stays the same. Its lock is then no
	// rival's, and only lockIfFree can find out which job to skip. Earlier, that search would hold up the rivals.
	maxLostContests = 3
	// lockingLasts is for how long claims lock at once after one has had to. The search does not show unique keys.
	lockingLasts = time.Second
)

// contests is the part of a [History] about optimists. It is safe for concurrent use.
type contests struct {
	mu         sync.Mutex
	firstJob   uint64 // of the last claim that has lost
	lost       int    // with that first job
	lockedTill time.Time
	// held are kinds that have kept a claim from its confirmation, and that no claim has been able to lock since.
	held []schema.QueueTriggerKey
}

// firstJob returns the least number among the first jobs that the search has found.
func (c *claim) firstJob() (lowest uint64) {
	for _, k := range c.batch.Kinds {
		for _, head := range k.Heads() {
			if lowest == 0 || head.Number < lowest {
				lowest = head.Number
			}
		}
	}
	return lowest
}

func (h *contests) countLoss(firstJob uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.firstJob != firstJob {
		h.firstJob = firstJob
		h.lost = 0
	}
	h.lost++
}

func (h *contests) lockForAWhile() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lockedTill = time.Now().Add(lockingLasts)
}

func (h *contests) hasNeededLock() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return time.Now().Before(h.lockedTill)
}

func (h *contests) isStuck(firstJob uint64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.firstJob == firstJob && h.lost >= maxLostContests
}

// isAnyHeld reports whether a claim must skip locked kinds. Its confirmation would wait for them, and fail for all its
// jobs.
func isAnyHeld(h *contests, c *claim) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.held, func(key schema.QueueTriggerKey) bool { return c.kind(key) != nil })
}

// updateHeld removes the kinds that a claim with lockIfFree has locked from h.held. If wasUnconfirmed is set, that
// claim came after a failed confirmation, and the batch's other kinds become the held ones.
func updateHeld(h *contests, c *claim, wasUnconfirmed bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if wasUnconfirmed {
		h.held = nil
		for _, due := range c.batch.Kinds {
			h.held = append(h.held, due.Key())
		}
	}
	h.held = slices.DeleteFunc(h.held, func(key schema.QueueTriggerKey) bool { return c.kind(key) != nil }) // it has locked these
}

// chooseOptimism is [claim.chooseLocking] for an optimist. It returns errMustCount, unless the claim has counted
// already.
func (c *claim) chooseOptimism(optimist contended.Optimist, best locking, hasCounted bool) error {
	c.optimist = optimist
	c.draw = 1 // so only the last eighth of a limit is near it
	c.readsAhead = best == lockAtCommit
	if best != lockAtCommit || c.request.Wait <= 0 || c.history.contests.isStuck(c.firstJob()) {
		return nil
	}
	scope := TurnOf(c.request.Scope)
	optimist.Yield(scope)
	if !optimist.HasRivals(scope) {
		return nil
	}
	if slices.ContainsFunc(c.kinds, c.needsLock) || c.history.contests.hasNeededLock() {
		c.locksFirst = true
		return nil
	}
	// Twice as many claims count as on other servers. If none has by the last eighth, all of them lock for a while.
	c.draw = rand.Float64() / 2
	isChosen := slices.ContainsFunc(c.kinds, c.isNearLimit)
	c.draw = 1
	if isChosen && !hasCounted {
		return errMustCount
	}
	c.locking = lockAtCommit
	c.countFreeSlots()
	c.chooseLockingWindows()
	optimist.Spread()
	return nil
}

// lockFirst takes the locks of the kinds in a command of its own. Otherwise each rival would read and write its jobs
// before it learns that it has lost, and under a tight limit that would be most of the server's work.
func (c *claim) lockFirst(ctx context.Context, tx driver.Tx) error {
	locked := table.Find(jobqueue.LockTriggerIfFree)
	locked.Eager = true
	for _, k := range c.kinds {
		locked.Add(k.QueueTriggerRow)
	}
	return tx.Read(ctx, &locked.Read)
}

// isConfirmedLater reports whether the claim may have to release its leases.
func (c *claim) isConfirmedLater() bool { return c.optimist != nil && c.locking == lockAtCommit }

// countLeases is the body of a transaction that lowers the bounds of the claim's kinds to their leases. It skips locked
// kinds, which another claim is probably counting.
func (c *claim) countLeases(ctx context.Context, tx driver.Tx) error {
	if err := c.readTime(ctx, tx); err != nil {
		return err
	}
	c.kinds = slices.DeleteFunc(c.kinds, (*claimKind).IsUnlimited)
	locked := table.Find(jobqueue.LockTriggerIfFree)
	for _, k := range c.kinds {
		locked.Add(k.QueueTriggerRow)
	}
	counts := c.findLeases(func(*claimKind) bool { return true })
	if err := tx.Read(ctx, append([]*driver.Read{&locked.Read}, counts.reads()...)...); err != nil {
		return err
	}
	for _, k := range c.kinds {
		c.resetKind(k, k.QueueTriggerRow)
	}
	c.applyCounts(counts)
	lowered := table.Update(schema.QueueTriggerTable, setLeases)
	for row := range locked.Each {
		// After a change of the settings, the next claim that locks has more to do than to count.
		if k := c.kind(row.Key()); row.Defined == k.Defined && row.Leases != jobqueue.CountAgain && !row.IsUnlimited() {
			row.Leases = k.Leases
			lowered.Add(row)
		}
	}
	return tx.Write(ctx, lowered.Write)
}

// giveBack releases the leases of a claim that was not confirmed, as a worker does that stops. If some may be left, the
// outcome of the claim is unknown, and its worker looks for them.
func (l Leaser) giveBack(ctx context.Context, c *claim) error {
	failures := make([]error, len(c.claimed))
	var releases sync.WaitGroup // they share a transaction
	for i, job := range c.claimed {
		releases.Go(func() {
			_, err := l.Release(context.WithoutCancel(ctx), occurrence.ReleaseOccurrence{Scope: job.Scope, Lease: job.Lease})
			if !errors.Is(err, countersign.ErrRefused) { // it was cancelled or deleted meanwhile
				failures[i] = err
			}
		})
	}
	releases.Wait()
	if err := cmp.Or(failures...); err != nil {
		return &occurrence.UnknownOutcomeError{Op: "claim", Err: errkind.Without(err)}
	}
	return nil
}
