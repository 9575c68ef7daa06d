package drivers

import (
	"context"
	"slices"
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
