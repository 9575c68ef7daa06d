package drivers

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/store/driver"
)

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
