package drivers

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/model"
)

// readUncommitted reads beside a transaction that has written and will roll back, and then right after commits.
func (s *driverSession) readUncommitted() {
	s.suspect(writeSteps[0].cause)
	other := s.otherHandle()
	changed, deleted, inserted := s.newCounter(), s.newCounter(), s.newCounterName()
	committed := NewTableModel(counterTable)
	committed.Apply(counterWrite(driver.Insert, 0, changed, deleted))
	check := func(ctx context.Context, db driver.Reader) error {
		return committed.checkRead(ctx, db, LookUp(counterByName, changed, deleted, inserted))
	}
	rivals := []*rivalCall{
		s.rival(func(ctx context.Context) error { return check(ctx, s.db) }),
		s.rivalTx(other, func(ctx context.Context, tx driver.Tx) error { return check(ctx, tx) }),
	}

	s.suspect("the isolation level is READ UNCOMMITTED, or calls share a connection; or Driver.Read waits for an open transaction, which it must never do")
	var errOutside error
	_ = s.db.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error { // error_of_the_body_writes_nothing checks its result
		errOutside = writeNow(ctx, tx, counterWrite(driver.Put, 1, changed), counterWrite(driver.Delete, 0, deleted), counterWrite(driver.Insert, 1, inserted))
		if errOutside == nil {
			errOutside = check(s.Context(), other)
		}
		for _, r := range rivals {
			r.overtake()
		}
		return model.ErrBody
	})
	for _, err := range []error{errOutside, rivals[0].wait(), rivals[1].wait()} {
		s.must(err, "beside a transaction that was rolled back")
	}

	s.suspect("reads are stale: they go to a replica, a cache or an index that lags, or their connection keeps an old snapshot")
	owners := NewTableModel(EngineTable("owners"))
	for version := range 5 {
		s.store(owners, RowWrite(driver.Put, owners.table, gridRow(owners.table, 0, version)))
		for _, x := range KeyAndIndexes(owners.table) {
			s.must(owners.checkRead(s.Context(), other, ScanOf(owners.table, x)), "on another handle, after a commit")
		}
		s.transact(other, func(ctx context.Context, tx driver.Tx) error {
			return owners.checkRead(ctx, tx, ScanOf(owners.table, nil))
		})
	}
}

// readAfterLock checks that a transaction sees all that the last holder of a lock or name has committed.
func (s *driverSession) readAfterLock() {
	s.suspect("the isolation level keeps the snapshot of the first read, as MySQL's default REPEATABLE READ does: use READ COMMITTED, or run the body again")
	name := s.newCounter()
	for _, step := range []lockStep{locking(LookUp(lockCounter, name)), reserving(name)} {
		s.contest(lockContest{first: step, point: afterOtherRead})
		s.contest(lockContest{first: step, point: afterSameRead})
	}

	s.suspect("the reads of one call run in their order, or share a snapshot from before the lock: take all locks of a call first, and then read the rest")
	s.contest(lockContest{first: lockingInOneCall(name)})
	s.contest(lockContest{first: lockingInOneCall(name), point: afterOtherRead})

	s.checkClockAfterLock()
}

// readOneState reads rows that a writer always changes together. No body can start the writer in the middle of a call, so the reads are
// long and are repeated.
func (s *driverSession) readOneState() {
	s.suspect("the reads or look-ups of one call are separate statements, which at READ COMMITTED see different states: make them one statement, or give them one snapshot")
	const between = 40 // rows that are read between those which change
	history := EngineTable("history")
	const countInHistory = 2
	names := []any{"a"}
	var others []string
	for n := range between {
		others = append(others, fmt.Sprint("other", n))
		names = append(names, others[n])
	}
	names = append(names, "z")
	entry := func(owner int, count int64) []any {
		row := serialRow(history, owner)
		row[countInHistory] = count
		return row
	}
	var entries [][]any
	for owner := range between + 2 {
		entries = append(entries, entry(owner, 0))
	}
	s.write(counterWrite(driver.Insert, 0, append(others, "a", "z", "locked")...), RowWrite(driver.Insert, history, entries...))
	var count int64
	change := func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, counterWrite(driver.Put, count, "a", "z"), RowWrite(driver.Put, history, entry(0, count), entry(between+1, count)))
	}

	// In each call, the first and the last value that is found are counts which change together.
	counts := &driver.Query{Table: counterTable, Equal: 1, Columns: []int{1}}
	ranges := &driver.Query{Table: history, Equal: 1, Columns: []int{countInHistory}}
	limited := LookUpRows(ranges, entries[0], entries[1], entries[2], entries[between+1])
	limited.Limit = 1
	calls := [][]*driver.Read{
		{LookUp(counts, "a"), LookUp(countersAfter, ""), LookUpRows(ranges, entries[0])},
		{LookUp(counts, names...)},
		{limited},
	}
	reader := s.otherHandle()
	inTx := func(reads []*driver.Read) error {
		return reader.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error { return tx.Read(ctx, reads...) })
	}
	check := func(method string, reads []*driver.Read, err error) {
		s.must(err, method)
		first, last := reads[0].Found.Values, reads[len(reads)-1].Found.Values
		if len(first) == 0 || len(last) == 0 {
			s.Fatalf("one call of %s has missed a row that was only changed", method)
		}
		if first[0] != last[len(last)-1] {
			s.Fatalf("one call of %s, with %d reads and %d look-ups in the first, has found the counts %v and %v, which were never there together",
				method, len(reads), reads[0].LookUps.Len(), first[0], last[len(last)-1])
		}
	}

	writer := s.rival(func(ctx context.Context) error {
		for count = 1; count <= 60; count++ {
			if err := s.db.Transact(ctx, change); err != nil {
				return err
			}
			time.Sleep(100 * time.Microsecond) // so that a fast database does not end before the reader has begun
		}
		return nil
	})
	writer.start()
	for isLast := false; !isLast; {
		isLast = writer.await(0, nil)
		for _, reads := range calls {
			check("Read", reads, reader.Read(s.Context(), reads...))
			check("Tx.Read", reads, inTx(reads))
		}
		check("Tx.Read with a lock", calls[0], inTx(append([]*driver.Read{LookUp(lockCounter, "locked")}, calls[0]...)))
	}
	s.must(writer.wait(), "the writer")
}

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

// notifyWithoutCommit checks that nobody hears of a transaction that is rolled back. A notice can get lost, so it does not demand any.
func (s *driverSession) notifyWithoutCommit() {
	s.suspect("Watch must return how long to wait until looking again, also if the driver sends no notices")
	const uncommitted = "uncommitted"
	var isHeard atomic.Bool
	for _, db := range []driver.Driver{s.db, s.otherHandle()} {
		wait, err := db.Watch(s.Context(), func(text string) {
			if text == uncommitted {
				isHeard.Store(true)
			}
		})
		s.must(err, "Watch")
		if wait <= 0 {
			s.Fatalf("Watch has returned %v, so a reader that waits would never pause", wait)
		}
	}

	s.suspect("Notify sends its text at once, and must keep it until the commit and drop it with a rollback; a text can have driver.MaxNameBytes")
	err := s.db.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error {
		tx.Notify(uncommitted)
		return errors.Join(writeNow(ctx, tx, counterWrite(driver.Put, 1, "a")), model.ErrBody)
	})
	if !errors.Is(err, model.ErrBody) {
		s.Fatalf("want the body's error, got %v", err)
	}
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
		tx.Notify(strings.Repeat("n", driver.MaxNameBytes))
		return tx.Write(ctx, counterWrite(driver.Put, 1, "a"))
	})
	time.Sleep(s.moment)
	if isHeard.Load() {
		s.Fatalf("a watcher has heard the notice of a transaction that was rolled back")
	}
}
