package occurrence

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/runner"
)

// An ordinary claim takes the jobs of all kinds in the order of their recording, so one kind's backlog would keep all
// later jobs out. One rule prevents that: while the ordinary claims are behind, the worker claims the kinds that they
// don't serve into spare slots. A kind is a trigger in all queues. Flows and compensations are kinds too.
//
// A worker with the default concurrency has [maxSpare] slots on top of its ordinary ones. A larger worker reserves a
// few of its own, and its spare jobs can also take slots that become free, up to maxSpare in all. Any other worker has
// no spare slot, and keeps the order.
//
// # Steps
//
//  1. The worker is behind while it has no ordinary slot free, or its ordinary claims leave due jobs. The first spare
//     claim is due after [sparePause].
//  2. A spare claim leaves out the kinds of the last ordinary claim, and a kind that holds most ordinary slots.
//  3. If it leaves due jobs too, its kinds are left out of the next one, which is due at once. So a second backlog
//     hides no third kind.
//  4. If it leaves no job, the worker goes back to step 2 after sparePause, or as soon as a spare job has ended or a
//     rate limit lets one of its kinds go on.
//
// # Invariants
//
//   - Up to [maxKept] spare slots are kept while kinds run no job. They go only to a kind that holds fewer slots than
//     are left. So a second kind that hangs stops no third.
//   - A spare claim does not wait, so it never has to be cancelled, which could lose its leases.
//   - While ordinary slots are free, spare claims take at most a quarter of the time, and never follow each other.
//   - A spare claim differs from the others only in Triggers, Max and Wait. So the store learns all definitions.
const (
	maxSpare   = 8
	maxKept    = 3
	sparePause = 400 * time.Millisecond // at most jobhost.AskAgain, for a job that must run alone

	stalledAfter        = 2 * time.Second // without a new job in a full worker
	stalledWarningPause = 10 * time.Minute
)

// slotCounts has the number of a run's slots, and how many of them running handlers hold. run.mu guards it.
type slotCounts struct {
	total, reserved, spareLimit int // all slots; those only for spare jobs; the maximum of spare jobs
	ordinary, spare             int // the slots that ordinary and spare jobs hold now
}

// newSlotCounts divides a worker's slots into ordinary and spare ones. kinds is the number of its job kinds, and
// concurrency is that of its options, where 0 is the default.
func newSlotCounts(kinds, concurrency int) slotCounts {
	switch {
	case concurrency == 0:
		return slotCounts{total: DefaultConcurrency + maxSpare, reserved: maxSpare, spareLimit: maxSpare}
	case concurrency <= DefaultConcurrency || kinds == 1:
		return slotCounts{total: concurrency}
	}
	reserved := min(max(kinds-1, concurrency/25), concurrency-DefaultConcurrency, maxSpare)
	return slotCounts{total: concurrency, reserved: reserved, spareLimit: maxSpare}
}

// add changes the count for the task's sort of slot: n is 1 when the task takes its slot, and -1 when it frees it.
func (s *slotCounts) add(t *task, n int) {
	if t.isSpare {
		s.spare += n
	} else {
		s.ordinary += n
	}
}

func (s *slotCounts) freeOrdinary() int { return s.total - s.ordinary - max(s.spare, s.reserved) }

// spareClaims schedules the claims that fill spare slots with the job kinds that a backlog keeps out. Only the
// goroutine that claims uses it.
type spareClaims struct {
	dueAt      time.Time // when the next spare claim is due; zero unless the worker is behind
	restsUntil time.Time // until then, no spare claim is sent while ordinary slots are free
	tokenAt    time.Time // when a rate limit allows a job that a spare claim has left; zero if none waits for one
	served     []string  // the kinds of the last claim, if that was an ordinary one and has left due jobs
	passed     []string  // the kinds of spare claims that have left due jobs; the next one skips them

	askedAt, warnedAt time.Time // when [run.warnIfShutOut] last asked the store, and last warned
}

// fallBehind schedules the first spare claim after [sparePause], unless one is scheduled already.
func (c *spareClaims) fallBehind() {
	if c.dueAt.IsZero() {
		c.dueAt = time.Now().Add(sparePause)
	}
}

// afterOrdinaryClaim records whether an ordinary claim has left due jobs, and so whether spare claims are needed. Other
// workers can cut a claim short, so one that seems to have left nothing does not reset the schedule at once.
func (c *spareClaims) afterOrdinaryClaim(claimed []*task, hasMore bool) {
	c.served = c.served[:0]
	if hasMore {
		c.served = appendKinds(c.served, claimed)
		c.fallBehind()
	} else if time.Since(c.dueAt) > sparePause {
		c.dueAt, c.passed = time.Time{}, nil
	}
}

// afterSpareClaim chooses when the next spare claim is due: see steps 3 and 4.
func (c *spareClaims) afterSpareClaim(asked int, claimed []*task, report *jobhost.Report, began time.Time) {
	now := time.Now()
	c.served, c.restsUntil = nil, now.Add(3*now.Sub(began))
	if report != nil && report.UntilToken > 0 {
		c.tokenAt = now.Add(report.UntilToken)
	} else if len(c.passed) == 0 && !began.Before(c.tokenAt) { // an empty claim has no report, and can come too early
		c.tokenAt = time.Time{}
	}
	switch {
	case leavesDueJobs(asked, claimed, report):
		c.dueAt, c.passed = now, appendKinds(c.passed, claimed)
	case !c.tokenAt.IsZero() && c.tokenAt.Sub(now) < sparePause:
		c.dueAt, c.passed = c.tokenAt, nil
	default:
		c.dueAt, c.passed = now.Add(sparePause), nil
	}
}

// appendKinds adds the kinds of tasks to a list that has each kind once.
func appendKinds(kinds []string, tasks []*task) []string {
	for _, t := range tasks {
		if !slices.Contains(kinds, t.Trigger) {
			kinds = append(kinds, t.Trigger)
		}
	}
	return kinds
}

// leavesDueJobs reports whether a claim that has asked for so many jobs may have left others that are due.
func leavesDueJobs(asked int, claimed []*task, report *jobhost.Report) bool {
	if report != nil {
		return report.HasMore
	}
	size := 0
	for _, t := range claimed {
		size += len(t.Payload)
	}
	return len(claimed) >= asked || size >= jobhost.RemoteClaimBytes/2 // a server also limits the bytes of a claim
}

// claimSpareJobs makes the spare claims that are due. It returns how long to wait before the next call.
func (r *run) claimSpareJobs(ctx context.Context) (wait time.Duration, err error) {
	c := &r.spareClaims
	if len(r.claim.Triggers) == 1 {
		return claimWait, nil
	}
	for !c.dueAt.IsZero() && ctx.Err() == nil {
		if len(c.passed) == 0 && r.hasSpareJobEnded.Swap(false) {
			c.dueAt = time.Now()
		}
		if wait := time.Until(c.dueAt); wait > 0 {
			return wait, nil
		}
		req, shutOut := r.planSpareClaim()
		if req.Max == 0 {
			r.warnIfShutOut(ctx, shutOut)
			return sparePause, nil
		}
		if err := r.sendSpareClaim(ctx, req); err != nil {
			return 0, err
		}
	}
	return sparePause, nil
}

// planSpareClaim returns the next spare claim, and counts its slots as taken, so that the [intake] leaves them free.
// If its Max is 0, there is none now. shutOut then has the kinds that run no job, if the worker is full and stalled.
func (r *run) planSpareClaim() (req ClaimOccurrences, shutOut []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c, s := &r.spareClaims, &r.slots
	isOrdinaryNext := s.freeOrdinary() > 0 && (len(c.served) == 0 || time.Now().Before(c.restsUntil))
	if isOrdinaryNext || len(r.tasks) >= maxUnsettled+r.o.Concurrency {
		return req, nil
	}
	held := r.runningByKind()
	kinds := slices.DeleteFunc(slices.Clone(r.claim.Triggers), func(kind string) bool {
		return slices.Contains(c.served, kind) || 2*held[kind] > r.o.Concurrency
	})
	holdingFewer := func(kinds []string, slots int) []string {
		return slices.DeleteFunc(slices.Clone(kinds), func(kind string) bool { return held[kind] >= slots })
	}
	free := min(s.spareLimit-s.spare, max(s.reserved-s.spare, 0)+max(r.claimableSlots(), 0))
	if free <= 0 {
		if time.Since(r.lastStart) < stalledAfter {
			return req, nil
		}
		return req, holdingFewer(r.claim.Triggers, 1)
	}
	req = r.claim
	req.Wait = 0
	if req.Max = free - min(len(holdingFewer(kinds, 1)), maxKept); req.Max <= 0 {
		req.Max, kinds = 1, holdingFewer(kinds, free)
	}
	req.Triggers = slices.DeleteFunc(kinds, func(kind string) bool { return slices.Contains(c.passed, kind) })
	s.spare += req.Max
	return req, nil
}

// sendSpareClaim sends a claim of [run.planSpareClaim], and starts its jobs.
func (r *run) sendSpareClaim(ctx context.Context, req ClaimOccurrences) (err error) {
	var claimed []*task
	var report *jobhost.Report
	began := time.Now()
	if len(req.Triggers) > 0 { // without any, it would take all kinds
		claimed, report, err = r.claimTasks(ctx, req, true)
	}
	r.mu.Lock()
	r.slots.spare -= req.Max
	r.mu.Unlock()
	r.spareClaims.afterSpareClaim(req.Max, claimed, report, began)
	startTasks(ctx, claimed)
	if errors.Is(err, runner.ErrBusy) { // a claim that can wait doesn't report that either
		return nil
	}
	return err
}

// runningByKind counts the running handlers of each kind. The caller holds r.mu.
func (r *run) runningByKind() map[string]int {
	held := map[string]int{}
	for t := range r.tasks {
		if t.state.get() == taskRunning {
			held[t.Trigger]++
		}
	}
	return held
}

// warnIfShutOut logs the job kind that holds most slots, if the kinds in shutOut have jobs that could start. If the
// store can't tell that, as a remote one can't, it assumes that they have.
func (r *run) warnIfShutOut(ctx context.Context, shutOut []string) {
	c := &r.spareClaims
	if len(shutOut) == 0 || time.Since(c.warnedAt) < stalledWarningPause || time.Since(c.askedAt) < stalledAfter {
		return
	}
	c.askedAt = time.Now()
	asking, cancel := context.WithTimeout(ctx, stalledAfter)
	defer cancel()
	if mayWait, err := r.link.MayHaveJobs(asking, shutOut); err != nil || !mayWait { // renewals report such errors
		return
	}
	c.warnedAt = time.Now()
	r.mu.Lock()
	held := r.runningByKind()
	r.mu.Unlock()
	kind := slices.MaxFunc(r.claim.Triggers, func(a, b string) int { return held[a] - held[b] })
	r.o.Logger.WarnContext(ctx, "worker: all places are taken, so jobs of other kinds can't start: "+
		"limit this kind, or raise WorkerOptions.Concurrency", "trigger", kind, "places", held[kind])
}
