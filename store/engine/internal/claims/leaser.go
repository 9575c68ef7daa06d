package claims

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A leaser leases the jobs of one scope.
type leaser struct {
	source
	history    *history
	unusedKeys *limits.Sweep
}

// A claimant is the worker that a call is for. At most one of link and remote is set.
type claimant struct {
	link   *jobhost.Link // to a worker of this process
	remote *remoteWorker
	rounds *keyRounds
}

// claimDue searches, and runs one transaction for each batch of due triggers until one of them has leased jobs. If it finds none, it
// returns how long it takes until there can be one. The error is errTriggerLocked if it is worth trying again soon.
func (l leaser) claimDue(ctx context.Context, req occurrence.ClaimOccurrences, who claimant) ([]occurrence.Claimed, time.Duration, error) {
	if slots := who.link.Slots(); slots.Free != nil && l.handle.Remote { // the transaction counts them again when it has its locks
		req.Max = min(max(slots.Free(), l.history.expectedJobs()), slots.Total)
	}
	if claimed, err := l.claimPending(ctx, req, who); len(claimed) > 0 || err != nil {
		return claimed, time.Hour, err
	}
	s := newSearch(l.source, req, who.rounds)
	s.mayExpectRoom = true
	defer s.restoreStalled()
	var locked error
	for {
		batches, err := s.nextBatches(ctx)
		if err != nil {
			return nil, 0, err
		}
		if len(batches) == 0 {
			l.history.warnings.warn(port.MarksOf(ctx).Logger, req, max(who.link.Slots().Total, req.Max), s.full)
			return nil, s.next, locked
		}
		c, err := l.leaseBatch(ctx, req, who, batches[0])
		if err == nil {
			c.noteRoom(l.state, s.obstacles.full[jobhost.NamedLimits])
		}
		switch {
		case canWaitOut(req, err):
			return nil, s.next, errTriggerLocked
		case err != nil:
			return nil, 0, err
		case len(c.claimed) > 0:
			c.noteServed(l.state)
			l.handle.Shared.FoundWork(jobqueue.Notice(req.Scope.EventStore))
			if l.usesPending() {
				l.state.keepPending(req.Triggers, batches[1:])
			}
			c.addObstacles(&s.obstacles)
			who.link.SetReport(c.report(s.obstacles, len(batches) > 1 || locked != nil))
			return c.claimed, s.next, nil
		case c.hasGivenUp, c.mustSearchAgain: // a compensation or another job is due, where the search may have passed
			s.restart()
			continue
		case c.isContended:
			locked = errTriggerLocked
		}
		c.noteEmpty(s)
	}
}

// usesPending reports whether claims pass their batches on. Those in a user's transaction don't.
func (l leaser) usesPending() bool { return l.handle.Partition != nil && l.handle.Settlement == nil }

// claimPending tries the next pending batch. If that has nothing, other workers have probably been to the rest too, so it drops them.
func (l leaser) claimPending(ctx context.Context, req occurrence.ClaimOccurrences, who claimant) ([]occurrence.Claimed, error) {
	if !l.usesPending() {
		return nil, nil
	}
	due, ok := l.state.takePending(req.Triggers)
	if !ok {
		return nil, nil
	}
	c, err := l.leaseBatch(ctx, req, who, due)
	if err == nil && len(c.claimed) > 0 {
		c.noteServed(l.state)
		who.link.SetReport(c.report(obstacles{}, true))
		return c.claimed, nil
	}
	l.state.keepPending(req.Triggers, nil)
	if canWaitOut(req, err) {
		return nil, errTriggerLocked
	}
	return nil, err
}

// canWaitOut reports whether err only says that the store is busy, and the request has time for another poll.
func canWaitOut(req occurrence.ClaimOccurrences, err error) bool {
	_, isBusy := errors.AsType[*store.BusyError](err)
	return isBusy && req.Wait > 0
}

// leaseBatch leases jobs of a batch of triggers. It returns the claim that has committed. It needs more
// than one transaction only if it finds nothing but a backlog to block, and that is too long for one.
func (l leaser) leaseBatch(ctx context.Context, req occurrence.ClaimOccurrences, who claimant, b batch) (*claim, error) {
	storeID, err := l.handle.Shared.StoreID(ctx, l.handle.DB, l.handle.Settlement != nil)
	if err != nil {
		return nil, err
	}
	for {
		begin, err := l.prepareClaim(ctx, req, who, b)
		if err != nil {
			return nil, err
		}
		c, err := runClaim(ctx, l.handle.DB, begin)
		if errors.Is(err, errIsolationChanged) {
			continue
		}
		if err != nil {
			return nil, err
		}
		if c.hasGivenUp {
			l.handle.Changed(jobqueue.Notice(req.Scope.EventStore))
		}
		c.noteKeys()
		if len(c.claimed) > 0 {
			c.history.lastJobs.Store(int64(len(c.claimed)))
		}
		if !c.book.IsEmpty() {
			l.unusedKeys.NoteTaken(len(c.claimed))
		}
		c.logQuarantines(port.MarksOf(ctx).Logger)
		for i := range c.claimed {
			c.claimed[i].AskedAt = c.began
			c.claimed[i].GlobalID = jobstep.GlobalID(storeID, c.claimed[i].ID)
		}
		if len(c.claimed) > 0 || c.blocked < maxBlocked {
			return c, nil
		}
	}
}

// runClaim runs the transaction of a claim, and returns the attempt that has committed. begin returns a new attempt. If a [locking]
// fails, it goes on with a more modest one.
func runClaim(ctx context.Context, db driver.Driver, begin func() *claim) (*claim, error) {
	c := begin()
	best := lockAtCommit
	if c.history.isBypassing.Load() {
		best = lockIfFree
	}
	isUsed := false
	body := func(ctx context.Context, tx driver.Tx) error {
		if isUsed {
			c = begin()
		}
		isUsed = true
		c.chooseLocking(tx, best)
		best = min(best, lockInQueue) // a repetition can't trust the rows of the search
		return c.run(ctx, tx)
	}
	for {
		err := c.history.busy.transact(ctx, db, c, body)
		_, isBusy := errors.AsType[*store.BusyError](err)
		switch {
		case err == nil:
			noteSkipped(&c.history.busy, c)
			c.history.isBypassing.Store(best == lockIfFree && c.isContended && len(c.claimed) > 0)
			return c, nil
		case isBusy && c.locking == lockInQueue:
			best = lockIfFree
		case isBusy && c.locking == lockAtCommit, errors.Is(err, errNeedsLock):
		default:
			return nil, err
		}
		c = begin()
		isUsed = false
	}
}

// prepareClaim returns the function that makes each attempt of a claim.
//
// If the database has partitions, it reads which limits the triggers have, so that a claim without any stays on one server. A claim
// that is under way at the moment when its kind gets its first limit can then miss that.
func (l leaser) prepareClaim(ctx context.Context, req occurrence.ClaimOccurrences, who claimant, b batch) (begin func() *claim, _ error) {
	var read *table.Read[schema.LimitedTriggerRow]
	begin = func() *claim {
		c := newClaim(req, who, b)
		c.history = l.history
		c.book = limits.NewBookWith(l.limits, req.Scope.EventStore)
		if read != nil {
			c.findLimitedTriggers()
			c.mustSearchAgain = c.book.NoteTriggers(read)
		}
		return c
	}
	if l.handle.Partition == nil {
		return begin, nil
	}
	read = begin().findLimitedTriggers()
	return begin, l.handle.DB.Read(ctx, &read.Read)
}
