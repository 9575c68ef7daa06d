package occurrence

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/runner"
)

// shortGap is the longest gap of a rate limit that a drain waits for without a RateLimitWait. A limit of ten jobs a
// second spreads its jobs out, so a call that never waited would run only one of them.
const shortGap = time.Second

// A claim that doesn't wait finds nothing while another instance has locked the kind. So before a drain leaves due jobs
// behind, it looks again.
const (
	maxExtraLooks  = 2
	extraLookPause = 25 * time.Millisecond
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
	extraLooks int       // in a row, for due jobs that no rate limit holds back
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
		d.extraLooks = 0
	}
	if found || err != nil {
		return 0, err
	}
	return d.untilNextLook()
}

// untilNextLook follows a claim that has found nothing. It returns how long to wait for the due jobs that are
// left, or [runner.Idle].
func (d *draining) untilNextLook() (time.Duration, error) {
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
	pause, isLimited := untilNextJob(left, d.extraLooks > 0)
	switch {
	case isLimited && pause == 0: // the limit may allow the job only since the claim
		d.extraLooks++
		return 0, nil
	case isLimited && d.mayWait(pause):
		d.extraLooks = 0
		return d.waitForRate(pause), nil
	case d.extraLooks < maxExtraLooks:
		d.extraLooks++
		return extraLookPause, nil
	}
	d.warnOfUnusedRate(left)
	return runner.Idle, nil
}

// waitForRate tells the drain why the worker pauses, and returns the pause.
func (d *draining) waitForRate(pause time.Duration) time.Duration {
	d.hasWaited = true
	d.part.NoteWork()
	d.outside.noteWait(pause)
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
