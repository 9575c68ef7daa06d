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

// # Reads and writes
//
// A [transaction] turns the engine's reads and writes into statements, with as few round trips as it can:
//
//   - Write, Reserve and Notify send nothing. Statements are queued, and go out in order with the next read or with the
//     commit. Notifications follow the commit.
//   - Read is one round trip. It locks rows first, then reads the server's clock, and then reads all rows that need no
//     lock in one statement.
//
// After a statement has failed, the transaction sends nothing more, and each later round trip returns that error.

// A transaction implements [driver.Tx] by turning the engine's reads and writes into SQL statements. It serves either a
// whole transaction of the library's own, as part of an [ownTx], or a single library call in a user's [Tx]. Its writes
// are queued, and sent with the next read or at the end.
type transaction struct {
	store  *Store
	s      session
	body   *bodyRun           // the state of InTx's current attempt; nil outside of InTx
	queued []*pgsql.Statement // unsent statements, which go first in the next round trip
	sent   bool               // at least one round trip was made
	wrote  bool               // a write was queued or sent
	// failsOnLock turns off the usual retry with a longer lock_timeout after a lock wait has timed out. It is set for
	// transactions that must stay short because others wait for them, such as claims.
	failsOnLock   bool
	notifications []string // the NOTIFY payloads to send to other processes after the commit
	// now caches the server's time. It is read right after rows are locked, or else estimated by Now.
	now    time.Time
	failed error // the error of a statement; the transaction can't go on after it

	// snapshot is what the library knows about the user's transaction. It is nil in the library's own transactions, and
	// in a call that only reads.
	snapshot *snapshot
	locked   bool // the transaction has locked rows
	// reliesOnAbsence says that the library call may act on the fact that a row does not exist. It is set by an
	// advisory lock, or by a locking read that misses a row. Above READ COMMITTED, the row may only be missing from an
	// old snapshot, so the call's reads may have to be checked against a fresh one.
	reliesOnAbsence bool
	skipsLocked     bool // the transaction has read with SKIP LOCKED, as a poll for work does

	// unlockedTables are the tables on which the call's reads must take no predicate locks: see predicate_locks.go.
	unlockedTables []*driver.Table
	isRepeated     bool // the call runs again in a caller's transaction, because a row that it inserted was there

	// estimatesTime makes Now estimate the server's time from an earlier answer, so that locking reads need not query
	// the server's clock.
	estimatesTime bool
}

// run sends the queued statements and then the given ones, in one round trip. After a failure, it only returns that
// error again.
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

// Read implements [driver.Reader]. It takes the row locks first, and then reads everything else in one statement, so
// that at READ COMMITTED it sees all that was committed before it got the locks. isolation.go handles the higher
// isolation levels.
func (t *transaction) Read(ctx context.Context, reads ...*driver.Read) error {
	if slices.ContainsFunc(reads, hasLookUps) {
		if err := t.flushBatches(ctx); err != nil {
			return err
		}
	}
	reads, err := t.readWithoutPredicateLocks(ctx, reads)
	if err != nil {
		return err
	}
	var statements []*pgsql.Statement
	var locks []*driver.Read
	rest := make([]*driver.Read, 0, len(reads))
	for _, r := range reads {
		r.Found = driver.Rows{Width: len(r.Shown())}
		t.failsOnLock = t.failsOnLock || r.Brief
		switch {
		case r.LookUps.Len() == 0:
		case !r.Lock:
			rest = append(rest, r)
		default:
			locks = append(locks, r)
		}
	}
	if len(locks) == 0 && len(rest) > 0 {
		if t.hasOpenRows() && areOfProperties(rest) {
			return t.runOnSideConn(ctx, t.store.texts.Find(rest...))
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
		t.skipsLocked = t.skipsLocked || r.Skip
		t.reliesOnAbsence = t.reliesOnAbsence || !r.Skip && r.Found.Len() < r.LookUps.Len()
	}
	return t.checkSnapshot(ctx, rest)
}

func hasLookUps(r *driver.Read) bool { return r.LookUps.Len() > 0 }

// readUnlocked runs reads that lock no rows. In InTx at REPEATABLE READ or SERIALIZABLE, it uses a second connection if
// it can. That avoids SERIALIZABLE's predicate locks on the library's index pages, through which handlers of unrelated
// messages would abort each other.
func (t *transaction) readUnlocked(ctx context.Context, reads []*driver.Read) error {
	if s := t.snapshot; t.canUseSideConnForAll(reads) {
		if err := t.run(ctx); err != nil { // send the queued statements first: they may take an advisory lock
			return err
		}
		isYoung := time.Since(s.began) < sideConnTimeout
		if s.hasSnapshot && t.readOnSideConn(ctx, sideConnTimeout, reads) == nil {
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

// canUseSideConnForAll reports whether [transaction.readUnlocked] would try all these reads on a second connection.
func (t *transaction) canUseSideConnForAll(reads []*driver.Read) bool {
	mustStay := func(r *driver.Read) bool { return hasLookUps(r) && (r.Lock || t.snapshot.isPinned(r)) }
	return t.snapshot != nil && t.body != nil && !t.locked && t.store.expectsSnapshot.Load() && !slices.ContainsFunc(reads, mustStay)
}

// sortLookUps sorts the keys that a locking read looks up, so that two transactions that lock the same rows do so in
// the same order and can't deadlock.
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

// Write implements [driver.Tx]. It queues the writes in as few statements as possible, and sends nothing.
func (t *transaction) Write(_ context.Context, writes ...driver.Write) error {
	var together []driver.Write
	for _, w := range writes {
		if w.Len() == 0 {
			continue
		}
		t.wrote = true
		t.snapshot.markChanged(w.Table, w.Kind == driver.Delete)
		// The parts of one statement don't see each other's rows. So a different kind of write to the same table,
		// such as an insert after a delete, starts a new statement.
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

// DeleteAll deletes the table's rows whose primary keys begin with key, and returns their number. It sends the
// statement at once. It implements [driver.Tx].
//
// A large deletion can be slow, so DeleteAll removes t's time limit for the server's answers. The exception is a
// transaction of InTx that still buffers its writes, which keeps the limit.
func (t *transaction) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	deletion := t.store.texts.DeleteAll(table, key)
	t.wrote = true
	t.snapshot.markChanged(table, true)
	if b, ok := t.s.(boundSession); ok {
		t.s = b.session
	}
	if err := t.run(ctx, deletion); err != nil {
		return 0, err
	}
	return int(deletion.Number()), nil
}

// Reserve queues a statement that takes a transaction-level advisory lock on a hash of name. A hash collision only
// causes needless waiting. In InTx the statement does not wait for the lock: if another transaction holds it, the
// attempt ends and is retried later. Reserve implements [driver.Tx].
func (t *transaction) Reserve(_ context.Context, name string) error {
	number := t.store.lockNumberOf(name)
	t.reliesOnAbsence = true
	if t.body == nil {
		t.queued = append(t.queued, &pgsql.Statement{Text: "SELECT pg_catalog.pg_advisory_xact_lock($1::bigint)", Args: []any{number}})
		return nil
	}
	if try := t.body.reserve(number); try != nil {
		t.queued = append(t.queued, try)
	}
	return nil
}

// lockNumberOf returns the key of a name's advisory lock, which is a hash of the store's schema and the name.
func (s *Store) lockNumberOf(name string) int64 {
	sum := sha256.Sum256([]byte(s.options.Schema + "\x00" + name))
	return int64(binary.BigEndian.Uint64(sum[:])) //nolint:gosec // any bits will do
}

// Notify implements [driver.Tx]. It keeps the text, which is sent to other processes with NOTIFY after the commit.
func (t *transaction) Notify(text string) {
	if !t.store.options.PollOnly && !slices.Contains(t.notifications, text) {
		t.notifications = append(t.notifications, text)
	}
}

// Now returns the database server's time, or that of [Options.Clock] if set. It implements [driver.Reader].
//
// If the transaction has locked rows, Now returns the time at which it got those locks. Otherwise Now estimates the
// time from an earlier answer of the server, or queries it if there is none. After [ownTx.Enqueue], Now always prefers
// the estimate.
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

// askTime reads the server's clock into t.now. It uses a second connection if the user's open rows block the
// transaction's connection.
func (t *transaction) askTime(ctx context.Context) error {
	if t.hasOpenRows() {
		return t.runOnSideConn(ctx, t.store.askTime(&t.now))
	}
	return t.run(ctx, t.store.askTime(&t.now))
}

// askTime returns a statement that reads the server's clock into now, and updates the store's estimate of that clock.
func (s *Store) askTime(now *time.Time) *pgsql.Statement {
	sent := time.Now()
	return &pgsql.Statement{
		Text:  "SELECT (pg_catalog.date_part('epoch', pg_catalog.clock_timestamp()) * 1000000)::bigint",
		Types: []driver.Type{driver.Integer},
		OnRow: func(row []any) { *now = s.time.Learn(time.UnixMicro(row[0].(int64)), sent) },
	}
}
