package drivers

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A rivalCall is a call that a case starts at a chosen point in the body of a transaction. That gives the order of steps which a fault
// needs, without leaving it to chance.
//
// The contract allows three kinds of drivers, and they answer a rival differently:
//
//   - One that runs transactions one after another does not begin the rival until the first has ended.
//   - One with locks blocks the rival at a row that the first has locked.
//   - An optimistic one lets either go on, and runs the body of the loser again.
//
// From outside, a rival that is blocked looks like one that is slow. So the body waits only for a moment, and cases judge only the
// results of the runs that were committed. A slow machine can then hide a fault, but it can't fail a sound driver.
//
// Only the goroutine of the first transaction may call its methods.
type rivalCall struct {
	s    *driverSession
	call func(ctx context.Context) error

	isStarted    bool
	hasOvertaken bool // it has ended while the first run of the other body waited for it

	hasBegun  atomic.Bool   // the driver has called its body
	runsAgain chan struct{} // is closed when the driver calls its body for the second time
	done      chan struct{}

	// These may be read after done is closed.
	err  error
	took time.Duration
}

// otherHandle returns a second handle, which stands for another process and has a connection ready.
func (s *driverSession) otherHandle() *checkedDriver {
	s.Helper()
	if s.other != nil {
		return s.other
	}
	s.other = s.openHandle()
	var took time.Duration
	for range 2 { // the first one connects
		began := time.Now()
		s.transact(s.other, func(ctx context.Context, tx driver.Tx) error {
			return writeNow(ctx, tx, counterWrite(driver.Put, 0, "warm"))
		})
		took = time.Since(began)
	}
	s.moment = min(max(8*took, 25*time.Millisecond), 500*time.Millisecond)
	return s.other
}

func (s *driverSession) rival(call func(ctx context.Context) error) *rivalCall {
	s.otherHandle() // for the length of a moment
	return &rivalCall{s: s, call: call, runsAgain: make(chan struct{}), done: make(chan struct{})}
}

// rivalTx returns a rival that is a transaction.
func (s *driverSession) rivalTx(db driver.Driver, body TxBody) *rivalCall {
	r := s.rival(nil)
	noteRerun := sync.OnceFunc(func() { close(r.runsAgain) })
	r.call = func(ctx context.Context) error {
		return db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
			if r.hasBegun.Swap(true) {
				noteRerun()
			}
			return body(ctx, tx)
		})
	}
	return r
}

// start starts the call, unless it was started before. It reports whether it has.
func (r *rivalCall) start() bool {
	if r.isStarted {
		return false
	}
	r.isStarted = true
	go func() {
		defer close(r.done)
		defer suite.FailOnPanic(r.s.T)
		r.err = errReported // if it panics
		began := time.Now()
		r.err = r.call(r.s.Context())
		r.took = time.Since(began)
	}()
	return true
}

// interrupt starts the rival, and waits until it has ended or seems to be held up. It does nothing in later runs of the body.
func (r *rivalCall) interrupt() {
	if r.start() {
		r.await(r.s.moment, r.runsAgain)
	}
}

// overtake is interrupt for a rival that needs nothing of what the body holds. If the driver has let it begin, it is most likely only
// slow, and gets more time. overtake reports whether it has ended.
func (r *rivalCall) overtake() bool {
	if r.start() && !r.await(r.s.moment, nil) && r.hasBegun.Load() {
		r.await(time.Second, nil)
	}
	return r.hasOvertaken
}

// await reports whether the rival ends before the time is over or a signal comes.
func (r *rivalCall) await(limit time.Duration, signal <-chan struct{}) bool {
	select {
	case <-r.done:
		r.hasOvertaken = true
	case <-signal:
	case <-time.After(limit):
	}
	return r.hasOvertaken
}

// wait returns the rival's result, after the other transaction has ended.
func (r *rivalCall) wait() error {
	r.start()
	<-r.done
	// On a machine that has paused, it may have waited in vain for its whole busy timeout.
	if _, isBusy := errors.AsType[*store.BusyError](r.err); isBusy && r.took > time.Second {
		r.hasOvertaken = false
		return r.call(r.s.Context())
	}
	return r.err
}

// transactBeside commits a transaction whose body starts a rival. Both must succeed.
func (s *driverSession) transactBeside(rival *rivalCall, body TxBody) {
	s.Helper()
	err := s.db.Transact(s.Context(), body)
	errRival := rival.wait()
	s.must(err, "the first of two transactions that overlap")
	s.must(errRival, "the second of two transactions that overlap")
}

// A lockStep locks a row or reserves a name, and then carries out a read that locks nothing.
type lockStep func(ctx context.Context, tx driver.Tx, then *driver.Read) error

// locking locks with a read, each of whose look-ups must find a row.
func locking(lock *driver.Read) lockStep {
	return func(ctx context.Context, tx driver.Tx, then *driver.Read) error {
		r := *lock // two transactions can use the step at once
		if err := tx.Read(ctx, &r); err != nil {
			return err
		}
		if r.Found.Len() < r.LookUps.Len() {
			return fmt.Errorf("%s has found %d rows: a lock must wait for a locked row, and must not leave it out", showRead(&r), r.Found.Len())
		}
		return tx.Read(ctx, then)
	}
}

// lockingInOneCall locks a counter in the same call as the other read, and behind it.
func lockingInOneCall(name string) lockStep {
	return func(ctx context.Context, tx driver.Tx, then *driver.Read) error {
		return tx.Read(ctx, then, LookUp(lockCounter, name))
	}
}

func reserving(names ...string) lockStep {
	return func(ctx context.Context, tx driver.Tx, then *driver.Read) error {
		for _, name := range names {
			if err := tx.Reserve(ctx, name); err != nil {
				return fmt.Errorf("reserve a name of %d bytes: %w", len(name), err)
			}
		}
		return tx.Read(ctx, then)
	}
}

// A contestPoint is where the first transaction of a [lockContest] starts the second.
type contestPoint int

const (
	afterLock      contestPoint = iota // and before its write
	afterMoreWork                      // after its write, and after other locks and reservations
	afterOtherRead                     // before its lock, after it has read another row
	afterSameRead                      // before its lock, after it has read the row that the second will change
)

// A lockContest is two transactions that take the same lock or name. Under it, each reads the other's counter and sets its own. One of
// them had the lock first, so the other must see its counter set. They write different rows, and neither changes the locked row. So only
// the lock can keep them apart, and no conflict of writes hides a fault.
type lockContest struct {
	first, second lockStep // nil for the second is the same as the first
	point         contestPoint
	isOneHandle   bool
}

func (s *driverSession) contest(c lockContest) {
	s.Helper()
	firsts, seconds, unrelated := s.newCounterName(), s.newCounterName(), s.newCounterName()
	s.write(counterWrite(driver.Insert, 0, firsts, seconds, unrelated))
	db := s.otherHandle()
	if c.isOneHandle {
		db = s.db
	}
	if c.second == nil {
		c.second = c.first
	}

	seenByFirst, seenBySecond := LookUp(counterByName, seconds), LookUp(counterByName, firsts)
	rival := s.rivalTx(db, func(ctx context.Context, tx driver.Tx) error {
		if err := c.second(ctx, tx, seenBySecond); err != nil {
			return err
		}
		return tx.Write(ctx, counterWrite(driver.Put, 1, seconds))
	})
	s.transactBeside(rival, func(ctx context.Context, tx driver.Tx) error {
		if early, ok := map[contestPoint]string{afterOtherRead: unrelated, afterSameRead: seconds}[c.point]; ok {
			if err := tx.Read(ctx, LookUp(counterByName, early)); err != nil {
				return err
			}
			rival.overtake()
		}
		if err := c.first(ctx, tx, seenByFirst); err != nil {
			return err
		}
		if c.point == afterLock {
			rival.interrupt()
		}
		if err := tx.Write(ctx, counterWrite(driver.Put, 1, firsts)); err != nil {
			return err
		}
		if c.point == afterMoreWork {
			if err := doMoreWork(ctx, tx, unrelated); err != nil {
				return err
			}
			rival.interrupt()
		}
		return nil
	})

	switch {
	case countIn(seenByFirst) == 1 || countIn(seenBySecond) == 1:
	case c.point == afterOtherRead || c.point == afterSameRead:
		s.Fatalf("a transaction has read a row, and later got a lock or name that another one had held meanwhile; its next read did not see what that one had committed")
	case rival.hasOvertaken:
		s.Fatalf("two transactions have held the same lock or name at once, and both were committed")
	default:
		s.Fatalf("a transaction has waited for a lock or name, and then did not see what its holder wrote: it reads a snapshot from before the wait (check the isolation level), or the holder let go before its commit")
	}
}

// doMoreWork calls each method of a transaction for a row that no other one needs.
func doMoreWork(ctx context.Context, tx driver.Tx, name string) error {
	if err := tx.Reserve(ctx, "unrelated\x00"+name); err != nil {
		return err
	}
	if err := tx.Read(ctx, LookUp(lockCounter, name)); err != nil {
		return err
	}
	_, err := tx.DeleteAll(ctx, counterTable, name)
	return err
}
