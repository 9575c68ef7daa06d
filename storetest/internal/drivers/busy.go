package drivers

import (
	"context"
	"errors"
	"slices"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// This file has the cases of reads that don't wait for a lock.

// addTo adds n to the counters that a read finds.
func addTo(ctx context.Context, tx driver.Tx, r *driver.Read, n int64) error {
	if err := tx.Read(ctx, r); err != nil {
		return err
	}
	var rows [][]any
	for i := range r.Found.Len() {
		row := r.Found.Row(i)
		rows = append(rows, counterRow(row[0].(string), row[1].(int64)+n))
	}
	return writeNow(ctx, tx, RowWrite(driver.Put, counterTable, rows...))
}

// skipLocked counts in rows while another transaction has locked the first of them and counts in it. No count is lost, whether the
// query skips the row, waits for it, or one of the transactions runs again.
func (s *driverSession) skipLocked() {
	s.suspect("Query.Skip must leave out exactly the rows that another transaction has locked, or else wait for them; it is not NOWAIT, and a skipped row does not count for Limit")
	held, free := s.newCounter(), s.newCounter()
	first := LookUp(&driver.Query{Table: counterTable, After: 1, Lock: true, Skip: true}, "")
	first.Limit = 1
	for _, skipping := range []*driver.Read{LookUp(skipCounter, held, free), first} {
		want := s.count(held) + 1
		rival := s.rivalTx(s.otherHandle(), func(ctx context.Context, tx driver.Tx) error { return addTo(ctx, tx, skipping, 10) })
		own := LookUp(skipCounter, held)
		s.transactBeside(rival, func(ctx context.Context, tx driver.Tx) error {
			if err := addTo(ctx, tx, LookUp(lockCounter, held), 1); err != nil {
				return err
			}
			if rival.start() { // an optimistic driver runs it again to skip the row
				rival.await(s.moment, nil)
			}
			return tx.Read(ctx, own)
		})

		found := skipping.Found.Values
		hasHeld, hasFree := slices.Contains(found, any(held)), slices.Contains(found, any(free))
		if hasHeld {
			want += 10
		}
		switch got := s.count(held); {
		case got != want:
			s.Fatalf("a query with Skip has found %s while another transaction had locked a row, and one of their changes is lost: the count is %d, want %d", showValues(found), got, want)
		case !hasFree && (skipping.Limit == 0 || !hasHeld):
			s.Fatalf("a query with Skip and Limit %d has found %s, and not the row that nobody has locked", skipping.Limit, showValues(found))
		case own.Found.Len() == 0:
			s.Fatalf("a query with Skip has left out a row that its own transaction had locked")
		}
	}
}

// lockBriefly asks for a locked row with Brief, and keeps the lock until that has ended.
func (s *driverSession) lockBriefly() {
	s.suspect("Read.Brief is ignored or misread: the transaction must wait only a moment for a lock, and then fail with a *store.BusyError")
	const attempts = 3 // a pause of the machine can hold up one of them
	limit := suite.Patience(s) / 20
	held, free := s.newCounter(), s.newCounter()
	briefly := func(name string) *rivalCall {
		return s.rivalTx(s.otherHandle(), func(ctx context.Context, tx driver.Tx) error {
			r := LookUp(lockCounter, name)
			r.Brief = true
			if err := addTo(ctx, tx, r, 1); err != nil || r.Found.Len() == 1 {
				return err
			}
			return errors.New("the read has left out the row")
		})
	}
	beside := briefly(free)
	var rivals []*rivalCall
	for range attempts {
		rivals = append(rivals, briefly(held))
	}

	hasWaited := false
	err := s.db.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error {
		if err := addTo(ctx, tx, LookUp(lockCounter, held), 1); err != nil {
			return err
		}
		// If not even a transaction for another row can run, they run one after another, and Brief has nothing to do.
		if !beside.isStarted && beside.overtake() {
			hasWaited = !slices.ContainsFunc(rivals, func(r *rivalCall) bool { return r.start() && r.await(limit, nil) })
		}
		return nil
	})
	s.must(err, "the transaction that holds the lock")
	for _, r := range append(rivals, beside) {
		if !r.isStarted {
			continue
		}
		<-r.done
		if _, isBusy := errors.AsType[*store.BusyError](r.err); !isBusy {
			s.must(r.err, "a transaction with a Brief read must succeed or fail with a *store.BusyError")
		}
	}
	if hasWaited {
		s.Fatalf("%d transactions with a Brief read have each waited more than %v for a locked row", attempts, limit)
	}
	s.must(briefly(free).wait(), "a transaction with a Brief read of a row that nobody has locked")

	s.suspect("Read.Brief has shortened the lock timeout of its connection, and later transactions must wait as usual")
	s.contest(lockContest{first: locking(LookUp(lockCounter, held))})
}
