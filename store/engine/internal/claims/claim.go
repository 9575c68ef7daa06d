package claims

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A Claimer carries out the claims of one handle. Don't copy it after its first use.
//
// A claim takes the due jobs with the highest priority, within the limits of their triggers: the concurrency, the rate, the named
// limits, and one job at a time for each order key. Within a priority, queues take turns (turns.go), and within a trigger its limit keys
// do (keyturns.go). Idle workers keep polling, so the cost of a claim must follow what it takes. It must not grow with the number of
// queues, triggers or keys, of finished jobs, or of jobs that wait.
//
// # Steps
//
//  1. Search, without a transaction (search.go). A probe reads the first job of a trigger in each unfinished phase, and so tells
//     whether the trigger has a due job and room for it (probe.go). In a small scope, one read probes all triggers. In a large one,
//     the process keeps a list of due triggers (duelist.go). The search adds what a part of the wake index shows, and probes the
//     first ones (large.go, wake.go, ready.go). It leaves out what named limits hold back, and finds the next keys that have room
//     (named_search.go, keyscan.go). If no trigger is due, the claim goes to step 7.
//  2. Make a batch of the triggers that come first, about one for each job that is asked for (batches.go).
//  3. Lock the rows of the batch's triggers, and read a window of candidates from the due index (candidates.go). Then read what
//     holds them back: named limits, which it locks too (named.go), live leases, and earlier jobs with their order keys (limits.go,
//     compensations.go).
//  4. Let [queuerules.DecideClaim] pick. If a better job can lie beyond a window, go back to step 3 (window.go). If it can be in
//     a trigger outside the batch, or there is no pick, go back to step 2.
//  5. Lock the picked jobs, and write their leases (take.go). A job that has used up its attempts is quarantined instead. A job that
//     is locked or has changed is skipped. Both leave room, so the claim goes back to step 3.
//  6. Commit, and return the leases.
//  7. If there are none, run the steps of the sweeps that are due, and search again if these ask for it, or if keys are
//     left to look at (keyrounds.go). Then wait for a notice or for the next due time, and begin again, until the request's Wait is over.
//
// [claim.execute] has steps 3 to 5. Two of the sweeps also run before step 1, because a busy worker never gets to step 7. A claim
// for a worker in another process differs in steps 4, 5 and 7: see [remoteWorker].
//
// # Invariants
//
//   - A job is leased only under the locks of its trigger and of its own row, and only if its entry in the due index is still the
//     one that was picked. The search and the hints in [scopeState] can delay a job, but they can't lease a wrong one.
//   - Recording and settling don't lock the trigger. So its row can't have the exact number of leases, and has an upper bound. Claims
//     raise the bound, and count the leases only when it comes near the limit.
//   - A claim asks the driver to skip a picked job that is locked, because a handler's transaction can hold that lock for long. For the
//     exception see busy.go. It waits for the lock of a trigger or a limit only if the request has no Wait, and takes these locks in
//     the order of their keys.
//   - A large scope finds a job only by its entry in the wake index, and no claim reads a blocked job. So every write of a job sets
//     its entry, and whoever ends a job unblocks the next one of its order key.
//
// # Other designs
//
// Many queues only lock the first free rows, with SKIP LOCKED. That can't keep a limit: two claims would count the same leases, and
// both would take the last free slot. Hence the lock of the trigger. Within a process, the claims that can wait poll a scope one after
// another, so that they don't meet each other's locks.
//
// Claims used to probe every trigger of every queue, and to read the whole backlog of an order key. That needs no hints, but its cost
// grows with the tenants and with the backlogs. Small scopes are still probed in this way, because it takes only one read.
//
// An index of all ready jobs by priority and queue would spare the list. But each job would pay for its entry, and a claim would have
// to step over the backlogs of full triggers and of other workers.
type Claimer struct {
	handle      *txn.Handle
	cache       *Cache
	views       *jobqueue.Views
	host        jobhost.Host // the jobs that workers run on this handle
	waiting     waitingRoom  // the claims of remote workers that wait on it
	definitions definitionSweep
	panics      txn.LatePanic // of the looks for cancelled jobs
}

// New returns the claimer of a handle.
func New(h *txn.Handle, cache *Cache, views *jobqueue.Views) Claimer {
	return Claimer{handle: h, cache: cache, views: views}
}

// Claim is [occurrence.Queue.ClaimOccurrences] for a checked request.
func (cl *Claimer) Claim(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	cl.panics.Raise()
	cl.handle.AdvanceBackfill(ctx)
	req.Max = max(req.Max, 1)
	if err := cl.defineLimits(ctx, req); err != nil {
		return nil, err
	}
	marks := port.MarksOf(ctx)
	if req.Remote.IsSet() && marks.RemoteBytes == 0 { // a wrapper has replaced the context
		marks.RemoteBytes = port.RemoteClaimBytes
		marks.NoIsolation = true // nothing says any more that the name stands for one process
	}
	who := claimant{rounds: &keyRounds{}}
	if marks.RemoteBytes > 0 {
		who.remote = newRemoteWorker(req, marks.RemoteBytes)
		who.remote.isIsolated = !marks.NoIsolation
		if req.Wait > 0 && !cl.handle.Joined {
			return cl.waiting.claim(ctx, cl.handle, cl, req, who.remote)
		}
		marks.Link.OfferBacklogs(backlogs{source: cl.SourceOf(req.Scope), request: req})
	} else {
		cl.host.OnRoom(cl.handle.Shared.Signals.WakeAll)
		who.link = marks.Link.Connect(&cl.host, cancellations{cl, req})
		who.link.OfferBacklogs(backlogs{source: cl.SourceOf(req.Scope), request: req})
		who.link.OfferHurry(func() (<-chan struct{}, func()) {
			return cl.handle.Shared.Signals.Listen(jobqueue.HurryNotice(req.Scope.EventStore))
		})
	}
	var pauses lockPauses
	return txn.UntilFound(ctx, cl.handle.DB, cl.handle.Shared, jobqueue.Notice(req.Scope.EventStore), req.Wait, func() ([]occurrence.Claimed, time.Duration, error) {
		claimed, next, err := txn.InTurn(ctx, cl.handle.Shared, turnOf(req.Scope), req.Wait, cl.handle.Settlement != nil,
			func() ([]occurrence.Claimed, time.Duration, error) { return cl.Poll(ctx, req, who) })
		if len(claimed) == 0 {
			who.link.Withdraw(nil)
		}
		next, err = pauses.after(next, err)
		return claimed, next, err
	})
}

func (cl *Claimer) defineLimits(ctx context.Context, req occurrence.ClaimOccurrences) error {
	return cl.cache.definitions.Apply(ctx, cl.handle, &cl.cache.limits, req)
}

// sweepKeys deletes unused keys of named limits, if a step is due.
func (cl *Claimer) sweepKeys(ctx context.Context, eventStore string, now time.Time) error {
	if cl.handle.Joined || cl.cache.limits.Of(eventStore).IsEmpty() {
		return nil
	}
	return cl.cache.unusedKeys.Step(ctx, cl.handle.DB, eventStore, now)
}

// Poll leases due jobs, without waiting for any. If it finds none, next is how long it takes until there can be one. The error is
// errTriggerLocked if it is worth trying again soon.
func (cl *Claimer) Poll(ctx context.Context, req occurrence.ClaimOccurrences, who claimant) (claimed []occurrence.Claimed, next time.Duration, err error) {
	state := cl.stateOf(req.Scope)
	began := time.Now()
	who.rounds.beginStep()
	if req.Wait > 0 { // the call can last for long
		if err := cl.defineLimits(ctx, req); err != nil {
			return nil, 0, err
		}
	}
	if _, err := cl.sweepGiveUps(ctx, req, state, false); err != nil {
		return nil, 0, err
	}
	if _, err := cl.repairTimes(ctx, state); err != nil {
		return nil, 0, err
	}
	jobs := leaser{source: cl.SourceOf(req.Scope), history: &state.history, unusedKeys: &cl.cache.unusedKeys}
	for {
		claimed, next, err = jobs.claimDue(ctx, req, who)
		hasFailed := err != nil && !errors.Is(err, errTriggerLocked)
		if len(claimed) > 0 || hasFailed {
			return claimed, next, err
		}
		// A caller may stop at the first empty result, so the sweeps run before it is returned.
		hasCompensations, sweepErr := cl.sweepGiveUps(ctx, req, state, true)
		if sweepErr != nil {
			return nil, 0, sweepErr
		}
		hasMoreQueues, sweepErr := cl.sweepDefinitions(ctx, req)
		if sweepErr != nil {
			return nil, 0, sweepErr
		}
		hasRepairs, sweepErr := cl.repairTimes(ctx, state)
		if sweepErr != nil {
			return nil, 0, sweepErr
		}
		if limits.DefinesAny(req) {
			next = min(next, limits.ConfirmEvery)
		}
		switch hasMoreKeys := who.rounds.advance(); {
		case hasCompensations, hasMoreQueues, hasRepairs:
		case !hasMoreKeys:
			return nil, who.rounds.finish(next), err
		case req.Wait > 0:
			return nil, who.rounds.pause(began, next), err
		}
	}
}

// Sweep implements [longpoll.Poller].
func (cl *Claimer) Sweep(ctx context.Context, req occurrence.ClaimOccurrences) (mustPoll bool, err error) {
	if err := cl.defineLimits(ctx, req); err != nil {
		return false, err
	}
	hasCompensations, err := cl.sweepGiveUps(ctx, req, cl.stateOf(req.Scope), false)
	if err != nil || hasCompensations {
		return hasCompensations, err
	}
	return cl.sweepDefinitions(ctx, req)
}
