package drivers

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
)

// readClock asks for the time outside of transactions and inside of them.
func (s *driverSession) readClock() {
	s.checkClock("Driver.Now", func() (time.Time, error) { return s.db.Now(s.Context()) })
	s.checkClock("Tx.Now", func() (now time.Time, err error) {
		err = s.db.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) (err error) {
			now, err = tx.Now(ctx)
			return err
		})
		return now, err
	})
}

// checkClock asks until it has seen the clock move by a number of microseconds that is no multiple of ten.
func (s *driverSession) checkClock(method string, ask func() (time.Time, error)) {
	const (
		skew    = 10 * time.Minute // between the server's clock and this one; no time zone is closer to UTC
		samples = 100
	)
	var first, last time.Time
	for n := range samples {
		s.suspect("the time is off by a time zone, or has the wrong unit: ask the server for UTC, and read its answer as UTC")
		now, err := ask()
		s.must(err, method)
		if off := time.Until(now); off.Abs() > skew {
			s.Fatalf("%s has returned %v, which is %v from this machine's time", method, now, off.Round(time.Second))
		}
		if last = now; n == 0 {
			first = now
		}
		if (last.UnixMicro()-first.UnixMicro())%10 != 0 {
			return
		}
		time.Sleep(time.Duration(n) * 10 * time.Microsecond)
	}
	s.suspect("the clock has whole seconds or milliseconds, or stands still: the contract has microseconds, as MySQL's NOW(6) has and NOW() has not")
	s.Fatalf("%d calls of %s have shown no microseconds: the first returned %s, and the last %s", samples, method, first.Format(time.RFC3339Nano), last.Format(time.RFC3339Nano))
}

// A clockOffset has the bounds of the difference between the driver's time and this machine's.
type clockOffset struct {
	method      string
	least, most time.Duration
}

// offsetOf returns the offset of a time that was read after since. A crowded machine only widens the bounds.
func offsetOf(method string, now, since time.Time) clockOffset {
	now = now.Round(0) // without a monotonic reading, which only some drivers pass on
	return clockOffset{method, time.Until(now), now.Sub(since)}
}

// compareClocks checks that all handles, in transactions and outside, have one clock, which runs as fast as this machine's.
func (s *driverSession) compareClocks() {
	s.suspect("Driver.Now and Tx.Now ask different clocks, the time is cached or stays at the beginning of a transaction, " +
		"or the fraction of its second has the wrong unit")
	const (
		attempts  = 3 // a clock may be set meanwhile
		tolerance = 50 * time.Millisecond
	)
	name := s.newCounter()
	other := s.openHandle()
	var ahead, behind clockOffset
	for range attempts {
		offsets := s.readOffsets(other, name, 2*tolerance)
		ahead = slices.MaxFunc(offsets, func(a, b clockOffset) int { return cmp.Compare(a.least, b.least) })
		behind = slices.MinFunc(offsets, func(a, b clockOffset) int { return cmp.Compare(a.most, b.most) })
		if ahead.least-behind.most <= tolerance {
			return
		}
	}
	s.Fatalf("measured by this machine's clock, %s is %v behind %s", behind.method, (ahead.least - behind.most).Round(time.Millisecond), ahead.method)
}

// readOffsets asks for the time on one handle, and then in a transaction of the other that pauses before it locks a counter.
func (s *driverSession) readOffsets(other driver.Driver, counter string, pause time.Duration) []clockOffset {
	began := time.Now()
	now, err := s.db.Now(s.Context())
	s.must(err, "Driver.Now")
	outside := offsetOf("Driver.Now of another handle", now, began)

	var first, later clockOffset
	s.transact(other, func(ctx context.Context, tx driver.Tx) error {
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		first = offsetOf("the first Tx.Now", now, began)
		time.Sleep(pause)
		resumed := time.Now()
		if err := tx.Read(ctx, LookUp(lockCounter, counter)); err != nil {
			return err
		}
		now, err = tx.Now(ctx)
		later = offsetOf("Tx.Now after a pause and a lock", now, resumed)
		return err
	})
	return []clockOffset{outside, first, later}
}

// checkClockAfterLock checks that the time does not stay at the beginning of a transaction that locks a row after another one.
func (s *driverSession) checkClockAfterLock() {
	s.suspect("Tx.Now returns the time at which the transaction began, as now() of Postgres does: it must be at least as new as the last lock")
	const tick = 20 * time.Millisecond // of the coarsest clock of an operating system
	name := s.newCounter()
	change := func(ctx context.Context, tx driver.Tx) error {
		if err := tx.Read(ctx, LookUp(lockCounter, name)); err != nil {
			return err
		}
		return tx.Write(ctx, counterWrite(driver.Put, 1, name))
	}
	rival := s.rivalTx(s.otherHandle(), change)
	var before, after time.Time
	runs := 0
	s.transactBeside(rival, func(ctx context.Context, tx driver.Tx) (err error) {
		runs++
		if before, err = tx.Now(ctx); err != nil {
			return err
		}
		if rival.overtake() && runs == 1 {
			time.Sleep(tick)
		}
		if err := change(ctx, tx); err != nil {
			return err
		}
		after, err = tx.Now(ctx)
		return err
	})
	if rival.hasOvertaken && runs == 1 && after.Equal(before) {
		s.Fatalf("Tx.Now has returned %v before another transaction changed a row, and again after the lock of that row", after)
	}
}
