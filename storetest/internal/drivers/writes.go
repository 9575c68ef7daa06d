package drivers

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

// gridRow returns a version of the n-th row of a table. The first columns of its key are the bits of n, so rows share parts of their keys.
func gridRow(t *driver.Table, n, version int) []any {
	const mostRows = 64
	row := serialRow(t, version*mostRows+n)
	for c := range t.Key - 1 {
		row[c] = serialValue(t, c, n>>c&1)
	}
	row[t.Key-1] = serialValue(t, t.Key-1, n>>(t.Key-1))
	return row
}

// gridSize returns how many rows have each combination of two values in the key. A table gets at least four.
func gridSize(t *driver.Table) int { return max(4, 1<<t.Key) }

// invertedRow has no value in the optional columns in which a row has one, and the other way round.
func invertedRow(t *driver.Table, row []any) []any {
	row = slices.Clone(row)
	for c, column := range t.Columns {
		if row[c] == nil {
			row[c] = serialValue(t, c, 0)
		} else if column.Optional {
			row[c] = nil
		}
	}
	return row
}

// hiddenRow has a value in each column, so that it is not in an index with [driver.Index].Without.
func hiddenRow(t *driver.Table, row []any) []any {
	row = slices.Clone(row)
	for c := range row {
		if row[c] == nil {
			row[c] = serialValue(t, c, 0)
		}
	}
	return row
}

// writeSteps are carried out one after another, on all tables.
var writeSteps = []struct {
	cause  string
	writes func(m *TableModel, t *driver.Table) []driver.Write
}{
	{"a table, column or index of engine.Tables is missing, or Insert or Read is wrong; an index has no row that lacks a value in its columns, or that has one in Index.Without",
		func(_ *TableModel, t *driver.Table) []driver.Write {
			rows := [][]any{gridRow(t, 0, 0), invertedRow(t, gridRow(t, 1, 0)), hiddenRow(t, gridRow(t, 2, 0))}
			for n := len(rows); n < gridSize(t); n++ {
				rows = append(rows, gridRow(t, n, 0))
			}
			return []driver.Write{RowWrite(driver.Insert, t, rows...)}
		}},
	{"Put must insert a new row, or else set every column, also to nil, and move the row in each index",
		func(m *TableModel, t *driver.Table) []driver.Write {
			unchanged := m.Stored(gridRow(t, 3, 0))
			return []driver.Write{RowWrite(driver.Put, t, invertedRow(t, gridRow(t, 0, 1)), gridRow(t, 1, 1), gridRow(t, gridSize(t), 1), unchanged)}
		}},
	{"Update must set the columns of Change.Set in that order, also to nil, give each row its own values, and leave the other columns",
		func(_ *TableModel, t *driver.Table) []driver.Write {
			_, plain := updatableColumns(t)
			return []driver.Write{rowUpdate(t, plain, gridRow(t, 0, 2), invertedRow(t, gridRow(t, 3, 2)))}
		}},
	{"an Update that changes nothing is no error, although MySQL counts no affected row for it, and each Change has its own Set",
		func(m *TableModel, t *driver.Table) []driver.Write {
			_, plain := updatableColumns(t)
			return []driver.Write{rowUpdate(t, plain[:min(1, len(plain))], m.Stored(gridRow(t, 1, 0)))}
		}},
	{"Update must move a row in an index, into it and out of it, also by the column Index.Without",
		func(_ *TableModel, t *driver.Table) []driver.Write {
			indexed, _ := updatableColumns(t)
			return []driver.Write{rowUpdate(t, indexed, gridRow(t, 0, 3), invertedRow(t, gridRow(t, 1, 3)), gridRow(t, 2, 3), hiddenRow(t, gridRow(t, 3, 3)))}
		}},
	{"Delete must compare whole keys and not each column with a list, remove the index entries, and accept a row that does not exist",
		func(_ *TableModel, t *driver.Table) []driver.Write {
			return []driver.Write{RowWrite(driver.Delete, t, gridRow(t, 0, 0), gridRow(t, gridSize(t)-1, 0), gridRow(t, gridSize(t)+1, 0))}
		}},
	{"the writes of one call must be carried out in their order, and one without rows is left out",
		func(_ *TableModel, t *driver.Table) []driver.Write {
			_, plain := updatableColumns(t)
			return []driver.Write{
				RowWrite(driver.Insert, t),
				RowWrite(driver.Delete, t, gridRow(t, 1, 0)),
				RowWrite(driver.Insert, t, gridRow(t, 0, 4), gridRow(t, 1, 4)),
				rowUpdate(t, plain, gridRow(t, 1, 5)),
				RowWrite(driver.Delete, t, gridRow(t, 0, 0)),
				RowWrite(driver.Put, t, gridRow(t, 2, 5)),
			}
		}},
}

// writeEachTable makes each kind of change in each table, and then reads the table along all its indexes.
func (s *driverSession) writeEachTable() {
	s.suspect(writeSteps[0].cause)
	models := s.emptyModels()
	for _, step := range writeSteps {
		s.suspect(step.cause)
		writes := map[*TableModel][]driver.Write{}
		for _, m := range models {
			writes[m] = step.writes(m, m.table)
		}
		s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
			for _, m := range models {
				if err := tx.Write(ctx, writes[m]...); err != nil {
					return fmt.Errorf("write to the table %s: %w", m.table.Name, err)
				}
			}
			return nil
		})
		for _, m := range models {
			m.Apply(writes[m]...)
			if slices.ContainsFunc(writes[m], func(w driver.Write) bool { return w.Len() > 0 }) {
				s.compareTable(m)
			}
		}
	}
	s.writeNewJobs()
}

// newJobsTable takes rows from other programs, so a backend may check them, and refuse to change them. The engine only inserts
// valid ones, and deletes them.
const newJobsTable = "new_jobs"

// writeNewJobs does to [newJobsTable] what the engine does.
func (s *driverSession) writeNewJobs() {
	s.suspect("the table new_jobs is missing, a column of it is too short, or it changes the rows that the engine inserts")
	t := EngineTable(newJobsTable)
	longest, shortest := serialRow(t, 0), serialRow(t, 1)
	for i, c := range t.Columns {
		if c.Type == driver.Text { // in quotes, because the payload is JSON
			longest[i] = `"` + strings.Repeat("x", cmp.Or(c.MaxBytes, 64<<10)-2) + `"`
			shortest[i] = "1"
		}
		if c.Optional && c.Name != "inserted_at" {
			shortest[i] = nil
		}
	}
	shortest[0] = int64(-1)
	m := NewTableModel(t)
	s.store(m, RowWrite(driver.Insert, t, longest, shortest))
	s.compareTable(m)
	s.store(m, RowWrite(driver.Delete, t, longest))
	s.compareTable(m)
}

// deleteFromEachTable calls DeleteAll with each beginning of a key, the longest first.
func (s *driverSession) deleteFromEachTable() {
	s.suspect("DeleteAll must use all values that it is given, in each table, and count the rows")
	models := s.emptyModels()
	var rows []driver.Write
	for _, m := range models {
		var grid [][]any
		for n := range gridSize(m.table) {
			grid = append(grid, gridRow(m.table, n, 0))
		}
		rows = append(rows, RowWrite(driver.Insert, m.table, grid...))
	}
	s.write(rows...)
	for i, m := range models {
		m.Apply(rows[i])
		first := gridRow(m.table, 0, 0)
		for length := m.table.Key; length > 0; length-- {
			s.deleteAll(m, first[:length]...)
		}
		s.compare(m, ScanOf(m.table, nil))
	}
}

// keepLaterColumns writes rows as a release does that doesn't know the last column of their table.
func (s *driverSession) keepLaterColumns() {
	s.suspect("a Put or an Update replaces the whole row, as REPLACE does, and loses the columns of a later release, which Change.Table does not have")
	for _, m := range s.emptyModels() {
		t := m.table
		last := len(t.Columns) - 1
		if !t.Columns[last].Optional || isIndexed(t, last) {
			continue
		}
		older := *t
		older.Columns = t.Columns[:last:last]
		_, plain := updatableColumns(&older)
		row := gridRow(t, 0, 0)
		s.store(m, RowWrite(driver.Insert, t, row))

		// The later release's column keeps its first value in each version.
		put, updated := gridRow(t, 0, 1), gridRow(t, 0, 2)
		put[last] = row[last]
		s.write(RowWrite(driver.Put, &older, put))
		m.Apply(RowWrite(driver.Put, t, put))
		s.compare(m, ScanOf(t, nil))
		s.store(m, rowUpdate(&older, plain, updated))
		s.compare(m, ScanOf(t, nil))
	}
}

// storeManyRows sends more rows and look-ups than databases take in one statement or return in one page.
func (s *driverSession) storeManyRows() {
	const (
		many       = 2_500 // of the widest table, these are more than 65,535 values
		manyRanges = 1_100
		manyMerged = 300
		number     = 1 // the second column of the key
		trigger    = 2 // a text of about four bytes, and the second column of the first index
	)
	const cause = "one call can have thousands of rows or look-ups: divide them among statements if the database limits parameters or batches, and fetch every page of a result"
	s.suspect(cause)
	t := EngineTable("occurrences")
	m := NewTableModel(t)
	rows, updated := make([][]any, many), make([][]any, many)
	for n := range rows {
		rows[n] = serialRow(t, many-n)
		rows[n][0] = int64(1)
		updated[n] = serialRow(t, n)
		copy(updated[n], rows[n][:t.Key])
	}
	_, plain := updatableColumns(t)
	s.store(m, RowWrite(driver.Insert, t, rows...))
	s.store(m, rowUpdate(t, plain[:2], updated[:manyRanges]...))

	few := []int{number, plain[0]}
	s.compare(m, LookUpRows(&driver.Query{Table: t, Equal: t.Key, Columns: few}, rows...))
	s.compare(m, LookUpRows(&driver.Query{Table: t, Equal: 1, Columns: few}, rows[0]))
	ranges := LookUpRows(&driver.Query{Table: t, Index: t.Indexes[0], Equal: 2, Columns: few}, rows[:manyRanges]...)
	ranges.Limit = 1
	s.compare(m, ranges)

	s.suspect("a read with many look-ups is divided among statements, and Merged, Limit or MaxBytes holds only within each of them")
	merged := LookUpRows(&driver.Query{Table: t, Index: t.Indexes[0], Equal: 2, Merged: true}, rows[:manyMerged]...)
	merged.Limit = manyMerged - 1
	s.compare(m, merged)
	s.compare(m, LookUpRows(&driver.Query{Table: t, Equal: t.Key, Columns: []int{trigger}, MaxBytes: 2 * many}, rows...))

	s.suspect(cause)
	s.store(m, RowWrite(driver.Delete, t, rows[:manyRanges]...))
	s.deleteAll(m, int64(1))
	s.compareTable(m)
}
