package drivers

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A driverSession is one case of [RunDriver] on its database.
//
// Its methods that have no error as a result end the case if they fail. The body of a transaction must not call those: it returns an
// error instead, so that even a careless driver rolls back.
type driverSession struct {
	suite.T
	open OpenDriver
	db   *checkedDriver

	other  *checkedDriver // see otherHandle
	moment time.Duration  // ample time for a short transaction that need not wait; set with other
	serial int            // the last number that newSerial has returned
}

// A TxBody is the body of a driver's transaction.
type TxBody = func(ctx context.Context, tx driver.Tx) error

// suspect names the likely cause of any failure from now on, also of a hang.
func (s *driverSession) suspect(cause string) { s.T.(*suite.GuardedT).Suspect(cause) }

func (s *driverSession) openHandle() *checkedDriver {
	s.Helper()
	db, err := s.open(s.Context())
	if err != nil || db == nil {
		s.suspect("the OpenDriver can't connect, or can't open a second handle beside the first")
		s.Fatalf("open returned the driver %v and the error %v", db, err)
	}
	return &checkedDriver{Driver: db, s: s}
}

// must ends the case if there is an error. what is the step that has failed.
func (s *driverSession) must(err error, what string) {
	s.Helper()
	if s.Failed() { // err only repeats what was reported
		s.FailNow()
	}
	if err != nil {
		s.Fatalf("%s: %v", what, err)
	}
}

func (s *driverSession) transact(db driver.Driver, body TxBody) {
	s.Helper()
	s.must(db.Transact(s.Context(), body), "Transact")
}

// write commits writes.
func (s *driverSession) write(writes ...driver.Write) {
	s.Helper()
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, writes...) })
}

// store commits writes to one table, and applies them to its model.
func (s *driverSession) store(m *TableModel, writes ...driver.Write) {
	s.Helper()
	err := s.db.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, writes...) })
	s.must(err, "write to the table "+m.table.Name)
	m.Apply(writes...)
}

// deleteAll commits a DeleteAll, and applies it to the model.
func (s *driverSession) deleteAll(m *TableModel, key ...any) {
	s.Helper()
	before := m.Clone()
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
		*m = *before.Clone()
		return m.checkDeleteAll(ctx, tx, key)
	})
}

// compare checks that a read outside of a transaction finds what the model has.
func (s *driverSession) compare(m *TableModel, r *driver.Read) {
	s.Helper()
	s.must(m.checkRead(s.Context(), s.db, r), "Read")
}

// compareTable checks the rows of a table along its key and each index.
func (s *driverSession) compareTable(m *TableModel) {
	s.Helper()
	for _, x := range KeyAndIndexes(m.table) {
		s.compare(m, ScanOf(m.table, x))
	}
}

// newSerial returns a number that the case has not used yet.
func (s *driverSession) newSerial() int {
	s.serial++
	return s.serial
}

// emptyModels returns a model of each table but [newJobsTable]. It deletes the rows that a new database can have: see [engine.Initialise].
func (s *driverSession) emptyModels() (models []*TableModel) {
	s.Helper()
	s.write(RowWrite(driver.Delete, EngineTable("store"), []any{"id"}, []any{"backfill"}))
	for _, t := range engine.Tables() {
		if t.Name != newJobsTable {
			models = append(models, NewTableModel(t))
		}
	}
	return models
}

// EngineTable returns the engine's table of this name, which must exist.
func EngineTable(name string) *driver.Table {
	tables := engine.Tables()
	return tables[slices.IndexFunc(tables, func(t *driver.Table) bool { return t.Name == name })]
}

// A checkedDriver fails the case if the driver's answers have the wrong form. So a case can rely on the width and the types of the
// rows that it finds. Its transactions hide the optional interfaces.
type checkedDriver struct {
	driver.Driver
	s *driverSession
}

// errReported is what a call returns whose fault has failed the case already.
var errReported = errors.New("the driver has broken its contract")

// report fails the case without ending its goroutine.
func (s *driverSession) report(cause, format string, args ...any) error {
	s.suspect(cause)
	s.Errorf(format, args...)
	return errReported
}

func (d *checkedDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	return d.s.readChecked(ctx, d.Driver, reads)
}

func (d *checkedDriver) Transact(ctx context.Context, body TxBody) error {
	// A driver that polls for a lock, or runs the body again and again, looks busy to guard. Other hangs are left to guard, which shows more.
	limit := suite.HangLimit(suite.Unguarded(d.s.T)) * 3 / 2
	endless := time.AfterFunc(limit, func() { d.s.Fatalf("Transact has not returned within %v", limit.Round(time.Millisecond)) })
	defer endless.Stop()

	var hasRun atomic.Bool
	err := d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) (err error) {
		hasRun.Store(true)
		if ctx == nil || tx == nil {
			return d.s.report("Transact must give its body a context and a transaction", "the body got the context %v and the Tx %v", ctx, tx)
		}
		// The driver may run the body in a goroutine of its own, where a panic would end the process.
		defer func() {
			if p := recover(); p != nil {
				err = d.s.report("a method of the driver's Tx has crashed", "the transaction has panicked with %q\n%s", fmt.Sprint(p), debug.Stack())
			}
		}()
		return body(ctx, checkedTx{Tx: tx, s: d.s})
	})
	if err == nil && !hasRun.Load() {
		return d.s.report("Transact hides an error, or does not wait for its body", "Transact has returned nil, and has not called its body")
	}
	return err
}

type checkedTx struct {
	driver.Tx
	s *driverSession
}

func (t checkedTx) Read(ctx context.Context, reads ...*driver.Read) error {
	return t.s.readChecked(ctx, t.Tx, reads)
}

func (t checkedTx) Write(ctx context.Context, writes ...driver.Write) error {
	var before [][]any
	for _, w := range writes {
		before = append(before, slices.Clone(w.Values))
	}
	err := t.Tx.Write(ctx, slices.Clone(writes)...)
	for i, w := range writes {
		if !IsSameRow(w.Values, before[i]) {
			return t.s.report("Write converts values in place, and must copy them: the engine uses its rows again", "Write has changed the rows of %s that it was given", w.Table.Name)
		}
	}
	return err
}

func (s *driverSession) readChecked(ctx context.Context, db driver.Reader, reads []*driver.Read) error {
	if err := db.Read(ctx, slices.Clone(reads)...); err != nil {
		return err
	}
	for _, r := range reads {
		if err := s.checkFound(r); err != nil {
			return err
		}
	}
	return nil
}

// checkFound checks the width and the types of what a read has found.
func (s *driverSession) checkFound(r *driver.Read) error {
	shown, found := r.Shown(), r.Found
	if len(found.Values) > 0 && (found.Width != len(shown) || len(found.Values)%len(shown) != 0) {
		return s.report("rows have the wrong width: return the columns of Query.Shown, and add each row with Read.Add",
			"a read of %d columns of %s has found %d values, with Found.Width %d", len(shown), r.Table.Name, len(found.Values), found.Width)
	}
	for i, v := range found.Values {
		c := r.Table.Columns[shown[i%len(shown)]]
		if v == nil && !c.Optional {
			return s.report("the driver returns nil for an empty value or a zero, or does not fill in the row",
				"a read has found nil in the column %s.%s, which is not Optional", r.Table.Name, c.Name)
		}
		if want := lowestValue(c); v != nil && !isOfType(v, c.Type) {
			return s.report("values have the wrong type: return int64, string or []byte as Column.Type says, and nil for no value",
				"a read has found a %T in the column %s.%s, want %T", v, r.Table.Name, c.Name, want)
		}
	}
	return nil
}

func isOfType(v any, t driver.Type) bool {
	switch v.(type) {
	case int64:
		return t == driver.Integer
	case string:
		return t == driver.Text
	case []byte:
		return t == driver.Bytes
	}
	return false
}

// The cases of transactions use the table of event stores as counters: a name, a count, and two more numbers that stay 0.
var (
	counterTable  = EngineTable("event_stores")
	counterByName = &driver.Query{Table: counterTable, Equal: 1}
	countersAfter = &driver.Query{Table: counterTable, After: 1}
	lockCounter   = &driver.Query{Table: counterTable, Equal: 1, Lock: true}
	skipCounter   = &driver.Query{Table: counterTable, Equal: 1, Lock: true, Skip: true}
)

// noCounter is the count of a counter that does not exist.
const noCounter = -1

func counterRow(name string, count int64) []any { return []any{name, count, int64(0), int64(0)} }

// counterWrite gives counters a count, or deletes them.
func counterWrite(kind driver.Kind, count int64, names ...string) driver.Write {
	var rows [][]any
	for _, name := range names {
		rows = append(rows, counterRow(name, count))
	}
	return RowWrite(kind, counterTable, rows...)
}

// countIn returns the count of the first row that a read has found.
func countIn(r *driver.Read) int64 {
	if r.Found.Len() == 0 {
		return noCounter
	}
	return r.Found.Values[1].(int64)
}

// count returns the committed count of a counter.
func (s *driverSession) count(name string) int64 {
	s.Helper()
	r := LookUp(counterByName, name)
	s.must(s.db.Read(s.Context(), r), "Read")
	return countIn(r)
}

// newCounter creates a counter with the count 0, and returns its name. The names of later counters are greater.
func (s *driverSession) newCounter() string {
	s.Helper()
	name := s.newCounterName()
	s.write(counterWrite(driver.Insert, 0, name))
	return name
}

func (s *driverSession) newCounterName() string { return fmt.Sprintf("counter%04d", s.newSerial()) }

// writeNow writes, and then reads a counter that does not exist. So a driver that buffers writes sends them.
func writeNow(ctx context.Context, tx driver.Tx, writes ...driver.Write) error {
	if err := tx.Write(ctx, writes...); err != nil {
		return err
	}
	return tx.Read(ctx, LookUp(counterByName, "none"))
}
