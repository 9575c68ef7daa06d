package storetest

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
)

// A brokenDriver is a driver with a fault. Each function that is set replaces what the driver
// does.
type brokenDriver struct {
	driver.Driver
	transact func(ctx context.Context, db driver.Driver, body func(context.Context, driver.Tx) error) error
	reads    func(ctx context.Context, r driver.Reader, reads []*driver.Read) error
	writes   func(writes []driver.Write) []driver.Write
	deletes  func(n int) int
	guesses  func(ctx context.Context, tx driver.Tx, same []driver.Same, writes []driver.Write) (bool, error)
}

func (b *brokenDriver) Read(ctx context.Context, reads ...*driver.Read) error {
	if b.reads != nil {
		return b.reads(ctx, b.Driver, reads)
	}
	return b.Driver.Read(ctx, reads...)
}

func (b *brokenDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	broken := func(ctx context.Context, tx driver.Tx) error {
		t := &brokenTx{tx, b}
		if b.guesses == nil {
			return body(ctx, t)
		}
		return body(ctx, &brokenGuesser{t})
	}
	if b.transact != nil {
		return b.transact(ctx, b.Driver, broken)
	}
	return b.Driver.Transact(ctx, broken)
}

type brokenTx struct {
	driver.Tx
	b *brokenDriver
}

func (t *brokenTx) Read(ctx context.Context, reads ...*driver.Read) error {
	if t.b.reads != nil {
		return t.b.reads(ctx, t.Tx, reads)
	}
	return t.Tx.Read(ctx, reads...)
}

func (t *brokenTx) Write(ctx context.Context, writes ...driver.Write) error {
	if t.b.writes != nil {
		writes = t.b.writes(writes)
	}
	return t.Tx.Write(ctx, writes...)
}

func (t *brokenTx) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	n, err := t.Tx.DeleteAll(ctx, table, key...)
	if t.b.deletes != nil {
		n = t.b.deletes(n)
	}
	return n, err
}

type brokenGuesser struct{ *brokenTx }

func (t *brokenGuesser) Guess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	return t.b.guesses(ctx, t.Tx, same, writes)
}

// replacing replaces the kind of some writes.
func replacing(from, to driver.Kind) func([]driver.Write) []driver.Write {
	return func(writes []driver.Write) []driver.Write {
		writes = slices.Clone(writes)
		for i, w := range writes {
			if w.Kind == from {
				writes[i].Change = &driver.Change{Kind: to, Table: w.Table, Set: w.Set}
			}
		}
		return writes
	}
}

// changingTables writes to tables that are a little different.
func changingTables(change func(*driver.Table)) func([]driver.Write) []driver.Write {
	return func(writes []driver.Write) []driver.Write {
		writes = slices.Clone(writes)
		for i, w := range writes {
			t := *w.Table
			t.Indexes = slices.Clone(t.Indexes)
			change(&t)
			writes[i].Change = &driver.Change{Kind: w.Kind, Table: &t, Set: w.Set}
		}
		return writes
	}
}

// without leaves out the writes of a kind.
func without(kind driver.Kind) func([]driver.Write) []driver.Write {
	return func(writes []driver.Write) []driver.Write {
		return slices.DeleteFunc(slices.Clone(writes), func(w driver.Write) bool { return w.Kind == kind })
	}
}

// reading reads with another query, or changes what is found.
func reading(query func(*driver.Query), found func(*driver.Read)) func(context.Context, driver.Reader, []*driver.Read) error {
	return func(ctx context.Context, r driver.Reader, reads []*driver.Read) error {
		for _, read := range reads {
			q := *read.Query
			if query != nil {
				query(&q)
			}
			another := *read
			another.Query = &q
			if err := r.Read(ctx, &another); err != nil {
				return err
			}
			read.Found = another.Found
			if found != nil {
				found(read)
			}
		}
		return nil
	}
}

// changing changes each value that is found.
func changing(change func(any) any) func(context.Context, driver.Reader, []*driver.Read) error {
	return reading(nil, func(r *driver.Read) {
		for i, v := range r.Found.Values {
			r.Found.Values[i] = change(v)
		}
	})
}

// A looseTx reads without a transaction, and keeps its writes for the end.
type looseTx struct {
	driver.Tx
	db     driver.Driver
	lock   func()
	locks  bool
	holds  bool
	early  bool // it reads before it waits
	seizes bool // it finds rows that it should skip
	apart  bool // each read of a call sees another state
	writes []driver.Write
}

func (t *looseTx) Read(ctx context.Context, reads ...*driver.Read) error {
	if t.early {
		defer t.lock()
	} else if t.locks && slices.ContainsFunc(reads, func(r *driver.Read) bool { return r.Lock && (!r.Skip || !t.seizes) }) {
		t.lock()
	}
	defer runtime.Gosched()
	if t.apart {
		return readApart(ctx, t.db, reads)
	}
	return t.db.Read(ctx, reads...)
}

func readApart(ctx context.Context, r driver.Reader, reads []*driver.Read) error {
	for _, read := range reads {
		if err := r.Read(ctx, read); err != nil {
			return err
		}
		runtime.Gosched()
	}
	return nil
}

// A deletingTx remembers what it has deleted.
type deletingTx struct {
	driver.Tx
	again []func(context.Context, driver.Tx) error
}

func (t *deletingTx) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	t.again = append(t.again, func(ctx context.Context, tx driver.Tx) error {
		_, err := tx.DeleteAll(ctx, table, key...)
		return err
	})
	return t.Tx.DeleteAll(ctx, table, key...)
}

func (t *looseTx) Reserve(context.Context, string) error {
	if t.holds {
		t.lock()
	}
	return nil
}

func (t *looseTx) Write(_ context.Context, writes ...driver.Write) error {
	t.writes = append(t.writes, writes...)
	return nil
}

// loose runs bodies at the same time. Only locked rows or reserved names make them wait.
func loose(like looseTx) func(context.Context, driver.Driver, func(context.Context, driver.Tx) error) error {
	var turn sync.Mutex
	return func(ctx context.Context, db driver.Driver, body func(context.Context, driver.Tx) error) error {
		locked := false
		t := like
		t.db, t.lock = db, func() {
			if !locked {
				turn.Lock()
				locked = true
			}
		}
		defer func() {
			if locked {
				turn.Unlock()
			}
		}()
		if err := body(ctx, &t); err != nil {
			return err
		}
		return db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, t.writes...) })
	}
}

var errOfBody = errors.New("the body's")

const followsTheModel = "random_writes_and_reads_follow_the_model"

var brokenDrivers = []struct {
	name, found string
	brokenDriver
}{
	{"commits although the body has failed", "error_of_the_body_writes_nothing", brokenDriver{
		transact: func(ctx context.Context, db driver.Driver, body func(context.Context, driver.Tx) error) error {
			var own error
			err := db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { own = body(ctx, tx); return nil })
			return errors.Join(own, err)
		}}},
	{"hides the body's error", "error_of_the_body_writes_nothing", brokenDriver{
		transact: func(ctx context.Context, db driver.Driver, body func(context.Context, driver.Tx) error) error {
			if db.Transact(ctx, body) != nil {
				return errOfBody
			}
			return nil
		}}},
	{"replaces a row that exists by a new one", "row_that_exists_is_not_inserted", brokenDriver{writes: replacing(driver.Insert, driver.Put)}},
	{"leaves out new rows", followsTheModel, brokenDriver{writes: without(driver.Insert)}},
	{"leaves out replacements", followsTheModel, brokenDriver{writes: without(driver.Put)}},
	{"leaves out deletions", followsTheModel, brokenDriver{writes: without(driver.Delete)}},
	{"counts deleted rows wrongly", followsTheModel, brokenDriver{deletes: func(n int) int { return n + 1 }}},
	{"reads in the wrong direction", followsTheModel, brokenDriver{reads: reading(func(q *driver.Query) { q.Descending = !q.Descending }, nil)}},
	{"finds the row that a read begins after", followsTheModel, brokenDriver{reads: reading(func(q *driver.Query) { q.After = 0 }, nil)}},
	{"ignores the limit", followsTheModel, brokenDriver{
		reads: func(ctx context.Context, r driver.Reader, reads []*driver.Read) error {
			for _, read := range reads {
				read.Limit = 0
			}
			return r.Read(ctx, reads...)
		}}},
	{"finds only one row", followsTheModel, brokenDriver{reads: reading(nil, func(r *driver.Read) { r.Found.Values = r.Found.Values[:min(r.Found.Width, len(r.Found.Values))] })}},
	{"does not merge look-ups", followsTheModel, brokenDriver{reads: reading(func(q *driver.Query) { q.Merged = false }, nil)}},
	{"ignores which rows an index has", followsTheModel, brokenDriver{reads: reading(func(q *driver.Query) {
		if q.Index != nil && q.Index.Without != 0 {
			q.Index = nil
		}
	}, nil)}},
	{"keeps integers as floating-point numbers", followsTheModel, brokenDriver{reads: changing(func(v any) any {
		if n, ok := v.(int64); ok {
			return int64(float64(n) / 2 * 2)
		}
		return v
	})}},
	{"ignores the case of texts", followsTheModel, brokenDriver{reads: changing(func(v any) any {
		if s, ok := v.(string); ok {
			return strings.ToLower(s)
		}
		return v
	})}},
	{"trims bytes", followsTheModel, brokenDriver{reads: changing(func(v any) any {
		if b, ok := v.([]byte); ok {
			return []byte(strings.Trim(string(b), "\x00"))
		}
		return v
	})}},
	{"returns zero for no value", followsTheModel, brokenDriver{reads: changing(func(v any) any {
		if v == nil {
			return int64(0)
		}
		return v
	})}},
	{"does not lock rows", "locked_rows_are_changed_one_after_another", brokenDriver{transact: loose(looseTx{holds: true})}},
	{"does not reserve names", "reserved_names_are_held_one_after_another", brokenDriver{transact: loose(looseTx{locks: true})}},
	{"does not see a transaction's own writes", followsTheModel, brokenDriver{transact: loose(looseTx{locks: true, holds: true})}},
	{"reads one state for each table", "reads_are_one_state", brokenDriver{
		reads: readApart}},
	{"reads one state for each table in a transaction", "reads_are_one_state", brokenDriver{transact: loose(looseTx{locks: true, holds: true, apart: true})}},
	{"reads a row before it waits for its lock", "locked_rows_are_changed_one_after_another", brokenDriver{transact: loose(looseTx{early: true})}},
	{"finds locked rows that it should skip", "skipped_rows_are_not_found", brokenDriver{transact: loose(looseTx{locks: true, seizes: true})}},
	{"deletes rows although the body has failed", "error_of_the_body_writes_nothing", brokenDriver{
		transact: func(ctx context.Context, db driver.Driver, body func(context.Context, driver.Tx) error) error {
			t := &deletingTx{}
			err := db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { t.Tx = tx; return body(ctx, t) })
			for _, deletes := range t.again {
				err = errors.Join(err, db.Transact(ctx, deletes))
			}
			return err
		}}},
	{"ignores that an index is unique", "row_that_exists_is_not_inserted", brokenDriver{writes: changingTables(func(t *driver.Table) {
		for i, x := range t.Indexes {
			several := *x
			several.Unique = false
			t.Indexes[i] = &several
		}
	})}},
	{"replaces columns that it does not know", "columns_of_later_releases_are_kept", brokenDriver{writes: func(writes []driver.Write) []driver.Write {
		writes = slices.Clone(writes)
		for i, w := range writes {
			at := slices.IndexFunc(engine.Tables(), func(t *driver.Table) bool { return t.Name == w.Table.Name })
			if whole := engine.Tables()[at]; w.Kind == driver.Put && len(whole.Columns) > len(w.Table.Columns) {
				var rows driver.Rows
				for row := range slices.Chunk(w.Values, w.Width) {
					rows.Values = append(append(rows.Values, row...), make([]any, len(whole.Columns)-w.Width)...)
				}
				rows.Width = len(whole.Columns)
				writes[i] = driver.Write{Change: &driver.Change{Kind: driver.Put, Table: whole}, Rows: rows}
			}
		}
		return writes
	}}},
	{"believes every guess", "guess_is_checked", brokenDriver{
		guesses: func(ctx context.Context, tx driver.Tx, _ []driver.Same, writes []driver.Write) (bool, error) {
			return true, tx.Write(ctx, replacing(driver.Insert, driver.Put)(writes)...)
		}}},
	{"commits a guess without its writes", "guess_meets_the_faults_of_its_commit", brokenDriver{
		guesses: func(context.Context, driver.Tx, []driver.Same, []driver.Write) (bool, error) { return true, nil }}},
	{"writes what it has not guessed", "guess_is_checked", brokenDriver{
		guesses: func(ctx context.Context, tx driver.Tx, _ []driver.Same, writes []driver.Write) (bool, error) {
			return false, tx.Write(ctx, replacing(driver.Insert, driver.Put)(writes)...)
		}}},
}

// driverCaseOn returns a case that runs on a driver with a fault.
func driverCaseOn(name string, b brokenDriver) Case {
	at := slices.IndexFunc(driverCases, func(c driverCase) bool { return c.name == name })
	return Case{Group: "driver", Name: name, Run: func(t T, _ Harness) {
		medium := memory.NewMedium()
		runDriverCase(t, func(context.Context) (driver.Driver, error) {
			broken := b
			broken.Driver = engine.DriverOf(memory.Open(medium).Store)
			return &broken, nil
		}, driverCases[at].run)
	}}
}

// Each broken driver is found by the case that was made for its fault, and the sound one passes.
func TestBrokenDriversAreFound(t *testing.T) {
	for _, b := range brokenDrivers {
		t.Run(strings.ReplaceAll(b.name, " ", "_"), func(t *testing.T) {
			if v := driverCaseOn(b.found, brokenDriver{}).Try(t.Context(), Harness{}); v.Failed() {
				t.Errorf("%s fails on the sound driver: %v", b.found, v.Failures)
			}
			if !finds(t.Context(), driverCaseOn(b.found, b.brokenDriver), Harness{}) {
				t.Errorf("%s does not find the fault", b.found)
			}
		})
	}
}
