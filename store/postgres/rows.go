package postgres

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// A transaction is a [driver.Tx]. What it writes is sent with the next read, or at the end.
type transaction struct {
	store  *Store
	s      session
	body   *bodyRun           // nil, unless it is the transaction of a body
	queued []*pgsql.Statement // to be sent before anything else
	sent   bool               // something was sent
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
func (t *transaction) run(ctx context.Context, statements ...*pgsql.Statement) error {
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

// Read implements [driver.Reader]. Rows are locked first. Then one statement reads the rest:
// at READ COMMITTED its snapshot is taken after the locks. For higher levels see isolation.go.
func (t *transaction) Read(ctx context.Context, reads ...*driver.Read) error {
	var statements []*pgsql.Statement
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
			return t.askBeside(ctx, t.store.texts.Find(rest...))
		}
		return t.readUnlocked(ctx, rest)
	}
	for _, r := range locks {
		sortLookUps(r)
		before, after := t.body.beforeLock(r)
		statements = append(append(append(statements, before...), t.store.texts.Find(r)), after...)
	}
	if len(locks) > 0 && t.store.options.Clock == nil && !t.estimatesTime {
		statements = append(statements, t.store.askTime(&t.now))
	}
	if len(rest) > 0 {
		statements = append(statements, t.store.texts.Find(rest...))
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

// readUnlocked carries out reads that lock nothing. A body's request reads only beside the transaction if
// it can. At SERIALIZABLE, a read inside would lock a page of our index, and then handlers of
// unrelated messages would abort each other.
func (t *transaction) readUnlocked(ctx context.Context, reads []*driver.Read) error {
	s := t.snapshot
	if s != nil && t.body != nil && !t.locked && t.store.expectsSnapshot.Load() && !slices.ContainsFunc(reads, s.isPinned) {
		if err := t.run(ctx); err != nil { // the reservation comes first
			return err
		}
		isYoung := time.Since(s.began) < besideTimeout
		if s.hasSnapshot && t.readBeside(ctx, besideTimeout, reads) == nil {
			return nil
		}
		if isYoung {
			return t.run(ctx, t.store.texts.Find(reads...))
		}
	}
	if err := t.run(ctx, t.store.texts.Find(reads...)); err != nil {
		return err
	}
	return t.checkSnapshot(ctx, reads)
}

// sortLookUps puts the look-ups of a lock in order, so that two transactions that lock the
// same rows do not wait for each other.
func sortLookUps(r *driver.Read) {
	if r.LookUps.Len() < 2 || pgsql.IsBounded(r) {
		return
	}
	rows := make([][]any, r.LookUps.Len())
	for i := range rows {
		rows[i] = r.LookUps.Row(i)
	}
	slices.SortFunc(rows, driver.Compare)
	r.LookUps.Values = slices.Concat(rows...)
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
		if len(together) == pgsql.MaxShapes || slices.ContainsFunc(together, func(o driver.Write) bool { return o.Table == w.Table && o.Kind != w.Kind }) {
			t.queued = append(t.queued, t.store.texts.Write(together))
			together = nil
		}
		together = append(together, w)
	}
	if len(together) > 0 {
		t.queued = append(t.queued, t.store.texts.Write(together))
	}
	return nil
}

// DeleteAll implements [driver.Tx].
func (t *transaction) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	deletion := t.store.texts.DeleteAll(table, key)
	t.wrote = true
	t.snapshot.noteChange(table, true)
	if b, ok := t.s.(boundSession); ok {
		t.s = b.session // there may be much to delete
	}
	if err := t.run(ctx, deletion); err != nil {
		return 0, err
	}
	return int(deletion.Number()), nil
}

// Reserve implements [driver.Tx]. It takes an advisory lock, whose number is a hash of the
// name. Two names with one number would only wait for each other.
func (t *transaction) Reserve(_ context.Context, name string) error {
	number := t.store.lockNumberOf(name)
	t.missed = true
	if t.body == nil {
		t.queued = append(t.queued, &pgsql.Statement{Text: "SELECT pg_catalog.pg_advisory_xact_lock($1::bigint)", Args: []any{number}})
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

// Notify implements [driver.Tx].
func (t *transaction) Notify(text string) {
	if !t.store.options.PollOnly && !slices.Contains(t.told, text) {
		t.told = append(t.told, text)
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

// askTime returns the statement that sets now to the server's time.
func (s *Store) askTime(now *time.Time) *pgsql.Statement {
	sent := time.Now()
	return &pgsql.Statement{
		Text:  "SELECT (pg_catalog.date_part('epoch', pg_catalog.clock_timestamp()) * 1000000)::bigint",
		Types: []driver.Type{driver.Integer},
		OnRow: func(row []any) { *now = s.time.Learn(time.UnixMicro(row[0].(int64)), sent) },
	}
}
