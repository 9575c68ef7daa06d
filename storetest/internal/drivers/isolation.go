package drivers

import (
	"context"
	"fmt"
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
