package drivers

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign/store/driver"
)

// offersPurges reports whether the driver's transactions are a [driver.Purger], and logs it if they are not.
func (s *driverSession) offersPurges() (ok bool) {
	s.transact(s.db.Driver, func(_ context.Context, tx driver.Tx) error {
		_, ok = tx.(driver.Purger)
		return nil
	})
	if !ok {
		s.Logf("the transactions are no driver.Purger, which is optional")
	}
	return ok
}

func (s *driverSession) checkPurges() {
	if !s.offersPurges() {
		return
	}
	s.suspect("Purge must delete and return exactly the rows within its look-ups, bounds and Limit; nil is beyond every bound")
	jobs := EngineTable("occurrences")
	column := func(name string) int {
		return slices.IndexFunc(jobs.Columns, func(c driver.Column) bool { return c.Name == name })
	}
	queue, number, trigger, phase := column("queue_key"), column("number"), column("trigger_id"), column("phase")
	at, due, worker := column("at"), column("due_at"), column("worker")
	var rows [][]any
	for n := range 80 {
		row := serialRow(jobs, n)
		row[queue], row[number], row[trigger], row[phase] = int64(1), int64(100-n), []string{"a", "b"}[n%2], int64(4)
		row[at], row[due], row[worker] = int64(n/8), []any{nil, int64(0), int64(5), int64(6), int64(5)}[n%5], fmt.Sprint(n%7)
		rows = append(rows, row)
	}
	m := NewTableModel(jobs)
	s.store(m, RowWrite(driver.Insert, jobs, rows...))

	byKey := &driver.Query{Table: jobs, Equal: 2, Lock: true, Skip: true}
	byTime := &driver.Query{Table: jobs, Index: jobs.Indexes[0], Equal: 3, After: 2, Lock: true, Skip: true, Columns: []int{at, number}}
	byNumber := &driver.Query{Table: jobs, Equal: 1, After: 1, Lock: true, Skip: true, Columns: []int{worker, number}}
	inRange := func(limit int, r *driver.Read, bounds ...driver.Bound) driver.Purge {
		r.Limit = limit
		return driver.Purge{Read: r, AtMost: bounds}
	}
	isDue := driver.Bound{Column: due, Value: int64(5)}
	s.purge(m, driver.Purge{Read: LookUp(byKey)}, driver.Purge{Read: LookUpRows(byKey, rows[0])})
	s.purge(m, driver.Purge{Read: LookUpRows(byKey, rows[:6]...), AtMost: []driver.Bound{isDue}})
	s.purge(m,
		inRange(5, LookUpRows(byTime, rows[12])),
		inRange(1, LookUpRows(byTime, rows[13]), isDue),
		inRange(50, LookUpRows(byTime, rows[41]), driver.Bound{Column: at, Value: int64(7)}))
	s.purge(m, inRange(4, LookUpRows(byNumber, rows[78]), isDue, driver.Bound{Column: worker, Value: "3"}))

	s.suspect("Purge must be a part of its transaction: it sees the earlier writes, and a rollback undoes it")
	errUndo := errors.New("roll back")
	err := s.db.Driver.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error {
		changed, added := m.Clone(), RowWrite(driver.Put, jobs, rows[0])
		changed.Apply(added)
		if err := tx.Write(ctx, added); err != nil {
			return err
		}
		if err := changed.checkPurge(ctx, tx, driver.Purge{Read: LookUpRows(byKey, rows[0], rows[79])}); err != nil {
			return err
		}
		return errUndo
	})
	if !errors.Is(err, errUndo) {
		s.Fatalf("a purge after a write: %v", err)
	}
	s.compareTable(m)
}

// purge commits purges that have no row in common, and applies them to the model.
func (s *driverSession) purge(m *TableModel, purges ...driver.Purge) {
	s.Helper()
	before := m.Clone()
	s.transact(s.db.Driver, func(ctx context.Context, tx driver.Tx) error {
		*m = *before.Clone()
		return m.checkPurge(ctx, tx, purges...)
	})
	s.compareTable(m)
}

// checkPurge deletes rows in a transaction and in the model, and compares them.
func (m *TableModel) checkPurge(ctx context.Context, tx driver.Tx, purges ...driver.Purge) error {
	if err := tx.(driver.Purger).Purge(ctx, purges...); err != nil {
		return fmt.Errorf("a purge has failed: %w", err)
	}
	for _, p := range purges {
		whole := *p.Query
		whole.Columns = nil
		rows, _ := m.Find(&driver.Read{Query: &whole, LookUps: p.LookUps})
		rows = slices.DeleteFunc(rows, func(row []any) bool {
			return slices.ContainsFunc(p.AtMost, func(b driver.Bound) bool {
				return row[b.Column] == nil || driver.Compare([]any{row[b.Column]}, []any{b.Value}) > 0
			})
		})
		if p.Limit > 0 {
			rows = rows[:min(len(rows), p.Limit)]
		}
		m.Apply(RowWrite(driver.Delete, m.table, rows...))
		want := projectRows(rows, m.table.All(), p.Shown())
		got := slices.Collect(slices.Chunk(p.Found.Values, len(p.Shown())))
		if len(got) != p.Found.Len() || len(got) != len(want) || len(rowsNotIn(want, got)) > 0 {
			return fmt.Errorf("the purge of %s has returned %v, want %v", showRead(p.Read), got, want)
		}
	}
	return nil
}

// purgeBesideChange lets a purge meet a row that another transaction moves beyond the bound.
func (s *driverSession) purgeBesideChange() {
	if !s.offersPurges() {
		return
	}
	s.suspect("Purge must leave a row that another transaction has locked or changed, and must not return it")
	held, free := s.newCounter(), s.newCounter()
	p := driver.Purge{Read: LookUp(skipCounter, held, free), AtMost: []driver.Bound{{Column: 1, Value: int64(0)}}}
	rival := s.rivalTx(s.otherHandle().Driver, func(ctx context.Context, tx driver.Tx) error {
		return tx.(driver.Purger).Purge(ctx, p)
	})
	var wasFound bool
	s.transactBeside(rival, func(ctx context.Context, tx driver.Tx) error {
		lock := LookUp(lockCounter, held)
		err := tx.Read(ctx, lock)
		if wasFound = lock.Found.Len() > 0; err != nil || !wasFound { // an optimistic driver can let the rival win
			return err
		}
		rival.interrupt()
		return tx.Write(ctx, counterWrite(driver.Put, 1, held))
	})
	if isPurged := slices.Contains(p.Found.Values, any(held)); isPurged == wasFound || wasFound && s.count(held) != 1 {
		s.Fatalf("a row was locked and changed: %t; a purge has returned it: %t; its count is %d", wasFound, isPurged, s.count(held))
	}
	if !slices.Contains(p.Found.Values, any(free)) || s.count(free) != noCounter {
		s.Fatalf("a purge that has met a locked row has left another one, or has not returned it")
	}
}
