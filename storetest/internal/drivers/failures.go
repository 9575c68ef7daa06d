package drivers

import (
	"context"
	"errors"

	"github.com/countersign/countersign/store/driver"
)

func (s *driverSession) failInTheBody() {
	s.suspect("Transact does not roll back, or Write or DeleteAll runs outside of the transaction")
	changed, deleted, dropped := s.newCounter(), s.newCounter(), s.newCounter()
	own := errors.New("the body's own")
	err := s.db.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error {
		if _, err := tx.DeleteAll(ctx, counterTable, dropped); err != nil {
			return err
		}
		if err := writeNow(ctx, tx, counterWrite(driver.Put, 1, changed), counterWrite(driver.Delete, 0, deleted)); err != nil {
			return err
		}
		if err := tx.Write(ctx, counterWrite(driver.Insert, 1, "buffered")); err != nil {
			return err
		}
		return own
	})
	s.newCounter() // would commit what the connection or a buffer still has
	for name, want := range map[string]int64{changed: 0, deleted: 0, dropped: 0, "buffered": noCounter} {
		if s.count(name) != want {
			s.Fatalf("the body has failed, and one of its changes was committed")
		}
	}
	if err != own { //nolint:errorlint // it must not be wrapped, which could give it another kind
		s.suspect("Transact must return the error of its body as it is")
		s.Fatalf("want the body's error, got %T: %v", err, err)
	}
}

// ignoreFailedWrite goes on after a write has failed. The transaction may fail as a whole, or go on as a whole.
func (s *driverSession) ignoreFailedWrite() {
	s.suspect("the server has ended the transaction after a failed statement, and later statements commit by themselves or COMMIT rolls back: remember the first error, and fail every later call and the commit")
	for _, isSent := range []bool{true, false} {
		exists, before, after := s.newCounter(), s.newCounterName(), s.newCounterName()
		var failed, later error
		err := s.db.Transact(s.Context(), firstRunOnly(func(ctx context.Context, tx driver.Tx) error {
			if err := writeNow(ctx, tx, counterWrite(driver.Insert, 1, before)); err != nil {
				return err
			}
			if isSent {
				failed = writeNow(ctx, tx, counterWrite(driver.Insert, 1, exists))
			} else {
				failed = tx.Write(ctx, counterWrite(driver.Insert, 1, exists))
			}
			later = tx.Write(ctx, counterWrite(driver.Insert, 1, after))
			return nil
		}))
		hasBefore, hasAfter := s.count(before) != noCounter, s.count(after) != noCounter
		switch {
		case err != nil && (hasBefore || hasAfter):
			s.Fatalf("the body has ignored a failed write, and Transact has failed (%v), but a write was committed: the earlier one %t, the later one %t", err, hasBefore, hasAfter)
		case err != nil:
		case failed == nil && later == nil, s.count(exists) != 0:
			s.suspect("Insert is an upsert or ignores duplicates, or the driver drops the error of a write that it has buffered")
			s.Fatalf("an Insert of a row that exists was committed without an error, or has changed the row")
		case !hasBefore, later == nil && !hasAfter:
			s.Fatalf("the body has ignored a failed write, and Transact has returned nil, but a write is lost: the earlier one %t, the later one %t", !hasBefore, !hasAfter)
		}
	}
}

// endContexts calls the driver with contexts that are nil, have ended, or end in the body.
func (s *driverSession) endContexts() {
	s.suspect("the context is the user's, and can be nil or have ended: each method must begin with store.CheckContext")
	s.must(s.db.Writable(s.Context()), "Writable")
	ended, cancel := context.WithCancel(s.Context())
	cancel()
	for what, ctx := range map[string]context.Context{"nil": nil, "ended": ended} {
		_, errWatch := s.db.Watch(ctx, func(string) {})
		errs := map[string]error{"Writable": s.db.Writable(ctx), "Watch": errWatch}
		if ctx == nil { // with one that has ended, these need not give up
			errs["Read"] = s.db.Read(ctx, LookUp(counterByName, "none"))
			errs["Transact"] = s.db.Driver.Transact(ctx, func(context.Context, driver.Tx) error { return nil })
		}
		for method, err := range errs {
			if err == nil {
				s.Fatalf("%s has returned nil for a context that is %s", method, what)
			}
			s.checkNothingWritten(err, method+" with a context that is "+what)
		}
	}

	s.suspect("the end of the context rolls the transaction back, and the driver does not notice that or goes on without it")
	ctx, cancel := context.WithCancel(s.Context())
	defer cancel()
	err := s.db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		if err := writeNow(ctx, tx, counterWrite(driver.Insert, 1, "before")); err != nil {
			return err
		}
		cancel()
		return tx.Write(ctx, counterWrite(driver.Insert, 1, "after"))
	})
	if _, isUnknown := errors.AsType[*driver.UnknownOutcomeError](err); isUnknown {
		return // its commit may still be under way
	}
	hasBefore, hasAfter := s.count("before") != noCounter, s.count("after") != noCounter
	if isCommitted := err == nil; hasBefore != isCommitted || hasAfter != isCommitted {
		s.Fatalf("the context has ended between two writes, and Transact has returned %v; committed are the earlier one: %t, the later one: %t", err, hasBefore, hasAfter)
	}
	if err != nil {
		s.checkNothingWritten(err, "Transact whose context has ended in the body")
	}
}
