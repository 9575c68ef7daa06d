package flow

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file finds loops that forget to move their date. A [First] is held. A [SleepUntil] is only logged, because
// correct flows also sleep until one start date in each round.

// checkDeadline holds a flow that has not moved its deadline. A flow that catches up has another one in each round.
func (w *firstWait) checkDeadline() error {
	f := w.run
	hasPaused := f.head.HasWaited || len(f.taken) > 0
	if w.isStored() || hasPaused || !slices.ContainsFunc(f.round.FiredDeadlines, w.ends.deadline.Equal) {
		return nil
	}
	if err := w.admitForward(); err != nil {
		return err
	}
	const text = "%s has the deadline %s, which has already fired in the previous round: " +
		"deploy code that moves the date before Continue, and that also gives this round its next date"
	return f.holdForCode(text, w.step, w.ends.deadline.Format(time.RFC3339))
}

const passedDateWarning = "worker: a flow sleeps until the same past date in each round, and may repeat its effects every second: " +
	"move the date before Continue, or wait with First and Until, which holds such a flow"

// passedDates has the last sleep of some flows whose date had passed before it began. A flow that repeats its date runs
// every second, so it soon comes to the same worker again, and the history need not store this.
type passedDates struct {
	mu     sync.Mutex
	byStep map[stepOfFlow]passedDate

	isLogged atomic.Bool // each kind gets one warning in a worker
}

type stepOfFlow struct{ job, name string }

type passedDate struct {
	round int
	date  time.Time
}

// mostPassedDates bounds the memory.
const mostPassedDates = 10_000

// warnOfPassedDate follows a sleep that ends at once. A flow that catches up has another date in each round, and one
// that has waited for something else in its previous round is in no tight loop.
func (s *step) warnOfPassedDate(date time.Time) {
	f := s.run
	isInLoop := f.round.Idle > 0 || f.round.FollowsWork
	if date.IsZero() || !isInLoop {
		return
	}
	dates := &f.passedDates
	dates.mu.Lock()
	if dates.byStep == nil || len(dates.byStep) >= mostPassedDates {
		dates.byStep = map[stepOfFlow]passedDate{}
	}
	key := stepOfFlow{f.job, s.Name}
	last := dates.byStep[key]
	dates.byStep[key] = passedDate{f.round.Number, date}
	dates.mu.Unlock()
	isRepeated := last.round < f.round.Number && last.date.Equal(date)
	if isRepeated && f.live != nil && !dates.isLogged.Swap(true) {
		problem := fmt.Sprintf("%s has the date %s again", s, date.Format(time.RFC3339))
		f.live.attempt.Host().Logger().Warn(passedDateWarning, "error", problem)
	}
}
