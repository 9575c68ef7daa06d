package maintenance

import (
	"sync"
	"time"

	"github.com/countersign/countersign/store/engine/internal/jobqueue"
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
