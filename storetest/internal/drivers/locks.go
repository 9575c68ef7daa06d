package drivers

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/suite"
)

func (s *driverSession) holdLocks() {
	s.suspect("Query.Lock does not lock, takes a shared lock, or locks only within one process")
	one, two := s.newCounter(), s.newCounter()
	lock := locking(LookUp(lockCounter, two))
	s.contest(lockContest{first: lock})
	s.contest(lockContest{first: lock, isOneHandle: true})

	s.suspect("a lock is released before the transaction ends")
	s.contest(lockContest{first: lock, point: afterMoreWork})

	s.suspect("Query.Lock must lock every row that it finds: of each look-up, in a range, through an index, and with Skip or Eager")
	eager := LookUp(lockCounter, two)
	eager.Eager = true
	inRange := LookUp(&driver.Query{Table: counterTable, After: 1, Lock: true}, "")
	inRange.Limit = 2
	for _, r := range []*driver.Read{LookUp(lockCounter, one, two), inRange, LookUp(skipCounter, two), eager} {
		s.contest(lockContest{first: locking(r), second: lock})
	}
	owners := EngineTable("owners")
	owner := serialRow(owners, 1)
	s.write(RowWrite(driver.Insert, owners, owner))
	s.contest(lockContest{
		first:  locking(LookUpRows(&driver.Query{Table: owners, Index: owners.Indexes[0], Equal: 1, Lock: true}, owner)),
		second: locking(LookUpRows(&driver.Query{Table: owners, Equal: 1, Lock: true}, owner)),
	})

	s.suspect("a lock keeps out only other locks, as an advisory one does: it must also keep others from changing or deleting the row")
	for _, kind := range []driver.Kind{driver.Put, driver.Delete} {
		name := s.newCounter()
		s.intrude(name, s.rivalTx(s.otherHandle(), func(ctx context.Context, tx driver.Tx) error {
			return tx.Write(ctx, counterWrite(kind, 1, name))
		}))
	}

	s.suspect("a row is read before it is locked, and not again after the wait for its lock")
	s.takeOnce()

	s.suspect("a lock is released before the commit, or a row is read before it is locked")
	s.countTogether(func(ctx context.Context, tx driver.Tx, name string) (*driver.Read, error) {
		r := LookUp(lockCounter, name)
		return r, tx.Read(ctx, r)
	})
}

// takeOnce lets two transactions lock a row and delete it. The later one must not find it.
func (s *driverSession) takeOnce() {
	name := s.newCounter()
	first, second := LookUp(lockCounter, name), LookUp(lockCounter, name)
	rival := s.rivalTx(s.otherHandle(), func(ctx context.Context, tx driver.Tx) error {
		if err := tx.Read(ctx, second); err != nil {
			return err
		}
		return tx.Write(ctx, counterWrite(driver.Delete, 0, name))
	})
	s.transactBeside(rival, func(ctx context.Context, tx driver.Tx) error {
		if err := tx.Read(ctx, first); err != nil {
			return err
		}
		rival.interrupt()
		return tx.Write(ctx, counterWrite(driver.Delete, 0, name))
	})
	if found := first.Found.Len() + second.Found.Len(); found != 1 {
		s.Fatalf("two transactions have locked a row and deleted it, and %d of them have found it", found)
	}
}

// intrude checks that a rival's change of a counter can't come between its lock and the commit of the transaction that has locked it.
func (s *driverSession) intrude(name string, rival *rivalCall) {
	s.Helper()
	own := s.newCounter()
	runs := 0
	var isChanged bool
	s.transactBeside(rival, func(ctx context.Context, tx driver.Tx) error {
		runs++
		if err := tx.Read(ctx, LookUp(lockCounter, name)); err != nil {
			return err
		}
		if rival.interrupt(); rival.hasOvertaken && runs == 1 {
			now := LookUp(counterByName, name)
			if err := s.other.Read(s.Context(), now); err != nil {
				return err
			}
			isChanged = countIn(now) != 0
		}
		return tx.Write(ctx, counterWrite(driver.Put, 1, own))
	})
	if isChanged && runs == 1 {
		s.Fatalf("a transaction has changed a row that another one had locked, and both were committed")
	}
}

func (s *driverSession) holdReservations() {
	s.suspect("Reserve does not wait, or holds a name only within one process")
	short := reserving("counter")
	s.contest(lockContest{first: short})
	s.contest(lockContest{first: short, isOneHandle: true})

	s.suspect("a reserved name is released before the transaction ends, or by the next Reserve")
	s.contest(lockContest{first: short, point: afterMoreWork})

	s.suspect("Reserve must take names with NUL bytes and up to driver.MaxNameBytes, also twice: hash them if the database has a limit, as MySQL's GET_LOCK has")
	long := "message\x00注文\x00"
	long += strings.Repeat("n", driver.MaxNameBytes-len(long))
	s.contest(lockContest{first: reserving("counter", long, long), second: reserving(long)})

	s.suspect("a reserved name is released before the commit, or the transaction reads a state from before the reservation")
	s.countTogether(func(ctx context.Context, tx driver.Tx, name string) (*driver.Read, error) {
		r := LookUp(counterByName, name)
		return r, reserving(name)(ctx, tx, r)
	})
}

// countTogether adds up a counter from many transactions on two handles. It finds the faults that need a rival at a point which no
// body can choose, such as during the commit.
func (s *driverSession) countTogether(read func(ctx context.Context, tx driver.Tx, name string) (*driver.Read, error)) {
	const callers, each = 4, 15
	name := s.newCounter()
	handles := []driver.Driver{s.db, s.otherHandle()}
	errs := make([]error, callers)
	var wg sync.WaitGroup
	for caller := range callers {
		wg.Go(func() {
			defer suite.FailOnPanic(s.T)
			for n := 0; n < each && errs[caller] == nil; n++ {
				errs[caller] = handles[caller%2].Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error {
					r, err := read(ctx, tx, name)
					if err != nil {
						return err
					}
					time.Sleep(100 * time.Microsecond) // the others wait meanwhile, and must see what this one writes
					return tx.Write(ctx, counterWrite(driver.Put, countIn(r)+1, name))
				})
			}
		})
	}
	wg.Wait()
	s.must(errors.Join(errs...), "transactions that wait for each other")
	if got := s.count(name); got != callers*each {
		s.Fatalf("%d transactions have added one, and the count is %d", callers*each, got)
	}
}

// releaseLocks ends a transaction in each way. Another process must then get what it has locked and reserved.
func (s *driverSession) releaseLocks() {
	s.suspect(writeSteps[0].cause)
	name := s.newCounter()
	other := s.otherHandle()
	hold := func(ctx context.Context, tx driver.Tx) error {
		return reserving(name, "another", name)(ctx, tx, LookUp(lockCounter, name))
	}
	put := func(ctx context.Context, tx driver.Tx) error {
		return writeNow(ctx, tx, counterWrite(driver.Put, 1, name))
	}
	ending, cancel := context.WithCancel(s.Context())
	defer cancel()
	for _, end := range []struct {
		how  string
		ctx  context.Context
		rest TxBody
	}{
		{"a commit", s.Context(), put},
		{"a transaction that has written nothing", s.Context(), func(context.Context, driver.Tx) error { return nil }},
		{"an error of the body", s.Context(), func(context.Context, driver.Tx) error { return model.ErrBody }},
		{"a write that has failed", s.Context(), func(ctx context.Context, tx driver.Tx) error {
			return tx.Write(ctx, counterWrite(driver.Insert, 1, name))
		}},
		{"the end of the context", ending, func(ctx context.Context, tx driver.Tx) error {
			defer cancel()
			return put(ctx, tx)
		}},
	} {
		s.suspect("a lock or a reserved name is not released after " + end.how + ", or a transaction waits for a name that it has reserved itself; a lock of the session, as of GET_LOCK, outlives the transaction")
		// Other cases check its result.
		_ = s.db.Transact(end.ctx, firstRunOnly(func(ctx context.Context, tx driver.Tx) error {
			if err := hold(ctx, tx); err != nil {
				return err
			}
			return end.rest(ctx, tx)
		}))
		s.transact(other, func(ctx context.Context, tx driver.Tx) error {
			if err := hold(ctx, tx); err != nil {
				return err
			}
			return put(ctx, tx)
		})
	}
}

// The cases below test the reads that don't wait for a lock.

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
