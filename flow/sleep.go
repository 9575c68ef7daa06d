package flow

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
)

// Sleep lets the flow wait, by the store's clock. The time is fixed when the sleep begins.
func Sleep(f *Run, name string, d time.Duration) error { return sleep(f, name, after(d)) }

// SleepUntil is [Sleep] until a time. If that has passed, it returns at once. In a loop of [Flow.Continue], prefer [First] with [Until]:
// only that holds the flow if you forget to move the date. With SleepUntil and an old date, the flow repeats its round
// every second.
func SleepUntil(f *Run, name string, t time.Time) error { return sleep(f, name, until(t)) }

func sleep(f *Run, name string, limit timeLimit) error {
	s, err := f.begin(name, flowstore.KindSleep, "")
	if err != nil {
		return err
	}
	defer f.leave()
	if s.isStored() && s.isSleepOver() {
		f.match(name)
		return nil
	}
	if err := s.admit(); err != nil {
		return err
	}
	if (!s.isStored() && limit.hasPassed(f.now)) || f.live == nil { // a check comes here if it looks ahead
		s.warnOfPassedDate(limit.deadline)
		return s.finishForward(flowstore.Outcome{})
	}
	return s.wait(limit, verdict{Release: flowstore.Release{IsSleep: true, For: "the end of the sleep in " + s.String()}})
}

// isSleepOver reports whether a stored sleep has ended. That needs no write: the time only goes forward, and if the store's clock is
// set back, a later step still shows it.
func (s *step) isSleepOver() bool {
	return s.Outcome != nil || s.Position < s.run.count || !s.run.now.Before(s.Until)
}

// A timeLimit says when a wait ends. The zero value is never.
type timeLimit struct {
	length   time.Duration // from when the wait is stored
	deadline time.Time
}

func after(d time.Duration) timeLimit {
	if d <= 0 {
		return timeLimit{length: -1}
	}
	return timeLimit{length: d}
}

// until rounds up to the precision of the store's clock. An earlier time than 1970 is as good as that, and may not be storable.
func until(t time.Time) timeLimit {
	if earliest := time.Unix(0, 0); t.Before(earliest) {
		t = earliest
	}
	return timeLimit{deadline: t.UTC().Add(time.Microsecond - 1).Truncate(time.Microsecond)}
}

// hasPassed reports whether a wait that begins now is known to be over. now is zero if the run has not asked the store.
func (l timeLimit) hasPassed(now time.Time) bool {
	return l.length < 0 || (!l.deadline.IsZero() && !now.Before(l.deadline))
}

// wait suspends the run, and stores the step with its time limit.
func (s *step) wait(limit timeLimit, v verdict) error {
	if !s.isStored() { // else its limit was fixed when it began
		s.Until = limit.deadline
		v.length = limit.length
	}
	return s.suspend(v)
}

// isTimeUp reports whether the time limit of a wait had passed before the history was read.
func (s *step) isTimeUp() bool { return !s.Until.IsZero() && !s.run.now.Before(s.Until) }

// A loop can forget to move its date. With a [First], the flow is then held. A [SleepUntil] is only logged, because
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
