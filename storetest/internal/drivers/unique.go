package drivers

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
)

// errRanAgain ends a transaction whose first run has failed as the case wants.
var errRanAgain = errors.New("the body gives up in its second run")

// firstRunOnly returns a body that gives up when it runs again. A driver may try again until its busy timeout, which is too long to
// wait for in each step.
func firstRunOnly(body TxBody) TxBody {
	hasRun := false
	return func(ctx context.Context, tx driver.Tx) error {
		if hasRun {
			return errRanAgain
		}
		hasRun = true
		return body(ctx, tx)
	}
}

// checkNothingWritten checks that an error of the driver's own tells the caller that nothing was written.
func (s *driverSession) checkNothingWritten(err error, what string) {
	s.Helper()
	kind := countersign.KindOf(err)
	_, isUnknown := errors.AsType[*driver.UnknownOutcomeError](err)
	if kind == nil || isUnknown || errors.Is(err, countersign.ErrUnknownOutcome) {
		s.suspect("the driver returns the database's error as it is: wrap it in an error of package store, and report an unknown outcome only if a commit got no reply")
		s.Fatalf("%s: want an error of package store, got %T: %v", what, err, err)
	}
}

// insertTwice inserts a key that exists, in each table.
func (s *driverSession) insertTwice() {
	s.suspect("Insert is an upsert or ignores duplicates, as REPLACE and INSERT IGNORE do, or the table lacks its primary key")
	models := s.emptyModels()
	var first []driver.Write
	for _, m := range models {
		w := RowWrite(driver.Insert, m.table, gridRow(m.table, 0, 0))
		m.Apply(w)
		first = append(first, w)
	}
	s.write(first...)
	for _, m := range models {
		s.mustRefuse(m, "an Insert of a key that exists", RowWrite(driver.Insert, m.table, gridRow(m.table, 1, 1), gridRow(m.table, 0, 1)))
	}
	m := models[0]
	t := m.table
	s.mustRefuse(m, "an Insert of one key twice", RowWrite(driver.Insert, t, gridRow(t, 1, 1), gridRow(t, 1, 2)))

	s.suspect("the driver runs the body again without end: give up after a few attempts, since the row may have been there all along")
	err := s.db.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, RowWrite(driver.Put, t, gridRow(t, 1, 1)), RowWrite(driver.Insert, t, gridRow(t, 0, 1)))
	})
	s.checkNothingWritten(err, "an Insert of a key that exists in each run of the body")
	s.compareTable(m)
}

// mustRefuse checks that a transaction with these writes fails, and leaves the table as it is.
func (s *driverSession) mustRefuse(m *TableModel, what string, writes ...driver.Write) {
	s.Helper()
	err := s.db.Transact(s.Context(), firstRunOnly(func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, writes...) }))
	change := m.checkRead(s.Context(), s.db, ScanOf(m.table, nil))
	switch {
	case err == nil && change == nil:
		s.Fatalf("in the table %s, %s has written nothing, and Transact has returned nil", m.table.Name, what)
	case err == nil:
		s.Fatalf("in the table %s, %s was committed: %v", m.table.Name, what, change)
	case change != nil:
		s.suspect("the driver does not roll back after a write has failed")
		s.Fatalf("in the table %s, %s has failed, and has left something behind: %v", m.table.Name, what, change)
	case !errors.Is(err, errRanAgain):
		s.checkNothingWritten(err, what)
	}
}

// breakUniqueIndexes tries each way to give two rows the same values in each unique index.
func (s *driverSession) breakUniqueIndexes() {
	for _, m := range s.emptyModels() {
		for _, x := range m.table.Indexes {
			if x.Unique {
				s.breakUniqueIndex(m, x)
			}
		}
	}
}

func (s *driverSession) breakUniqueIndex(m *TableModel, x *driver.Index) {
	t := m.table
	newRow := func() []any { return serialRow(t, s.newSerial()) }
	// twinOf returns a new row with the same values in the index.
	twinOf := func(row []any) []any {
		twin := newRow()
		for _, c := range x.Columns {
			twin[c] = row[c]
		}
		return twin
	}
	first := newRow()

	s.suspect(fmt.Sprintf("the unique index %s lacks a column, or has rows that are not in it", x.Name))
	rows := [][]any{first}
	for _, c := range x.Columns {
		near := twinOf(first)
		near[c] = newRow()[c]
		rows = append(rows, near)
	}
	for c, column := range t.Columns { // any number of rows can be outside of the index
		for range 2 {
			outside := twinOf(first)
			if outside[c] = invertedRow(t, outside)[c]; column.Optional && !isInIndex(x, outside) {
				rows = append(rows, outside)
			}
		}
	}
	s.store(m, RowWrite(driver.Insert, t, rows...))
	s.compareTable(m)

	s.suspect(fmt.Sprintf("the index %s is missing or not unique, or Insert ignores duplicates or is an upsert", x.Name))
	s.mustRefuse(m, "an Insert of a unique value that another row has", RowWrite(driver.Insert, t, twinOf(first)))
	added := newRow()
	s.mustRefuse(m, "an Insert of two rows with one unique value", RowWrite(driver.Insert, t, added, twinOf(added)))

	s.suspect(fmt.Sprintf("Put is an upsert that also matches the unique index %s, as ON DUPLICATE KEY UPDATE and REPLACE do: only the primary key may decide which row it changes", x.Name))
	s.mustRefuse(m, "a Put of a new key with a unique value that another row has", RowWrite(driver.Put, t, twinOf(first)))
	second := rows[len(x.Columns)] // it differs in the last column of the index, which is not in the key
	moved := slices.Concat(second[:t.Key], twinOf(first)[t.Key:])
	s.mustRefuse(m, "a Put that gives a row the unique value of another", RowWrite(driver.Put, t, moved))
	s.mustRefuse(m, "a Put of several rows, one with a unique value that another row has", RowWrite(driver.Put, t, newRow(), twinOf(first)))

	s.suspect(fmt.Sprintf("Update is an upsert, ignores errors, or does not check the unique index %s", x.Name))
	indexed, _ := updatableColumns(t)
	s.mustRefuse(m, "an Update that gives a row the unique value of another", rowUpdate(t, indexed, moved))

	s.suspect(fmt.Sprintf("the unique index %s keeps the entry of a row that was changed or deleted", x.Name))
	third := twinOf(second)
	s.store(m, RowWrite(driver.Delete, t, first), RowWrite(driver.Put, t, moved), RowWrite(driver.Insert, t, third))
	s.deleteAll(m, third[:t.Key]...)
	s.store(m, RowWrite(driver.Insert, t, twinOf(third)))
	s.compareTable(m)
}
