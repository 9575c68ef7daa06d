package maintenance

import (
	"math"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
)

// A Task says when the steps of a sweep or a repair are due.
type Task struct {
	delay    time.Duration // before the first step of a process
	interval time.Duration // from the end of a round to the next step
	isEager  bool          // the first round has no pauses while there is nothing else to do
}

const never = time.Duration(math.MaxInt64)

var (
	// giveUps finds the quarantined jobs that still need their compensation.
	giveUps = Task{interval: time.Minute, isEager: true}

	// definitions applies the options that a deployment has changed to idle queues.
	definitions = Task{delay: time.Second, interval: never, isEager: true}

	// unusedKeys deletes the keys of named limits that have had no job for a while.
	unusedKeys = Task{delay: time.Second, interval: limits.KeptFor / 2}

	// lateTimes looks for jobs that were written while the clock was ahead. A process that ends within the delay could not wait for
	// their repair, so it reads nothing.
	lateTimes = Task{delay: occurrence.MaxLease, interval: 24 * time.Hour}

	// Schedules looks at all schedules of a large scope.
	Schedules = Task{interval: time.Minute, isEager: true}

	// clockRepair corrects the times of jobs or of the outbox. It has no pauses, and runs only on demand: see [ClockRepair].
	clockRepair = Task{}
)

// A Pacer spaces the steps of one task, and keeps them from overlapping. So it also guards the task's position. Its zero value is ready.
type Pacer struct {
	mu               sync.Mutex // is held during a step; nobody waits for it
	pace             jobqueue.Pace
	isInRound        bool
	isFirstRoundDone bool
}

// A Moment is the situation in which a caller offers to run a step.
type Moment struct {
	Now      time.Time // a recent time of the store
	IsIdle   bool      // the caller has nothing else to do
	IsBehind bool      // the task's work grows so fast that its round can't pause
	IsUrgent bool      // no pause applies
}

// Run calls step if it is due, unless another goroutine is in one. pause is the time until the next step, and is 0 only if an idle
// caller should run that at once.
func (p *Pacer) Run(task Task, at Moment, step func() (isRoundOver bool, err error)) (pause time.Duration, err error) {
	if !p.mu.TryLock() {
		return max(task.interval, time.Second), nil
	}
	defer p.mu.Unlock()
	began := time.Now()
	if p.pace.Ended.IsZero() {
		p.pace = jobqueue.PaceAfter(began, at.Now)
		p.pace.Pause = task.delay
	}
	if !p.isDue(task, at) {
		return p.pace.Pause, nil
	}
	isRoundOver, err := step()
	p.pace = jobqueue.PaceAfter(began, at.Now)
	if err != nil {
		return p.pace.Pause, err
	}
	p.isInRound = !isRoundOver
	if isRoundOver {
		p.isFirstRoundDone = true
		p.pace.Pause = max(p.pace.Pause, task.interval)
	}
	if p.isEager(task) {
		return 0, nil
	}
	return p.pace.Pause, nil
}

func (p *Pacer) isDue(task Task, at Moment) bool {
	switch {
	case at.IsUrgent, at.IsBehind && p.isInRound, at.IsIdle && p.isEager(task):
		return true
	default:
		return p.pace.HasWaited(p.pace.Pause, at.Now)
	}
}

func (p *Pacer) isEager(task Task) bool { return task.isEager && !p.isFirstRoundDone }

// isPaused goes by the process's clock alone, so that a busy caller need not ask for the store's time.
func (p *Pacer) isPaused() bool {
	if !p.mu.TryLock() {
		return true
	}
	defer p.mu.Unlock()
	return time.Since(p.pace.Ended) < p.pace.Pause
}

// A ClockRepair paces the correction of times that were written while the store's clock was ahead. It costs nothing until its watch
// sees the time go back, or is told of such a time. Then it waits until each live lease must have been renewed, and makes one round.
// Its zero value is ready.
type ClockRepair struct {
	clockjump.Watch

	pacer Pacer
	round time.Time // when the jump was noticed whose round is under way
}

// Run calls step if a repair is due. since is when the jump was noticed. If isFirst, the step must begin its round anew.
func (r *ClockRepair) Run(longestLease time.Duration, step func(since time.Time, isFirst bool) (isRoundOver bool, err error)) error {
	since, isDue := r.Due(longestLease)
	if !isDue {
		return nil
	}
	_, err := r.pacer.Run(clockRepair, Moment{IsUrgent: true}, func() (bool, error) {
		isFirst := !r.round.Equal(since)
		r.round = since
		isRoundOver, err := step(since, isFirst)
		if err == nil && isRoundOver {
			r.Done(since)
			r.round = time.Time{}
		}
		return isRoundOver, err
	})
	return err
}
