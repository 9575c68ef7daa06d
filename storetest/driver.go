package storetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
)

// An OpenDriver opens another handle on a database. Each call stands for another process.
type OpenDriver func(ctx context.Context) (driver.Driver, error)

// RunDriver checks the contract of package [driver]. fresh returns an empty database with the
// tables of [engine.Tables].
//
// Run it before [Run]: a driver that keeps this contract passes Run as well, and what fails here
// says what is wrong in terms of rows.
func RunDriver(t *testing.T, fresh func(t *testing.T) OpenDriver) {
	t.Helper()
	for _, c := range driverCases {
		t.Run(c.name, func(t *testing.T) {
			runDriverCase(t, fresh(t), c.run)
		})
	}
}

func runDriverCase(t T, open OpenDriver, run func(*driverSession)) {
	s := &driverSession{T: t, open: open}
	s.db = s.another()
	run(s)
}

type driverSession struct {
	T
	open OpenDriver
	db   driver.Driver
}

func (s *driverSession) another() driver.Driver {
	s.Helper()
	db, err := s.open(s.Context())
	if err != nil {
		s.Fatalf("open: %v", err)
	}
	return db
}

func (s *driverSession) transact(db driver.Driver, body func(ctx context.Context, tx driver.Tx) error) {
	s.Helper()
	if err := db.Transact(s.Context(), body); err != nil {
		s.Errorf("transaction: %v", err)
	}
}

type driverCase struct {
	name string
	run  func(*driverSession)
}

var driverCases = []driverCase{
	{"random_writes_and_reads_follow_the_model", followTheModel},
	{"error_of_the_body_writes_nothing", failInTheBody},
	{"row_that_exists_is_not_inserted", insertTwice},
	{"locked_rows_are_changed_one_after_another", countWith(func(ctx context.Context, tx driver.Tx, r *driver.Read) error {
		return tx.Read(ctx, r)
	}, true)},
	{"reserved_names_are_held_one_after_another", countWith(func(ctx context.Context, tx driver.Tx, r *driver.Read) error {
		return errors.Join(tx.Reserve(ctx, "counter"), tx.Read(ctx, r))
	}, false)},
	{"one_of_many_inserts_a_new_row", insertAtOnce},
	{"skipped_rows_are_not_found", skipLocked},
	{"reads_are_one_state", readOneState},
	{"columns_of_later_releases_are_kept", keepLaterColumns},
	{"guess_is_checked", guess},
	{"guess_meets_the_faults_of_its_commit", guessWithFaults},
}

// The table of event stores has one key column and three numbers. Most cases use two of them.
func counters() *driver.Table {
	for _, t := range engine.Tables() {
		if t.Name == "event_stores" {
			return t
		}
	}
	panic("storetest: the engine has no table event_stores")
}

var (
	counterByName = &driver.Query{Table: counters(), Equal: 1, Columns: []int{0, 1, 2}}
	allCounters   = &driver.Query{Table: counters(), After: 1, Columns: []int{0, 1, 2}}
	lockCounter   = &driver.Query{Table: counters(), Equal: 1, Columns: []int{0, 1, 2}, Lock: true}
	skipCounters  = &driver.Query{Table: counters(), Equal: 1, Columns: []int{0, 1, 2}, Lock: true, Skip: true}
	insertCounter = &driver.Change{Kind: driver.Insert, Table: counters()}
	putCounter    = &driver.Change{Kind: driver.Put, Table: counters()}
)

func lookUp(q *driver.Query, values ...any) *driver.Read {
	return &driver.Read{Query: q, LookUps: driver.Rows{Width: len(values), Values: values}}
}

func writeOf(c *driver.Change, values ...any) driver.Write {
	w := driver.Write{Change: c, Rows: driver.Rows{Width: len(c.Table.Columns)}}
	for row := range slices.Chunk(values, 3) {
		w.Values = append(append(w.Values, row...), int64(0))
	}
	return w
}

func failInTheBody(s *driverSession) {
	own := errors.New("the body's own")
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, writeOf(insertCounter, "b", int64(1), int64(1)))
	})
	err := s.db.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error {
		_, deleted := tx.DeleteAll(ctx, counters(), "b")
		return errors.Join(deleted, tx.Write(ctx, writeOf(insertCounter, "a", int64(1), int64(1))), own)
	})
	if !errors.Is(err, own) {
		s.Errorf("want the body's error, got %v", err)
	}
	read := lookUp(counterByName, "a")
	if err := s.db.Read(s.Context(), read); err != nil || read.Found.Len() != 0 {
		s.Errorf("the body has failed, and its row is there: %v (%v)", read.Found.Values, err)
	}
	read = lookUp(counterByName, "b")
	if err := s.db.Read(s.Context(), read); err != nil || read.Found.Len() != 1 {
		s.Errorf("the body has failed, and the row is gone that it deleted with DeleteAll (%v)", err)
	}
}

func insertTwice(s *driverSession) {
	insert := func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, writeOf(putCounter, "b", int64(1), int64(1)), writeOf(insertCounter, "a", int64(1), int64(1)))
	}
	s.transact(s.db, insert)
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, writeOf(putCounter, "b", int64(2), int64(2)))
	})
	if err := s.db.Transact(s.Context(), insert); err == nil {
		s.Errorf("a row was inserted that exists")
	}
	read := lookUp(counterByName, "b")
	if err := s.db.Read(s.Context(), read); err != nil || !reflect.DeepEqual(read.Found.Values, []any{"b", int64(2), int64(2)}) {
		s.Errorf("the failed transaction has written: %v, %v", read.Found.Values, err)
	}
	insertTwins(s)
}

// insertTwins inserts two rows that differ only in the key, although an index allows only one of them.
func insertTwins(s *driverSession) {
	for _, t := range engine.Tables() {
		for _, x := range t.Indexes {
			differs := slices.IndexFunc(t.PrimaryKey(), func(c int) bool { return !slices.Contains(x.Columns, c) })
			if !x.Unique || differs < 0 {
				continue
			}
			row := make([]any, len(t.Columns))
			for i, c := range t.Columns {
				if x.Without == 0 || i != x.Without {
					row[i] = someValues[c.Type][0]
				}
			}
			twin := slices.Clone(row)
			twin[differs] = someValues[t.Columns[differs].Type][1]
			insert := func(row []any) func(context.Context, driver.Tx) error {
				return func(ctx context.Context, tx driver.Tx) error {
					return tx.Write(ctx, driver.Write{Change: &driver.Change{Kind: driver.Insert, Table: t}, Rows: driver.Rows{Width: len(row), Values: row}})
				}
			}
			s.transact(s.db, insert(row))
			if err := s.db.Transact(s.Context(), insert(twin)); err == nil {
				s.Errorf("the index %s of %s is unique, and it has two rows with the same %v", x.Name, t.Name, names(t, x.Columns))
			}
			return // a driver may try again until its busy timeout, so one index must do
		}
	}
}

// countWith adds up a number from many transactions on two handles. Each reads and writes it.
func countWith(read func(context.Context, driver.Tx, *driver.Read) error, lock bool) func(*driverSession) {
	return func(s *driverSession) {
		const callers, each = 4, 15
		handles := []driver.Driver{s.db, s.another()}
		s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
			return tx.Write(ctx, writeOf(insertCounter, "a", int64(0), int64(0)))
		})
		q := counterByName
		if lock {
			q = lockCounter
		}
		var wg sync.WaitGroup
		for caller := range callers {
			wg.Go(func() {
				for range each {
					s.transact(handles[caller%2], func(ctx context.Context, tx driver.Tx) error {
						r := lookUp(q, "a")
						if err := read(ctx, tx, r); err != nil {
							return err
						}
						if r.Found.Len() != 1 {
							return fmt.Errorf("found %v", r.Found.Values)
						}
						time.Sleep(100 * time.Microsecond) // the others wait meanwhile, and must see what this one writes
						return tx.Write(ctx, writeOf(putCounter, "a", r.Found.Values[1].(int64)+1, int64(0)))
					})
				}
			})
		}
		wg.Wait()
		r := lookUp(counterByName, "a")
		if err := s.db.Read(s.Context(), r); err != nil || r.Found.Len() != 1 || r.Found.Values[1] != int64(callers*each) {
			s.Errorf("%d transactions have added one, and the row is %v (%v): some did not wait for each other, or have read what was there before they waited", callers*each, r.Found.Values, err)
		}
	}
}

func insertAtOnce(s *driverSession) {
	const callers, rounds = 4, 8
	handles := []driver.Driver{s.db, s.another()}
	for round := range rounds {
		name := fmt.Sprint("round ", round)
		created := make([]bool, callers)
		var wg sync.WaitGroup
		for caller := range callers {
			wg.Go(func() {
				s.transact(handles[caller%2], func(ctx context.Context, tx driver.Tx) error {
					r := lookUp(lockCounter, name)
					if err := tx.Read(ctx, r); err != nil {
						return err
					}
					if created[caller] = r.Found.Len() == 0; created[caller] {
						return tx.Write(ctx, writeOf(insertCounter, name, int64(caller), int64(0)))
					}
					return nil
				})
			})
		}
		wg.Wait()
		winners := 0
		for _, c := range created {
			if c {
				winners++
			}
		}
		if winners != 1 {
			s.Errorf("%d transactions have inserted one row", winners)
		}
	}
}

// skipLocked counts in two rows while another transaction has locked one of them and counts in it. No count is lost, whether the
// query skips the row, waits for it, or one of the transactions runs again.
func skipLocked(s *driverSession) {
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, writeOf(insertCounter, "a", int64(1), int64(0), "b", int64(1), int64(0)))
	})
	add := func(ctx context.Context, tx driver.Tx, r *driver.Read, n int64) error {
		if err := tx.Read(ctx, r); err != nil {
			return err
		}
		var changed []any
		for row := range slices.Chunk(r.Found.Values, 3) {
			changed = append(changed, row[0], row[1].(int64)+n, row[2])
		}
		return tx.Write(ctx, writeOf(putCounter, changed...))
	}
	locked, found := make(chan struct{}), make(chan struct{})
	var once sync.Once
	var wg sync.WaitGroup
	wg.Go(func() {
		defer once.Do(func() { close(locked) }) // also if the transaction has failed
		s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
			err := add(ctx, tx, lookUp(lockCounter, "a"), 1)
			once.Do(func() { close(locked) })
			select {
			case <-found:
			case <-time.After(50 * time.Millisecond): // the driver waits instead
			}
			return err
		})
	})
	<-locked
	var r *driver.Read
	s.transact(s.another(), func(ctx context.Context, tx driver.Tx) error {
		r = lookUp(skipCounters, "a", "b")
		r.LookUps.Width = 1
		return add(ctx, tx, r, 10)
	})
	close(found)
	wg.Wait()
	want := int64(2)
	if slices.Contains(r.Found.Values, any("a")) {
		want += 10
	}
	after := lookUp(lockCounter, "a")
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error { return tx.Read(ctx, after) })
	if after.Found.Len() != 1 || after.Found.Values[1] != want {
		s.Errorf("a query with Skip has found %v while another transaction had locked a row, and one of their changes is lost: want %d in %v", r.Found.Values, want, after.Found.Values)
	}
	if !slices.Contains(r.Found.Values, any("b")) {
		s.Errorf("a query with Skip has found %v, and not the row that nobody has locked", r.Found.Values)
	}
}

// keepLaterColumns writes rows as a release does that doesn't know the last column of their table.
func keepLaterColumns(s *driverSession) {
	r := rand.New(rand.NewPCG(1, 1))
	for _, t := range engine.Tables() {
		last := len(t.Columns) - 1
		if last < t.Key || !t.Columns[last].Optional || slices.ContainsFunc(t.Indexes, func(x *driver.Index) bool { return x.Without == last || slices.Contains(x.Columns, last) }) {
			continue
		}
		older := *t
		older.Columns = t.Columns[:last:last]
		row := make([]any, len(t.Columns))
		for i, c := range t.Columns {
			c.Optional = false
			row[i] = randomValue(c, r)
		}
		row[last] = someValues[t.Columns[last].Type][1]
		write := func(c *driver.Change) {
			var given []any
			for _, column := range c.Given() {
				given = append(given, row[column])
			}
			s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
				return tx.Write(ctx, driver.Write{Change: c, Rows: driver.Rows{Width: len(given), Values: given}})
			})
		}
		write(&driver.Change{Kind: driver.Insert, Table: t})
		for _, c := range changesOf(&older) {
			what := map[driver.Kind]string{driver.Put: "a Put", driver.Update: "an Update"}[c.Kind]
			if what == "" {
				continue
			}
			write(c)
			found := lookUp(&driver.Query{Table: t, Equal: t.Key, Columns: []int{last}}, row[:t.Key]...)
			if err := s.db.Read(s.Context(), found); err != nil || !reflect.DeepEqual(found.Found.Values, row[last:]) {
				s.Fatalf("%s in table %s has changed the column %s, which its Change.Table does not have: it was %v, and is %v (%v)", what, t.Name, t.Columns[last].Name, row[last], found.Found.Values, err)
			}
		}
	}
}

// readOneState reads two rows that a writer always changes together, outside and inside of transactions.
func readOneState(s *driverSession) {
	put := func(n int64) {
		s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
			return tx.Write(ctx, writeOf(putCounter, "a", n, int64(0), "b", n, int64(0)))
		})
	}
	put(0)
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
		var rows []any
		for i := range 200 {
			rows = append(rows, fmt.Sprint("other ", i), int64(0), int64(0))
		}
		return tx.Write(ctx, writeOf(insertCounter, rows...))
	})
	reader := s.another()
	done := make(chan struct{})
	go func() {
		defer close(done)
		for n := range int64(40) {
			put(n)
			time.Sleep(100 * time.Microsecond) // so that a fast database does not end before the reader has begun
		}
	}()
	for running := true; running; {
		select {
		case <-done:
			running = false
		default:
		}
		a, b := lookUp(counterByName, "a"), lookUp(counterByName, "b")
		between := lookUp(allCounters, "") // takes some time
		for where, read := range map[string]func() error{
			"Read": func() error { return reader.Read(s.Context(), a, between, b) },
			"Tx.Read": func() error {
				return reader.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) error { return tx.Read(ctx, a, between, b) })
			},
		} {
			if err := read(); err != nil {
				s.Fatalf("%s: %v", where, err)
			}
			if a.Found.Values[1] != b.Found.Values[1] {
				s.Fatalf("one call of %s has found %v and %v, which were never there together", where, a.Found.Values, b.Found.Values)
			}
		}
	}
}

func guess(s *driverSession) {
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, writeOf(insertCounter, "a", int64(1), int64(0)))
	})
	row := func(n int64) driver.Same {
		return driver.Same{Table: counters(), Lock: true, Rows: driver.Rows{Width: 4, Values: []any{"a", n, int64(0), int64(0)}}}
	}
	for _, c := range []struct {
		name  string
		same  driver.Same
		write driver.Write
		want  bool
	}{
		{"right", row(1), writeOf(insertCounter, "b", int64(1), int64(0)), true},
		{"of another row", row(2), writeOf(insertCounter, "c", int64(1), int64(0)), false},
		{"of a row that exists", row(1), writeOf(insertCounter, "b", int64(2), int64(0)), false},
	} {
		s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
			server, ok := tx.(driver.Guesser)
			if !ok {
				return nil
			}
			done, err := server.Guess(ctx, []driver.Same{c.same}, c.write)
			if err != nil || done != c.want {
				s.Errorf("a guess that is %s: %v, %v", c.name, done, err)
			}
			if !done && err == nil { // the transaction goes on
				return tx.Write(ctx, writeOf(putCounter, c.name, int64(7), int64(0)))
			}
			return err
		})
		r := lookUp(counterByName, c.name)
		if err := s.db.Read(s.Context(), r); err != nil || !c.want && r.Found.Len() == 0 && offersGuesses(s) {
			s.Errorf("after a guess that is %s, the transaction did not go on: %v", c.name, err)
		}
	}
}

func offersGuesses(s *driverSession) (ok bool) {
	s.transact(s.db, func(_ context.Context, tx driver.Tx) error {
		_, ok = tx.(driver.Guesser)
		return nil
	})
	return ok
}

// A rowModel is what the database should hold, by table.
type rowModel map[*driver.Table][][]any

// followTheModel writes random rows to all tables, and compares what random queries find.
func followTheModel(s *driverSession) {
	const rounds = 30
	r := newRand(newSeed(s), 0)
	deleteStoreID(s)
	model := rowModel{}
	queries, changes := map[*driver.Table][]*driver.Query{}, map[*driver.Table][]*driver.Change{}
	for _, t := range engine.Tables() {
		queries[t], changes[t] = queriesOf(t, r), changesOf(t)
	}
	for range rounds {
		var next rowModel
		var wrong string
		state := r.Uint64() // a body that runs again does the same
		s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
			r := rand.New(rand.NewPCG(state, 2))
			next, wrong = cloned(model), ""
			for range 6 {
				t := engine.Tables()[r.IntN(len(engine.Tables()))]
				if err := writeRandom(ctx, tx, t, changes[t], next, r); err != nil {
					return err
				}
				var err error
				if wrong, err = readRandom(ctx, tx, t, queries[t], next, r); err != nil || wrong != "" {
					return err
				}
			}
			return nil
		})
		if model = next; wrong != "" {
			s.Fatalf("in the transaction: %s", wrong)
		}
		for _, t := range engine.Tables() {
			if wrong, err := readRandom(s.Context(), s.db, t, queries[t], model, r); err != nil || wrong != "" {
				s.Fatalf("after the commit: %s %v", wrong, err)
			}
		}
		if s.Failed() {
			return
		}
	}
}

// deleteStoreID deletes the one row that a new database can have: see [engine.Initialise].
func deleteStoreID(s *driverSession) {
	tables := engine.Tables()
	properties := tables[slices.IndexFunc(tables, func(t *driver.Table) bool { return t.Name == "store" })]
	s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
		key := driver.Rows{Width: 1, Values: []any{"id"}}
		return tx.Write(ctx, driver.Write{Change: &driver.Change{Table: properties, Kind: driver.Delete}, Rows: key})
	})
}

func cloned(m rowModel) rowModel {
	c := rowModel{}
	for t, rows := range m {
		c[t] = slices.Clone(rows)
	}
	return c
}

// queriesOf returns queries along all indexes of a table.
func queriesOf(t *driver.Table, r *rand.Rand) []*driver.Query {
	var all []*driver.Query
	for _, x := range append([]*driver.Index{nil}, t.Indexes...) {
		order := (&driver.Query{Table: t, Index: x}).Order()
		all = append(all, &driver.Query{Table: t, Index: x, After: 1 + r.IntN(len(order))})
		for equal := 1; equal <= len(order); equal++ {
			q := driver.Query{Table: t, Index: x, Equal: equal}
			all = append(all, &q)
			if equal == len(order) {
				continue
			}
			after, down, merged := q, q, q
			after.After = 1 + r.IntN(len(order)-equal)
			down.Descending, down.After = true, 1
			merged.Merged, merged.After = true, 1
			merged.Columns = order
			bounded, boundedMerged := after, merged
			bounded.MaxBytes, boundedMerged.MaxBytes = 1+r.IntN(4), 1+r.IntN(4)
			boundedMerged.Columns = order[equal:]
			all = append(all, &after, &down, &merged, &bounded, &boundedMerged)
		}
	}
	return all
}

// changesOf returns one change of each kind.
func changesOf(t *driver.Table) []*driver.Change {
	all := []*driver.Change{{Kind: driver.Insert, Table: t}, {Kind: driver.Put, Table: t}, {Kind: driver.Delete, Table: t}}
	var set []int
	for c := t.Key; c < len(t.Columns); c++ {
		if !slices.ContainsFunc(t.Indexes, func(x *driver.Index) bool { return slices.Contains(x.Columns, c) || x.Without == c }) {
			set = append(set, c)
		}
	}
	if len(set) > 0 {
		all = append(all, &driver.Change{Kind: driver.Update, Table: t, Set: set})
	}
	return all
}

var (
	someIntegers = []any{int64(0), int64(1), int64(2), int64(-1), int64(math.MaxInt64), int64(math.MinInt64)}
	someTexts    = []any{"a", "b", "ab", "a b", "ä", "B"}
	someBytes    = []any{[]byte{}, []byte{0}, []byte{0, 0xff}, []byte("a")}
	someValues   = map[driver.Type][]any{driver.Integer: someIntegers, driver.Text: someTexts, driver.Bytes: someBytes}
)

func randomValue(c driver.Column, r *rand.Rand) any {
	some := someValues[c.Type]
	if c.Optional && r.IntN(3) == 0 {
		return nil
	}
	return some[r.IntN(len(some))]
}

// writeRandom writes some rows as the table allows them.
func writeRandom(ctx context.Context, tx driver.Tx, t *driver.Table, changes []*driver.Change, m rowModel, r *rand.Rand) error {
	if r.IntN(12) == 0 && len(m[t]) > 0 {
		key := m[t][r.IntN(len(m[t]))][0]
		left := slices.DeleteFunc(slices.Clone(m[t]), func(row []any) bool { return row[0] == key })
		want := len(m[t]) - len(left)
		m[t] = left
		if n, err := tx.DeleteAll(ctx, t, key); err != nil || n != want {
			return errors.Join(fmt.Errorf("DeleteAll of %s %v returned %d, and there were %d", t.Name, key, n, want), err)
		}
		return nil
	}
	change := changes[r.IntN(len(changes))]
	w := driver.Write{Change: change}
	for range 1 + r.IntN(4) {
		row := make([]any, len(t.Columns))
		for i, c := range t.Columns {
			row[i] = randomValue(c, r)
		}
		at := slices.IndexFunc(m[t], func(o []any) bool { return driver.Compare(o[:t.Key], row[:t.Key]) == 0 })
		given := row
		switch change.Kind {
		case driver.Insert:
			if at >= 0 || !fits(t, m[t], row) {
				continue
			}
			m[t] = append(m[t], row)
		case driver.Put:
			rest := m[t]
			if at >= 0 {
				rest = slices.Delete(slices.Clone(rest), at, at+1)
			}
			// One statement can't put a row twice.
			twice := slices.ContainsFunc(slices.Collect(slices.Chunk(w.Values, len(t.Columns))), func(o []any) bool { return driver.Compare(o[:t.Key], row[:t.Key]) == 0 })
			if twice || !fits(t, rest, row) || !fits(t, m[t], row) && at < 0 {
				continue
			}
			m[t] = append(slices.Clone(rest), row)
		case driver.Update:
			if at < 0 || w.Len() > 0 {
				continue
			}
			changed := slices.Clone(m[t][at])
			given = slices.Clone(row[:t.Key])
			for _, c := range change.Set {
				changed[c] = row[c]
				given = append(given, row[c])
			}
			m[t] = append(slices.Delete(slices.Clone(m[t]), at, at+1), changed)
		case driver.Delete:
			given = row[:t.Key]
			if at >= 0 {
				m[t] = slices.Delete(slices.Clone(m[t]), at, at+1)
			}
		}
		w.Width = len(given)
		w.Values = append(w.Values, given...)
	}
	return tx.Write(ctx, w)
}

// fits reports whether a row breaks no unique index.
func fits(t *driver.Table, rows [][]any, row []any) bool {
	for _, x := range t.Indexes {
		if x.Unique && slices.ContainsFunc(rows, func(o []any) bool { return driver.Compare(columnsIn(o, x.Columns), columnsIn(row, x.Columns)) == 0 }) {
			return false
		}
	}
	return true
}

func columnsIn(row []any, columns []int) []any {
	picked := make([]any, len(columns))
	for i, c := range columns {
		picked[i] = row[c]
	}
	return picked
}

// readRandom compares what a query finds with the model, and returns the difference.
func readRandom(ctx context.Context, db driver.Reader, t *driver.Table, queries []*driver.Query, m rowModel, r *rand.Rand) (string, error) {
	q := queries[r.IntN(len(queries))]
	read := &driver.Read{Query: q, LookUps: driver.Rows{Width: q.Equal + q.After}}
	if r.IntN(2) == 0 && !q.Single() {
		read.Limit = 1 + r.IntN(3)
	}
	order := q.Order()
	var want [][]any
	for range 1 + r.IntN(3) {
		given := make([]any, 0, read.LookUps.Width)
		like := []any(nil)
		if len(m[t]) > 0 {
			like = m[t][r.IntN(len(m[t]))]
		}
		for i, c := range order[:q.Equal+q.After] {
			column := t.Columns[c]
			column.Optional = false
			v := randomValue(column, r)
			if like != nil && like[c] != nil && i < q.Equal {
				v = like[c]
			}
			given = append(given, v)
		}
		if slices.ContainsFunc(slices.Collect(slices.Chunk(read.LookUps.Values, read.LookUps.Width)), func(o []any) bool { return driver.Compare(o[:q.Equal], given[:q.Equal]) == 0 }) {
			continue
		}
		read.LookUps.Values = append(read.LookUps.Values, given...)
		found := expected(q, m[t], given)
		if read.Limit > 0 && !q.Merged && len(found) > read.Limit {
			found = found[:read.Limit]
		}
		want = append(want, found...)
	}
	if err := db.Read(ctx, read); err != nil {
		return "", fmt.Errorf("read %s: %w", t.Name, err)
	}
	for i, v := range read.Found.Values {
		if b, ok := v.([]byte); ok && len(b) == 0 {
			read.Found.Values[i] = []byte{} // whether it is nil does not matter
		}
	}
	got := slices.Collect(slices.Chunk(read.Found.Values, len(q.Shown())))
	if q.Merged { // rows of several look-ups can be equal in what they are sorted by
		behind := func(row []any) []any { return columnsIn(row, order[q.Equal:]) }
		slices.SortStableFunc(want, func(a, b []any) int { return driver.Compare(behind(a), behind(b)) })
		if read.Limit > 0 && len(want) > read.Limit {
			want = want[:read.Limit]
		}
		for i := range want {
			want[i] = behind(want[i])
		}
		for i := range got {
			got[i] = got[i][len(got[i])-len(order)+q.Equal:] // it shows the columns of the index
		}
	} else {
		for i := range want {
			want[i] = columnsIn(want[i], q.Shown())
		}
	}
	size := 0
	for i, row := range want {
		if size += driver.BytesOf(row...); q.MaxBytes > 0 && size > q.MaxBytes {
			want = want[:i+1]
			break
		}
	}
	if len(got) == 0 && len(want) == 0 || reflect.DeepEqual(got, want) {
		return "", nil
	}
	return fmt.Sprintf("a query of %s by %v (%d equal, %d after, descending %v, merged %v, limit %d, %d bytes) for %v found %v, want %v",
		t.Name, names(t, order), q.Equal, q.After, q.Descending, q.Merged, read.Limit, q.MaxBytes, read.LookUps.Values, got, want), nil
}

func names(t *driver.Table, columns []int) (all []string) {
	for _, c := range columns {
		all = append(all, t.Columns[c].Name)
	}
	return all
}

// expected returns the rows that a look-up should find, in their order.
func expected(q *driver.Query, rows [][]any, given []any) (found [][]any) {
	order := q.Order()
	for _, row := range rows {
		if q.Index != nil && (q.Index.Without != 0 && row[q.Index.Without] != nil || slices.Contains(columnsIn(row, order), nil)) {
			continue
		}
		place := columnsIn(row, order)
		if driver.Compare(place[:q.Equal], given[:q.Equal]) == 0 && (q.After == 0 || driver.Compare(place[q.Equal:q.Equal+q.After], given[q.Equal:]) > 0) {
			found = append(found, row)
		}
	}
	slices.SortFunc(found, func(a, b []any) int {
		c := cmp.Or(driver.Compare(columnsIn(a, order), columnsIn(b, order)), driver.Compare(a[:q.Table.Key], b[:q.Table.Key]))
		if q.Descending {
			return -c
		}
		return c
	})
	return found
}
