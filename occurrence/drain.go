package occurrence

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/runner"
)

// shortGap is the longest gap of a rate limit that a drain waits for without a RateLimitWait. A limit of ten jobs a
// second spreads its jobs out, so a call that never waited would run only one of them.
const shortGap = time.Second

// A claim that doesn't wait finds nothing while another instance has locked the kind. So before a drain leaves due jobs
// behind, it polls again.
const (
	maxExtraPolls  = 2
	extraPollPause = 25 * time.Millisecond
)

// drainer keeps the embedded field of [Worker] unexported.
type drainer = runner.Drainer

// drain is the worker's part in app.Service.RunDue. It has the claims and the tasks of [Worker.Run].
func (w *Worker) drain(part *runner.Part) error {
	r, err := w.prepare(part.Claiming)
	if err != nil {
		return err
	}
	r.part = part
	r.claim.Wait = 0
	r.deadline = newDeadline(part.IsOutOfTime)
	r.outside = &outsideJobs{streak: &part.Outside}
	end := r.begin(part.Claiming)
	defer end()
	defer context.AfterFunc(part.Handling, r.stopTasks)() // also while a claim is under way
	now := time.Now()
	d := draining{run: r, began: now, foundAt: now}
	err = part.Run(d.step, r.warnOfClaim)
	if overrun := r.endDrain(); overrun != nil {
		return overrun
	}
	return err
}

// A draining has what the steps of a worker's drain remember.
type draining struct {
	*run
	began      time.Time
	foundAt    time.Time // when a claim has last got a job
	extraPolls int       // in a row, for due jobs that no rate limit holds back
	hasWaited  bool      // for a rate limit
}

// step is the [runner.Step] of a worker.
func (d *draining) step() (next time.Duration, err error) {
	if d.newJobs != nil {
		hasTaken, err := runner.TakeNewJobs(d.part.Claiming, d.newJobs, d.o.Logger)
		if hasTaken { // the jobs can be for any worker
			d.part.NoteProgress()
			d.part.NoteWork()
		}
		if d.part.Claiming.Err() != nil {
			return runner.Idle, nil
		}
		if err != nil || len(d.handlers) == 0 {
			return runner.Idle, err
		}
	}
	found, err := d.claimSome(d.part.Claiming)
	if found {
		d.foundAt = time.Now()
		d.extraPolls = 0
	}
	if found || err != nil {
		return 0, err
	}
	return d.untilNextPoll()
}

// untilNextPoll returns how long to wait for the due jobs that are left, or [runner.Idle]. Call it after a claim that
// has found nothing.
func (d *draining) untilNextPoll() (time.Duration, error) {
	if pause := time.Until(d.nextToken); pause > 0 && d.mayWait(pause) {
		return d.waitForRate(pause), nil
	}
	if d.part.HasTasks() || d.part.Claiming.Err() != nil { // backlogs are costly to count, and another step follows
		return runner.Idle, nil
	}
	left, err := d.link.FindBacklogs(d.part.Storing)
	if len(left) == 0 {
		return runner.Idle, err
	}
	pause, isLimited := untilNextJob(left, d.extraPolls > 0)
	switch {
	case isLimited && pause == 0: // the limit may allow the job only since the claim
		d.extraPolls++
		return 0, nil
	case isLimited && d.mayWait(pause):
		d.extraPolls = 0
		return d.waitForRate(pause), nil
	case d.extraPolls < maxExtraPolls:
		d.extraPolls++
		return extraPollPause, nil
	}
	d.warnOfUnusedRate(left)
	return runner.Idle, nil
}

// waitForRate tells the drain why the worker pauses, and returns the pause.
func (d *draining) waitForRate(pause time.Duration) time.Duration {
	d.hasWaited = true
	d.part.NoteWork()
	d.outside.addWait(pause)
	return pause
}

// mayWait reports whether the drain stays open for a job that can begin after a pause.
func (d *draining) mayWait(pause time.Duration) bool {
	if end, ok := d.part.Claiming.Deadline(); ok && pause >= time.Until(end) {
		return false
	}
	isGettingJobs := time.Since(d.foundAt) < 2*shortGap // in a test, the store's clock can stand still
	return (pause <= shortGap && isGettingJobs) || pause < d.o.RateLimitWait-time.Since(d.began)
}

// endDrain returns when all tasks have stored their outcomes. It abandons the handlers that outlast their time, and
// returns an [*OverrunError] for them. Their jobs are given back, because a frozen process renews no lease.
func (r *run) endDrain() error {
	var ending sync.WaitGroup
	defer ending.Wait()
	ending.Go(func() { r.recovery.Finish(r.ctx, r.o.Logger) })
	if r.waitUntil(r.part.Awaiting.Done()) {
		return nil
	}
	running := r.runningTasks()
	for _, t := range running {
		ending.Go(func() { t.abandon(r.part.Patience) })
	}
	r.waitUntil(nil)
	return overrunOf(running)
}

// minRateBacklog is how many jobs must wait for a rate limit before a drain warns. Fewer are a peak, which the next
// calls work off.
const minRateBacklog = 20

// warnOfUnusedRate logs once in a call if the drain leaves many jobs behind, although their rates would allow more
// than the one job that each call begins.
func (d *draining) warnOfUnusedRate(left []jobhost.Backlog) {
	if d.o.RateLimitWait > 0 {
		return
	}
	byLimit := map[string]int{} // the jobs of all kinds and queues that share a named limit
	for _, b := range left {
		if !d.hasUnusedRate(b) {
			continue
		}
		waiting := b.Jobs
		if name := b.Gaps.SharedLimit; name != "" {
			byLimit[name] += b.Jobs
			waiting = byLimit[name]
		}
		if waiting < minRateBacklog {
			continue
		}
		d.part.RateWarning.Do(func() {
			log := jobhost.WithTenant(d.o.Logger, b.Scope)
			log.WarnContext(d.ctx, "worker: jobs pile up, because their rate limit lets each call of RunDue begin only one: "+
				"give the rate limit a Burst, or set WorkerOptions.RateLimitWait", "trigger", b.Trigger)
		})
		return
	}
}

// hasUnusedRate reports whether a Burst or a RateLimitWait would let calls that come each minute begin more jobs.
func (d *draining) hasUnusedRate(b jobhost.Backlog) bool {
	// After slow jobs, the rest of a gap is short enough to wait for. Then the drain has used the rate until
	// its deadline.
	isUsed := d.hasWaited && b.Wait <= shortGap
	return b.Wait > 0 && !isUsed && b.Gaps.WithoutBurst > shortGap && b.Gaps.Longest < time.Minute
}

// An outsideJobs tells a drain for how long outside jobs have kept it open: see [runner.Drain]. Only the goroutine that
// claims uses it.
type outsideJobs struct {
	streak *runner.Streak

	// These say which sorts of jobs the worker has claimed among the kinds that have a rate limit or a named limit.
	hasLimitedOutside bool
	hasLimitedInside  bool
}

// isOutside reports whether no schedule, job or publication has recorded a job.
func (t *task) isOutside() bool {
	return t.Kind != Scheduled && !t.part.Own.HasJob(t.Cause, t.Trigger, t.IdempotencyID)
}

// withOwnWork returns the context for the task's handler. What an inside job records with it is inside work too.
func (t *task) withOwnWork(ctx context.Context) context.Context {
	if t.outside == nil || t.isInStreak {
		return ctx
	}
	return runner.WithOwnWork(ctx, &t.part.Own)
}

// addClaim adds the outside jobs of a claim to the streak. [task.finish] removes them.
func (o *outsideJobs) addClaim(tasks []*task, askedAt time.Time) {
	if o == nil {
		return
	}
	jobs := 0
	var waited time.Duration
	for _, t := range tasks {
		isLimited := t.claim.Definitions[t.Trigger].RateLimit.Count > 0 || t.hasNamedLimits()
		if !t.isOutside() {
			o.hasLimitedInside = o.hasLimitedInside || isLimited
			continue
		}
		o.hasLimitedOutside = o.hasLimitedOutside || isLimited
		t.isInStreak = true
		jobs++
		// A job that has run before may have slept or snoozed since then. So its age counts only under a limit.
		if t.Epoch == 1 || isLimited {
			waited = max(waited, t.ageAtClaim())
		}
	}
	if jobs > 0 {
		o.streak.Join(jobs, askedAt, waited)
	}
}

// ageAtClaim returns the time from the job's first due time to its claim. Both times are by the store's clock, which
// can differ from that of the process.
func (t *task) ageAtClaim() time.Duration {
	claimedAt := t.LeaseUntil.Add(-t.o.Lease)
	return min(claimedAt.Sub(t.RecordedAt), claimedAt.Sub(t.NotBefore))
}

// addWait adds a wait for a rate limit to the streak. The streak bridges a short wait by itself, once the job begins.
//
// A long wait must count while it lasts, when the worker doesn't know the next job yet. So it counts unless all limited
// jobs so far were inside jobs. A wrong guess can't keep the drain open for ever, because RateLimitWait ends such
// waits.
func (o *outsideJobs) addWait(pause time.Duration) {
	if pause > shortGap && (o.hasLimitedOutside || !o.hasLimitedInside) {
		o.streak.Wait(pause)
	}
}
