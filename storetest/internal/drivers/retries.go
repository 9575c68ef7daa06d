package drivers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// This file has the cases in which a driver must run a body again.

// A bodyReaction is what a body returns after a call of its transaction has failed.
type bodyReaction func(err error) error

func returnError(err error) error { return err }

func ignoreError(error) error { return nil }

// ReplaceError hides the cause, as the handler of a user may.
func ReplaceError(err error) error {
	if err == nil {
		return nil
	}
	return errors.New("the body has replaced this error: " + err.Error())
}

// insertAtOnce lets transactions create a row unless it exists. Exactly one must create it, and the others must then find it.
func (s *driverSession) insertAtOnce() {
	owners := EngineTable("owners")
	byKey := &driver.Query{Table: owners, Equal: 1, Lock: true}
	byID := &driver.Query{Table: owners, Index: owners.Indexes[0], Equal: 1, Lock: true}
	s.suspect("after a duplicate key, the driver must roll back and run the body again, whatever the body has returned; and Insert must not be an upsert")
	for _, isInserted := range []bool{false, true} {
		s.raceToInsert(byKey, isInserted, returnError)
		s.raceToInsert(byID, isInserted, returnError)
	}
	s.raceToInsert(byKey, false, ReplaceError)

	const callers, rounds = 4, 4
	handles := []driver.Driver{s.db, s.otherHandle()}
	for range rounds {
		creators := s.newCreators(byKey, callers)
		errs := make([]error, callers)
		var wg sync.WaitGroup
		for i, c := range creators {
			wg.Go(func() {
				defer suite.FailOnPanic(s.T)
				errs[i] = handles[i%2].Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error { return c.create(ctx, tx, func() {}) })
			})
		}
		wg.Wait()
		s.must(errors.Join(errs...), "transactions that insert the same row")
		s.checkOneCreator(creators)
	}
}

// A rowCreator inserts its row, unless its query finds one with the same values.
type rowCreator struct {
	query      *driver.Query
	row        []any
	hasCreated bool // in the last run
}

// newCreators returns creators whose rows are the same only in the column of the query.
func (s *driverSession) newCreators(q *driver.Query, n int) (creators []*rowCreator) {
	column := q.Order()[0]
	shared := serialValue(q.Table, column, s.newSerial())
	for range n {
		row := serialRow(q.Table, s.newSerial())
		row[column] = shared
		creators = append(creators, &rowCreator{query: q, row: row})
	}
	return creators
}

func (c *rowCreator) create(ctx context.Context, tx driver.Tx, beforeInsert func()) error {
	r := LookUpRows(c.query, c.row)
	if err := tx.Read(ctx, r); err != nil {
		return err
	}
	if c.hasCreated = r.Found.Len() == 0; !c.hasCreated {
		return nil
	}
	beforeInsert()
	return writeNow(ctx, tx, RowWrite(driver.Insert, c.query.Table, c.row))
}

// raceToInsert starts a second creator when the first has found no row, or when it has inserted its own.
func (s *driverSession) raceToInsert(q *driver.Query, isInserted bool, react bodyReaction) {
	creators := s.newCreators(q, 2)
	rival := s.rivalTx(s.otherHandle(), func(ctx context.Context, tx driver.Tx) error {
		return react(creators[1].create(ctx, tx, func() {}))
	})
	s.transactBeside(rival, func(ctx context.Context, tx driver.Tx) error {
		err := creators[0].create(ctx, tx, func() {
			if !isInserted {
				rival.interrupt()
			}
		})
		rival.interrupt()
		return react(err)
	})
	s.checkOneCreator(creators)
}

func (s *driverSession) checkOneCreator(creators []*rowCreator) {
	s.Helper()
	winners := slices.DeleteFunc(slices.Clone(creators), func(c *rowCreator) bool { return !c.hasCreated })
	if len(winners) != 1 {
		s.Fatalf("%d of %d transactions have inserted the same key or unique value, and were committed", len(winners), len(creators))
	}
	q := *winners[0].query
	q.Lock = false
	m := NewTableModel(q.Table)
	m.Apply(RowWrite(driver.Insert, q.Table, winners[0].row))
	s.compare(m, LookUpRows(&q, winners[0].row))
}

// writeAtOnce lets two transactions write one row without a lock. The second begins when the first has sent its write.
func (s *driverSession) writeAtOnce() {
	overlap := func(first, second driver.Write) {
		rival := s.rivalTx(s.otherHandle(), func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, second) })
		s.transactBeside(rival, func(ctx context.Context, tx driver.Tx) error {
			err := writeNow(ctx, tx, first)
			rival.interrupt()
			return err
		})
	}
	s.suspect("Put looks for the row and then inserts it, and the body does not run again if another transaction has inserted it meanwhile")
	name := s.newCounterName()
	overlap(counterWrite(driver.Put, 1, name), counterWrite(driver.Put, 1, name))

	s.suspect("Update reads the row and writes all of it back, which undoes another transaction's change of other columns")
	want := []any{name, int64(2), int64(3), int64(0)}
	overlap(rowUpdate(counterTable, []int{1}, want), rowUpdate(counterTable, []int{2}, want))
	m := NewTableModel(counterTable)
	m.Apply(RowWrite(driver.Insert, counterTable, want))
	s.compare(m, LookUp(counterByName, name))
}

// A takeStep takes a counter for the rest of a transaction.
type takeStep func(ctx context.Context, tx driver.Tx, name string) error

// provokeDeadlocks lets two transactions take two counters in opposite orders.
func (s *driverSession) provokeDeadlocks() {
	lock := func(ctx context.Context, tx driver.Tx, name string) error {
		return tx.Read(ctx, LookUp(lockCounter, name))
	}
	put := func(ctx context.Context, tx driver.Tx, name string) error {
		return writeNow(ctx, tx, counterWrite(driver.Put, 1, name))
	}
	reserve := func(ctx context.Context, tx driver.Tx, name string) error {
		return reserving(name)(ctx, tx, LookUp(counterByName, name))
	}
	for _, way := range []struct {
		method string
		take   takeStep
	}{{"Read", lock}, {"Write", put}, {"Reserve", reserve}} {
		s.suspect("after a deadlock in " + way.method + ", the driver must roll back, forget its buffered writes, and run the whole body again")
		s.must(s.deadlock(way.take, returnError), "a transaction that has met a deadlock")

		s.suspect("a deadlock in " + way.method + " ends the transaction on the server, and later statements commit by themselves: remember the error, fail every later call, and run the body again")
		_ = s.deadlock(way.take, ignoreError) // a driver may also fail such a body
	}
	s.suspect("the driver looks for a deadlock only in the error that the body returns: remember it when the statement fails")
	s.must(s.deadlock(lock, ReplaceError), "a transaction that has met a deadlock")
}

// A deadlockParty is one of two transactions in a deadlock. Each of its runs writes rows of its own, before and after it takes the counters.
type deadlockParty struct {
	name string
	runs int
}

// rowName returns the name of a row of the latest run.
func (p *deadlockParty) rowName(when string) string {
	return fmt.Sprintf("%s run %d %s", p.name, p.runs, when)
}

// deadlock checks that exactly the last run of each transaction is stored, and nothing of one that has failed. It returns their errors.
func (s *driverSession) deadlock(take takeStep, react bodyReaction) error {
	s.Helper()
	a, b := s.newCounter(), s.newCounter()
	body := func(p *deadlockParty, one, two string, between func()) TxBody {
		return func(ctx context.Context, tx driver.Tx) error {
			p.runs++
			steps := []func() error{
				func() error { return tx.Write(ctx, counterWrite(driver.Insert, 1, p.rowName("before"))) },
				func() error { return take(ctx, tx, one) },
				func() error { between(); return take(ctx, tx, two) },
				func() error { return writeNow(ctx, tx, counterWrite(driver.Insert, 1, p.rowName("later"))) },
			}
			for _, step := range steps {
				if err := react(step()); err != nil {
					return err
				}
			}
			return nil
		}
	}
	first, second := &deadlockParty{name: s.newCounterName()}, &deadlockParty{name: s.newCounterName()}
	rival := s.rivalTx(s.otherHandle(), body(second, b, a, func() {}))
	errFirst := s.db.Transact(s.Context(), body(first, a, b, rival.interrupt))
	errSecond := rival.wait()

	all := LookUp(countersAfter, "")
	s.must(s.db.Read(s.Context(), all), "Read")
	for p, err := range map[*deadlockParty]error{first: errFirst, second: errSecond} {
		var got, want []string
		for i := range all.Found.Len() {
			if name := all.Found.Row(i)[0].(string); strings.HasPrefix(name, p.name) {
				got = append(got, name)
			}
		}
		if err == nil {
			want = []string{p.rowName("before"), p.rowName("later")}
		}
		if !slices.Equal(got, want) {
			s.Fatalf("a body has written a row before a deadlock and one after it, and Transact has returned %v after %d runs: stored are %q, want %q", err, p.runs, got, want)
		}
	}
	return cmp.Or(errFirst, errSecond)
}
