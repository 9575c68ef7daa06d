package postgres

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"math/bits"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
)

// A transaction is a [driver.Tx]. What it writes is sent with the next read, or at the end.
type transaction struct {
	store  *Store
	s      session
	body   *bodyRun     // nil, unless it is the transaction of a body
	queued []*statement // to be sent before anything else
	sent   bool         // something was sent
	wrote  bool
	brief  bool     // somebody waits for this transaction: a lock is not waited for
	told   []string // notices
	now    time.Time
	failed error // of a statement: the transaction can't go on

	snapshot *snapshot // nil, unless it is a request that can write, in a user's transaction
	locked   bool      // it has locked rows
	missed   bool      // it has reserved a name, or found no row to lock
	polls    bool      // it has passed over locked rows

	estimatesTime bool // Now goes on from the server's last answer, and locks don't ask for a new one
}

// run sends what is queued and then the statements, in one round trip.
func (t *transaction) run(ctx context.Context, statements ...*statement) error {
	if t.failed != nil {
		return t.failed
	}
	queued := statements
	if len(t.queued) > 0 {
		queued = append(t.queued, statements...) //nolint:gocritic // it is not used again
	}
	t.queued, t.sent = nil, true
	t.failed = t.body.explain(t.s.run(ctx, queued...))
	if t.body != nil && t.snapshot != nil && t.failed == nil {
		t.store.expectsSnapshot.Store(t.snapshot.hasSnapshot)
	}
	return t.failed
}

// askTime returns the statement that sets now to the server's time.
func (s *Store) askTime(now *time.Time) *statement {
	sent := time.Now()
	return &statement{
		text:  "SELECT (pg_catalog.date_part('epoch', pg_catalog.clock_timestamp()) * 1000000)::bigint",
		types: []driver.Type{driver.Integer},
		onRow: func(row []any) { *now = s.time.Learn(time.UnixMicro(row[0].(int64)), sent) },
	}
}

// Now implements [driver.Reader]. It returns the time of the last lock.
func (t *transaction) Now(ctx context.Context) (time.Time, error) {
	if t.store.options.Clock != nil {
		return t.store.options.Clock.Now(), nil
	}
	if t.now.IsZero() || t.estimatesTime {
		var known bool
		if t.now, known = t.store.time.Now(); !known {
			err := t.askTime(ctx)
			return t.now, err
		}
	}
	return t.now, nil
}

func (t *transaction) askTime(ctx context.Context) error {
	if t.isBesideOpenRows() {
		return t.askBeside(ctx, t.store.askTime(&t.now))
	}
	return t.run(ctx, t.store.askTime(&t.now))
}

// Read implements [driver.Reader]. Rows are locked first. Then one statement reads the rest:
// at READ COMMITTED its snapshot is taken after the locks. For higher levels see isolation.go.
func (t *transaction) Read(ctx context.Context, reads ...*driver.Read) error {
	var statements []*statement
	var locks []*driver.Read
	rest := make([]*driver.Read, 0, len(reads))
	for _, r := range reads {
		r.Found = driver.Rows{Width: len(r.Shown())}
		t.brief = t.brief || r.Brief
		switch {
		case r.LookUps.Len() == 0:
		case !r.Lock:
			rest = append(rest, r)
		default:
			locks = append(locks, r)
		}
	}
	if len(locks) == 0 && len(rest) > 0 {
		if t.isBesideOpenRows() && areOfProperties(rest) {
			return t.askBeside(ctx, t.store.texts.find(rest...))
		}
		return t.readUnlocked(ctx, rest)
	}
	for _, r := range locks {
		sortLookUps(r)
		before, after := t.body.beforeLock(r)
		statements = append(append(append(statements, before...), t.store.texts.find(r)), after...)
	}
	if len(locks) > 0 && t.store.options.Clock == nil && !t.estimatesTime {
		statements = append(statements, t.store.askTime(&t.now))
	}
	if len(rest) > 0 {
		statements = append(statements, t.store.texts.find(rest...))
	}
	if len(statements) == 0 {
		return nil
	}
	if err := t.run(ctx, statements...); err != nil {
		return err
	}
	for _, r := range locks {
		t.body.afterLock(r)
		t.locked = true
		t.polls = t.polls || r.Skip
		t.missed = t.missed || !r.Skip && r.Found.Len() < r.LookUps.Len()
	}
	return t.checkSnapshot(ctx, rest)
}

// sortLookUps puts the look-ups of a lock in order, so that two transactions that lock the
// same rows do not wait for each other.
func sortLookUps(r *driver.Read) {
	if r.LookUps.Len() < 2 || isBounded(r) {
		return
	}
	rows := make([][]any, r.LookUps.Len())
	for i := range rows {
		rows[i] = r.LookUps.Row(i)
	}
	slices.SortFunc(rows, driver.Compare)
	r.LookUps.Values = slices.Concat(rows...)
}

// isBounded reports whether a read obeys its Until. One that waits for locks does not, because its look-ups are sorted.
func isBounded(r *driver.Read) bool { return r.Until != nil && (!r.Lock || r.Skip) }

// find returns the statement that fills in what the reads find.
func (t *texts) find(reads ...*driver.Read) *statement {
	shapes := make([]shape, 0, maxShapes) // stays on the stack
	args := make([]any, 0, 2*len(reads))
	for i, r := range reads {
		r.Found = driver.Rows{Width: len(r.Shown())}
		shapes = append(shapes, shapeOf(r.Query, r.LookUps))
		shapes[i].top = r.Limit == 1
		args = lists(args, r.Table, r.Order()[:r.Equal+r.After], r.LookUps, shapes[i])
		shapes[i].bounded = isBounded(r)
		if shapes[i].bounded {
			args = append(args, boundsOf(r))
		}
		if !r.Single() && !shapes[i].top {
			if r.Limit > 0 {
				args = append(args, int64(r.Limit))
			} else {
				args = append(args, nil) // no limit
			}
		}
	}
	made := t.reads(shapes)
	return &statement{text: made.sql, args: args, types: made.types, planning: made.planning, restoring: made.restoring, onRow: func(row []any) {
		n := row[0].(int64)
		found := reads[n].Add()
		for i, place := range made.places[n] {
			found[i] = row[place]
		}
	}}
}

// Write implements [driver.Tx].
func (t *transaction) Write(_ context.Context, writes ...driver.Write) error {
	var together []driver.Write
	for _, w := range writes {
		if w.Len() == 0 {
			continue
		}
		t.wrote = true
		t.snapshot.noteChange(w.Table, w.Kind == driver.Delete)
		// The parts of one statement do not see each other: what is written to a table
		// after something was deleted there takes a statement of its own.
		if len(together) == maxShapes || slices.ContainsFunc(together, func(o driver.Write) bool { return o.Table == w.Table && o.Kind != w.Kind }) {
			t.queued = append(t.queued, t.store.texts.write(together))
			together = nil
		}
		together = append(together, w)
	}
	if len(together) > 0 {
		t.queued = append(t.queued, t.store.texts.write(together))
	}
	return nil
}

// write returns the statement for writes.
func (t *texts) write(writes []driver.Write) *statement {
	shapes, args := appendWrites(nil, nil, writes)
	made := t.writes(shapes)
	return &statement{text: made.sql, args: args, changes: shapes, planning: made.planning}
}

// merge adds the writes of second to first. It reports false if they must stay apart: the parts of a
// statement do not see each other.
func (t *texts) merge(first, second *statement) bool {
	if first.changes == nil || second.changes == nil || len(first.changes)+len(second.changes) > maxShapes {
		return false
	}
	for _, a := range first.changes {
		for _, b := range second.changes {
			if a.table() == b.table() || a.role != 0 && b.role != 0 { // a statement has one deferred insert at most
				return false
			}
		}
	}
	first.changes = append(first.changes, second.changes...)
	first.args = append(first.args, second.args...)
	made := t.writes(first.changes)
	first.text, first.planning = made.sql, made.planning
	if second.types != nil {
		first.types = second.types
		first.onRow = second.onRow
	}
	return true
}

// guess returns the statement for writes that returns 0, and writes nothing, if a row is not the same.
func (t *texts) guess(same []driver.Same, writes []driver.Write) *statement {
	shapes, args := make([]shape, 0, maxShapes), make([]any, 0, 32)
	for _, s := range same {
		shapes = append(shapes, shapeOf(t.same(s), s.Rows))
		args = lists(args, s.Table, s.Table.All(), s.Rows, shapes[len(shapes)-1])
	}
	shapes, args = appendWrites(shapes, args, writes)
	made := t.guesses(shapes)
	return &statement{text: made.sql, args: args, types: made.types, planning: made.planning}
}

func appendWrites(shapes []shape, args []any, writes []driver.Write) ([]shape, []any) {
	shapes = slices.Grow(shapes, len(writes))
	for _, w := range writes {
		s := shapeOf(w.Change, w.Rows)
		shapes = append(shapes, s)
		args = slices.Grow(args, w.Width-bits.OnesCount64(uint64(s.nulls|s.zeros)))
		args = lists(args, w.Table, w.Given(), w.Rows, s)
	}
	return shapes, args
}

// same returns always the same pointer for a table, by which its text is found again.
func (t *texts) same(s driver.Same) *sameTable {
	kept, _ := t.made.LoadOrStore(sameTable{s.Table, s.Lock}, &sameTable{s.Table, s.Lock})
	return kept.(*sameTable)
}

// DeleteAll implements [driver.Tx].
func (t *transaction) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	made := t.store.texts.deleteAll(table, len(key))
	deletion := &statement{text: made.sql, args: key, types: made.types, planning: made.planning}
	t.wrote = true
	t.snapshot.noteChange(table, true)
	if b, ok := t.s.(boundSession); ok {
		t.s = b.session // there may be much to delete
	}
	if err := t.run(ctx, deletion); err != nil {
		return 0, err
	}
	return int(deletion.number()), nil
}

// Notify implements [driver.Tx].
func (t *transaction) Notify(text string) {
	if !t.store.options.PollOnly && !slices.Contains(t.told, text) {
		t.told = append(t.told, text)
	}
}

// Reserve implements [driver.Tx]. It takes an advisory lock, whose number is a hash of the
// name. Two names with one number would only wait for each other.
func (t *transaction) Reserve(_ context.Context, name string) error {
	number := t.store.lockNumberOf(name)
	t.missed = true
	if t.body == nil {
		t.queued = append(t.queued, &statement{text: "SELECT pg_catalog.pg_advisory_xact_lock($1::bigint)", args: []any{number}})
		return nil
	}
	if try := t.body.reserve(number); try != nil {
		t.queued = append(t.queued, try)
	}
	return nil
}

func (s *Store) lockNumberOf(name string) int64 {
	sum := sha256.Sum256([]byte(s.options.Schema + "\x00" + name))
	return int64(binary.BigEndian.Uint64(sum[:])) //nolint:gosec // any bits will do
}
