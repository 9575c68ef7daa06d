package flow

import (
	"time"

	"github.com/countersign/countersign/internal/port/flowstore"
)

// Sleep lets the flow wait, by the store's clock. The time is fixed when the sleep begins. If d is not positive, it does not wait.
func Sleep(f *Run, name string, d time.Duration) error {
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
	if (d <= 0 && !s.isStored()) || f.live == nil { // a check comes here if it looks ahead
		return s.finishForward(flowstore.Outcome{})
	}
	return s.suspend(verdict{length: d, Release: flowstore.Release{IsSleep: true, For: "the end of the sleep in " + s.String()}})
}

// isSleepOver reports whether a stored sleep has ended. That needs no write: the time only goes forward, and if the store's clock is
// set back, a later step still shows it.
func (s *step) isSleepOver() bool {
	return s.Outcome != nil || s.Position < s.run.count || !s.run.now.Before(s.Until)
}
