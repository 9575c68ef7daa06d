package drivers

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A readKind is a combination of the options of a read.
type readKind struct {
	cause      string // of a failure, if the kinds before it have passed
	after      int    // at most; a read with Equal 0 has at least 1
	limit      int
	descending bool
	merged     bool
	reordered  bool // it shows some of the columns, backwards
	repeated   bool // it has a look-up twice
	hasUntil   bool
	locks      bool
	durable    bool

	hasBelow bool
	// MaxBytes is the size of so many rows, less bytesShort.
	rowsInBytes, bytesShort int
}

const allColumns = 16 // of an index

var readKinds = []readKind{
	{cause: "rows must be in the order of the look-ups, and for each in the order of the index; IN or a missing ORDER BY loses that"},
	{cause: "a look-up that is given twice finds its rows twice", repeated: true},
	{cause: "Query.Columns says which columns to return, and in which order", reordered: true},
	{cause: "Query.After finds only greater rows, and not the row of the cursor", after: 1},
	{cause: "Query.After compares its columns together: (a, b) > (x, y) is a > x OR (a = x AND b > y)", after: allColumns},
	{cause: "Read.Limit holds for each look-up, and counts only rows that are in the index", limit: 2},
	{cause: "Read.Limit counts only the rows after the cursor", limit: 1, after: allColumns},
	{cause: "Query.Descending reverses all columns of the index, and not the order of the look-ups", descending: true},
	{cause: "with Query.Descending, Read.Limit keeps the greatest rows", descending: true, limit: 2},
	{cause: "with Query.Descending, After still finds the greater rows", descending: true, after: 1},
	{cause: "Query.Merged sorts the rows of all look-ups together, by the columns after Equal", merged: true},
	{cause: "with Query.Merged, Read.Limit holds for all look-ups together", merged: true, limit: 3, after: 1},
	{cause: "Query.Merged must follow Query.Descending", merged: true, descending: true, limit: 3},
	{cause: "Query.MaxBytes ends a read with the row that exceeds it, and counts the bytes of all look-ups together", rowsInBytes: 2, bytesShort: 1},
	{cause: "a row that reaches Query.MaxBytes exactly does not end a read, and only returned columns count", rowsInBytes: 2, reordered: true},
	{cause: "Query.MaxBytes counts the rows of a Merged read in their merged order", rowsInBytes: 2, merged: true, after: 1},
	{cause: "Read.Until may leave out only rows with a greater value", hasUntil: true, after: 1},
	{cause: "Read.Until must keep the first rows within Read.Limit", hasUntil: true, after: allColumns, limit: 2},
	{cause: "Read.Below may leave out only rows with that or a greater value", hasBelow: true, after: 1},
	{cause: "a Durable query must find the same rows as any other", durable: true},
	{cause: "a query with Lock must find the same rows as one without", locks: true},
	{cause: "a query with Lock must follow After and Limit", locks: true, after: 1, limit: 2},
}

// read returns a read of this kind along an index, with look-ups that suit the model's rows. It returns nil if the kind makes no sense there.
func (k readKind) read(m *TableModel, x *driver.Index, equal int, random *rand.Rand) *driver.Read {
	t := m.table
	rest := IndexOrder(t, x)[equal:]
	needsRange := k.after > 0 || k.limit > 0 || k.descending || k.merged
	switch {
	case needsRange && len(rest) == 0, k.merged && equal == 0:
		return nil
	case k.hasUntil && t.Columns[rest[0]].Type != driver.Integer, k.hasBelow && t.Columns[rest[0]].Type != driver.Text:
		return nil
	}
	q := &driver.Query{Table: t, Index: x, Equal: equal, After: min(k.after, len(rest)), Descending: k.descending, Merged: k.merged, Lock: k.locks, Durable: k.durable}
	if equal == 0 {
		q.After = max(q.After, 1)
	}
	if k.reordered {
		q.Columns = slices.Clone(t.All()[1:])
		slices.Reverse(q.Columns)
	}
	if k.merged && k.rowsInBytes > 0 {
		q.Columns = rest // so rows that can change places have the same size
	}

	lookUps := someLookUps(m, q, random)
	if k.locks { // a driver may sort them, to avoid deadlocks
		slices.SortFunc(lookUps, driver.Compare)
	}
	if k.repeated {
		lookUps = append(lookUps, lookUps[0])
	}
	r := LookUp(q, slices.Concat(lookUps...)...)
	r.Limit = k.limit
	if k.hasUntil {
		for i := range lookUps { // the bounds differ, and lie before, at and after the cursors
			r.LookUps.Row(i)[equal] = []int64{-1, 1, 0, -1, 1}[i]
			r.Until = append(r.Until, []int64{0, 0, 2, 1, 1}[i])
		}
	}
	if k.hasBelow {
		for i := range lookUps { // so that all three common values are in play
			r.LookUps.Row(i)[equal] = "A"
		}
		r.Below = slices.Repeat([]string{"ab"}, len(lookUps))
	}
	if k.rowsInBytes > 0 {
		rows, _ := m.Find(r)
		q.MaxBytes = max(1, driver.BytesOf(slices.Concat(rows[:min(k.rowsInBytes, len(rows))]...)...)-k.bytesShort)
	}
	return r
}

// someLookUps returns look-ups that differ in the Equal columns. Most of them have the values of a row there.
func someLookUps(m *TableModel, q *driver.Query, random *rand.Rand) (lookUps [][]any) {
	entries := m.entries(q.Index)
	for n := range 5 {
		var given []any
		for _, c := range q.Order()[:q.Equal+q.After] {
			given = append(given, commonValue(m.table.Columns[c], random))
		}
		if n != 1 && len(entries) > 0 {
			copy(given[:q.Equal], entries[random.IntN(len(entries))].place)
		}
		if !slices.ContainsFunc(lookUps, func(other []any) bool { return IsSameRow(other[:q.Equal], given[:q.Equal]) }) {
			lookUps = append(lookUps, given)
		}
	}
	return lookUps
}

// commonValues are so few that rows share them.
var commonValues = map[driver.Type][]any{
	driver.Integer: {int64(0), int64(1), int64(2)},
	driver.Text:    {"a", "ab", "bä"},
	driver.Bytes:   {[]byte("a"), []byte("ab"), []byte("b")},
}

func commonValue(c driver.Column, random *rand.Rand) any {
	values := commonValues[c.Type]
	return values[random.IntN(len(values))]
}

// commonRow returns a row of common values. Some optional columns have none.
func commonRow(t *driver.Table, random *rand.Rand) []any {
	row := make([]any, len(t.Columns))
	for i, c := range t.Columns {
		if !c.Optional || random.IntN(3) > 0 {
			row[i] = commonValue(c, random)
		}
	}
	return row
}

// commonTables returns models with common rows, and the writes of these rows. Between them, the tables have keys of all types, and
// indexes that are unique, that have an optional column, and that have Without.
func commonTables(random *rand.Rand) (models []*TableModel, writes []driver.Write) {
	for _, name := range []string{"outbox", "parked_effects", "claims", "definitions"} {
		m := NewTableModel(EngineTable(name))
		var rows [][]any
		for range 60 {
			if row := commonRow(m.table, random); m.Stored(row) == nil && m.Allows(row) {
				rows = append(rows, row)
				m.Apply(RowWrite(driver.Insert, m.table, row))
			}
		}
		models = append(models, m)
		writes = append(writes, RowWrite(driver.Insert, m.table, rows...))
	}
	return models, writes
}

// readEachKind sends each kind of read along each index of some tables, with each number of Equal columns.
func (s *driverSession) readEachKind() {
	random := suite.NewRand(1, 0) // always the same reads
	models, writes := commonTables(random)
	checkAll := func(ctx context.Context, db driver.Reader, k readKind) error {
		for _, m := range models {
			for _, x := range KeyAndIndexes(m.table) {
				for equal := range len(IndexOrder(m.table, x)) + 1 {
					if r := k.read(m, x, equal, random); r != nil {
						if err := m.checkRead(ctx, db, r); err != nil {
							return err
						}
					}
				}
			}
		}
		return nil
	}

	s.suspect(writeSteps[0].cause)
	s.write(writes...)
	for _, k := range readKinds {
		s.suspect(k.cause)
		if k.locks {
			s.transact(s.db, func(ctx context.Context, tx driver.Tx) error { return checkAll(ctx, tx, k) })
		} else {
			s.must(checkAll(s.Context(), s.db, k), "Read")
		}
	}

	s.suspect("the reads of a transaction must see its own writes, so send buffered writes before each read and each DeleteAll")
	committed := slices.Clone(models)
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
		for i, before := range committed {
			m := before.Clone()
			models[i] = m
			old, added := m.entries(nil)[0].row, serialRow(m.table, 1)
			changes := []driver.Write{RowWrite(driver.Delete, m.table, old), RowWrite(driver.Insert, m.table, added, serialRow(m.table, 2))}
			m.Apply(changes...)
			if err := tx.Write(ctx, changes...); err != nil {
				return err
			}
			if err := m.checkDeleteAll(ctx, tx, added[:1]); err != nil {
				return err
			}
			last := RowWrite(driver.Put, m.table, serialRow(m.table, 3))
			m.Apply(last)
			if err := tx.Write(ctx, last); err != nil {
				return err
			}
			if err := m.checkRead(ctx, tx, ScanOf(m.table, nil)); err != nil {
				return err
			}
		}
		return checkAll(ctx, tx, readKinds[0])
	})
}

// readTogether sends reads of different tables and kinds in one call, and then sends the same reads again.
func (s *driverSession) readTogether() {
	random := suite.NewRand(1, 0)
	models, writes := commonTables(random)
	s.suspect(writeSteps[0].cause)
	s.write(writes...)
	var reads []*driver.Read
	modelOf := map[*driver.Read]*TableModel{}
	for i, k := range readKinds {
		m := models[i%len(models)]
		indexes := KeyAndIndexes(m.table)
		if r := k.read(m, indexes[len(indexes)-1], 1, random); r != nil && !k.locks {
			reads = append(reads, r)
			modelOf[r] = m
		}
	}
	check := func(ctx context.Context, db driver.Reader) error {
		if err := db.Read(ctx, reads...); err != nil {
			return err
		}
		for _, r := range reads {
			if err := modelOf[r].checkFound(r); err != nil {
				return err
			}
		}
		return nil
	}
	checkBoth := func() {
		s.must(check(s.Context(), s.db), "Read")
		s.transact(s.db, func(ctx context.Context, tx driver.Tx) error { return check(ctx, tx) })
	}

	s.suspect("each read of a call has its own columns, limits and result")
	s.must(check(s.Context(), s.db), "Read")
	s.suspect("a Read can be used again, so the driver must reset Found")
	checkBoth()
	s.suspect("a read without look-ups finds nothing: reset its Found, and go on with the other reads")
	reads[0].LookUps.Values = nil
	checkBoth()
	reads = reads[:1]
	checkBoth()
}

// shareNoMemory checks that the caller and the driver can both use their memory again.
func (s *driverSession) shareNoMemory() {
	s.suspect("the driver returns a buffer that it uses again, as sql.RawBytes is: copy each value, and give each Read its own Found")
	t := EngineTable("receipts") // it has texts and bytes
	m := NewTableModel(t)
	rows := func() [][]any { return [][]any{serialRow(t, 10), serialRow(t, 11), serialRow(t, 12)} }
	given := rows()
	s.write(RowWrite(driver.Insert, t, given...))
	m.Apply(RowWrite(driver.Insert, t, rows()...))

	byKey := &driver.Query{Table: t, Equal: t.Key}
	var reads []*driver.Read
	for _, row := range rows() {
		outside, inside := LookUpRows(byKey, row), LookUpRows(byKey, row)
		s.compare(m, outside)
		s.transact(s.db, func(ctx context.Context, tx driver.Tx) error { return m.checkRead(ctx, tx, inside) })
		reads = append(reads, outside, inside)
	}
	s.compareTable(m)
	for _, r := range reads {
		s.must(m.checkFound(r), "after later reads")
	}

	s.suspect("the driver keeps a []byte that it was given or has returned: the caller may change it after the transaction")
	for _, r := range reads {
		given = append(given, r.Found.Values)
	}
	for _, v := range slices.Concat(given...) {
		if b, ok := v.([]byte); ok {
			clear(b)
		}
	}
	s.compareTable(m)
}
