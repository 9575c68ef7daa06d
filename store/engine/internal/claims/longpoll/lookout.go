package longpoll

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/claims/lease"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Idle workers can all differ, as when each tenant has its own. Then each group of the [Room] has one claim, and would poll by
// itself. So the groups of an event store share a lookout: one search of all its queues and kinds, which leases nothing. A group
// polls only if the report of that search has a due job for it. Whichever claim finds the report outdated makes the next one.

// groupsForLookout is how many groups an event store must have before a lookout saves statements.
const groupsForLookout = 3

// A report is the result of the lookout's search. It does not change once it is shared.
type report struct {
	beganAt uint64 // by Room.clock
	lull    lull
	search.Overview
}

func (r *report) mayHaveJobFor(req occurrence.ClaimOccurrences) bool {
	return r.IsPartial || slices.ContainsFunc(r.Due[req.Scope], func(kind string) bool { return search.WantsKind(req, kind) })
}

// answers reports whether a claim can go by the report. r can be nil. The claim has been listening for notices since listensAt.
func (r *report) answers(req occurrence.ClaimOccurrences, listensAt uint64) bool {
	switch {
	case r == nil:
		return false
	case r.beganAt > listensAt: // the claim hears of any later change itself
		return true
	case r.mayHaveJobFor(req): // a poll is never wrong, so busy groups need no new search for each notice
		return time.Now().Before(r.lull.until)
	}
	return !r.lull.isOver()
}

func (all *waitingGroups) setReport(r *report) {
	if old := all.report.Swap(r); old != nil {
		old.lull.stopListening()
	}
}

// askLookout returns a report that has nothing for the claim, or nil if the claim must poll. Its group listens for notices already.
func (w *waiter) askLookout(ctx context.Context, all *waitingGroups) (allClear *report, err error) {
	groups := w.room.countGroups(all)
	if groups < groupsForLookout || slices.ContainsFunc(w.request.Triggers, jobstep.IsFlow) { // the search leaves flows out
		return nil, nil
	}
	r, err := w.currentReport(ctx, all, groups)
	if err != nil || r == nil || r.mayHaveJobFor(w.request) {
		return nil, err
	}
	if mustPoll, err := w.poller.Sweep(ctx, w.request); err != nil || mustPoll {
		return nil, err
	}
	return r, nil
}

// currentReport returns a report that answers the claim, or nil if its time is over before there is one.
func (w *waiter) currentReport(ctx context.Context, all *waitingGroups, groups int) (*report, error) {
	listensAt := w.room.clock.Add(1)
	if r := all.report.Load(); r.answers(w.request, listensAt) {
		return r, nil
	}
	// The search shares its hints with the claims for the whole event store, so it takes its turn among them.
	whole := countersign.Scope{EventStore: w.request.Scope.EventStore}
	var r *report
	_, _, err := txn.InTurn(ctx, w.handle.Shared, lease.TurnOf(whole), w.patience(), false, func() (_ []struct{}, _ time.Duration, err error) {
		r = all.report.Load()
		if r.answers(w.request, listensAt) {
			return nil, 0, nil
		}
		r, err = w.lookOut(ctx, whole, jobqueue.SmallScope+groups)
		if err == nil {
			all.setReport(r)
		}
		return nil, 0, err
	})
	return r, err
}

// lookOut makes a report of an event store. It gives up beyond most due kinds: the polls of the groups are cheaper then.
func (w *waiter) lookOut(ctx context.Context, whole countersign.Scope, most int) (_ *report, err error) {
	r := &report{lull: w.listen(whole.EventStore)}
	r.beganAt = w.room.clock.Add(1)
	defer func() {
		if err != nil {
			r.lull.stopListening()
		}
	}()
	r.Overview, err = search.FindAll(ctx, w.poller.SourceOf(whole), whole, most)
	if err != nil {
		return nil, err
	}
	r.lull.until, err = w.endOfLull(ctx, r.Next)
	return r, err
}
