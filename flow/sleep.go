package flow

import (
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
