package postgres

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"strings"
	"time"
	"weak"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/backend/pgconfig"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/internal/group"
	"github.com/countersign/countersign/store/postgres/internal/connections"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

// A SQLStore runs transactions on a *sql.DB: see [Store.OnSQL].
type SQLStore struct {
	store *Store
	db    *sql.DB
}

// A SQLTx is a [Tx] on a transaction of database/sql. Its PGX is nil.
type SQLTx struct {
	sqlTxMark
	*Tx
	// SQL is the database's own transaction, for statements of yours. InTx ends it. If you
	// call its Commit or Rollback, also deferred, nothing is written, and InTx returns [store.ErrTxDone].
	SQL *sql.Tx

	savepointCarrier
}

type sqlTxMark = engine.Unwrapped[SQLTx]

// Record records a job in this transaction, so that a worker runs it only if the transaction commits. trigger is the job kind,
// and payload is encoded as JSON. Recording the same trigger and id again changes nothing, even after that job has ended. If
// the payload differs, the error is an [*github.com/countersign/countersign/occurrence.IDConflictError].
//
// The job is in the default queue. For a typed payload, a delay or another queue, pass this transaction to
// [github.com/countersign/countersign/occurrence.Job.Record] instead.
func (t SQLTx) Record(ctx context.Context, trigger, id string, payload any) error {
	return t.Tx.Record(ctx, trigger, id, payload)
}

// OnSQL is for applications that use Postgres through database/sql. Its InTx, and so
// package once, gives the body a *sql.Tx of your db, which must lead to the database of the store.
// The first InTx on a handle compares the databases, and returns a [*countersign.MalformedError] if the
// handle leads to another store's tables. A copy of the database has the same id, and passes.
//
// Take db from [OpenDB]. Then a transaction needs no more round trips than [Store.InTx], and two more inside a wrapper
// with a method Raw, such as github.com/XSAM/otelsql around [Connector]. Any other handle works too, but each request
// is sent at once. With other drivers than pgx's (package github.com/jackc/pgx/v5/stdlib), each statement is a round
// trip, and two things are not prevented. If a body sends ROLLBACK as SQL text and goes on, its later statements commit
// on their own; InTx still fails. And a wait for a frozen server ends only when the driver gives up.
//
// If db has a limit of connections, or takes them from a pool of pgx's, the transactions leave one of them free,
// so that a body can read through db. A handle from stdlib.OpenDBFromPool doesn't show its pool. So the store finds
// that pool's size by trying, and can't count the transactions of other handles on it, unless it is the store's own
// pool.
//
// The result has only transactions. [store.AnyWith] joins it with the store into one value that every package accepts.
func (s *Store) OnSQL(db *sql.DB) SQLStore { return SQLStore{s, db} }

// Telemetry returns that of the store, or nil.
func (d SQLStore) Telemetry() countersign.Telemetry {
	if d.store == nil {
		return nil
	}
	return d.store.Telemetry()
}

// InTx is [Store.InTx] with a transaction of database/sql.
func (d SQLStore) InTx(ctx context.Context, body func(ctx context.Context, tx *SQLTx) error) error {
	if body == nil {
		return &countersign.MalformedError{Field: "body", Reason: "is nil"}
	}
	if err := store.CheckHandle(d.db); err != nil {
		return err
	}
	if err := d.store.enterWriting(ctx); err != nil {
		return err
	}
	defer d.store.calls.Leave()
	return d.store.repeatBody(ctx, func(runs *retryState) (bool, error) { return d.attempt(ctx, runs, body) })
}

// attempt is [Store.attempt] on a connection of the caller's handle.
func (d SQLStore) attempt(ctx context.Context, runs *retryState, body func(ctx context.Context, tx *SQLTx) error) (repeat bool, err error) {
	var slots sqlSlots
	defer slots.release()
	ctx, err = d.acquireSlots(ctx, &slots)
	if err != nil {
		return isConnectionLost(err), err
	}
	if d.store.calls.Closed() { // during the wait for the slots
		return false, store.ErrClosed
	}
	pooled, inside, err := d.acquireFrom(ctx, slots.hidden)
	if err != nil {
		return isConnectionLost(err), err
	}
	dropHold := slots.hidden.Hold()
	runs.releaseConn = func() {
		dropHold()
		_ = pooled.Close()
		slots.release()
	}
	defer runs.endAttempt()
	if d.store.calls.Closed() { // during the wait for the connection
		return false, store.ErrClosed
	}
	if err := d.checkDatabase(ctx, pooled); err != nil {
		return isConnectionLost(err), err
	}
	if inside.conn == nil {
		return d.attemptOnAnyDriver(ctx, pooled, runs, body)
	}
	return d.attemptOnPGX(ctx, pooled, inside, runs, body)
}

// acquirePrimary is [Store.acquirePrimary] for a handle, which can't be reset. It closes read-only
// connections until it gets a new one. If that is read-only, too, it is kept for a moment.
func (d SQLStore) acquirePrimary(ctx context.Context) (*sql.Conn, pgxDriverConn, error) {
	const key = "countersign/kept"
	for left := d.idleConnections() + 1; ; left-- {
		pooled, inside, err := d.acquire(ctx)
		conn := inside.conn
		if conn == nil || !d.store.isStillReadOnly(ctx, conn) {
			return pooled, inside, err
		}
		data := conn.PgConn().CustomData()
		if left == 0 {
			data[key] = time.Now()
		}
		if kept, _ := data[key].(time.Time); left == 0 || time.Since(kept) < resetPause {
			return pooled, inside, nil
		}
		_ = conn.Close(ctx)
		_ = pooled.Close()
	}
}

// idleConnections also counts those that wait in the pool of a [connector].
func (d SQLStore) idleConnections() int {
	if own, ok := d.db.Driver().(*connector); ok && own.pool != nil {
		return int(own.pool.Stat().IdleConns())
	}
	return d.db.Stats().Idle
}

// acquire takes a connection out of the caller's pool. It does not wait for ever.
func (d SQLStore) acquire(ctx context.Context) (*sql.Conn, pgxDriverConn, error) {
	wait, cancel := context.WithTimeout(ctx, d.store.options.BusyTimeout)
	defer cancel()
	started := time.Now()
	pooled, err := d.db.Conn(wait)
	if err != nil && wait.Err() != nil {
		runner.NoteStarved(ctx)
	}
	switch {
	case err == nil:
	case ctx.Err() != nil:
		return nil, pgxDriverConn{}, &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case errors.Is(err, context.DeadlineExceeded):
		return nil, pgxDriverConn{}, &store.BusyError{Waited: time.Since(started), Err: err}
	default:
		return nil, pgxDriverConn{}, wrap(explainParameter(err, ""), time.Since(started))
	}
	var inside pgxDriverConn
	err = pooled.Raw(func(c any) error {
		inside = unwrapPGX(c)
		if inside.conn == nil {
			return nil
		}
		if inside.own != nil {
			// The transaction has a slot. But database/sql connects without its context if it has had to wait.
			inside.own.endLoan()
		}
		return checkEncoding(inside.conn)
	})
	if err != nil {
		return nil, pgxDriverConn{}, errors.Join(err, pooled.Close())
	}
	return pooled, inside, nil
}

// sqlSlots are what a transaction on a handle holds, so that a connection stays free for the reads of bodies.
type sqlSlots struct {
	ofHandle, ofPool group.Slot
	hidden           *connections.HiddenPool // nil unless the handle has one
	leaveHidden      func()                  // can be nil
}

// release gives the slots back. It is safe to call it again.
func (s *sqlSlots) release() {
	if s.leaveHidden != nil {
		s.leaveHidden()
	}
	s.ofPool.Release()
	s.ofHandle.Release()
	*s = sqlSlots{}
}

// acquireSlots waits for the slots of a transaction on the handle, always in the same order. It returns the context for
// the body. The caller releases slots, also after an error.
func (d SQLStore) acquireSlots(ctx context.Context, slots *sqlSlots) (_ context.Context, err error) {
	lane := group.LaneOf(ctx)
	started := time.Now()
	timeLeft := func() time.Duration { return d.store.options.BusyTimeout - time.Since(started) }
	ofHandle := connections.LimiterOf(d.db, d.db.Stats().MaxOpenConnections)
	if slots.ofHandle, err = ofHandle.Acquire(ctx, lane, d.store.options.BusyTimeout, false); err != nil {
		return nil, d.store.acquireError(ctx, err, started)
	}
	source, err := d.findSource(ctx)
	if err != nil {
		return nil, err
	}
	ofPool := source.Limiter
	slots.hidden = source.Hidden
	if source.Hidden.MayBe(d.store.shared.limiter) {
		ofPool = d.store.shared.limiter
	}
	if slots.ofPool, err = ofPool.Acquire(ctx, lane, timeLeft(), false); err != nil {
		return nil, d.store.acquireError(ctx, err, started)
	}
	if slots.leaveHidden, err = source.Hidden.Enter(ctx, d.db, lane, timeLeft()); err != nil {
		return nil, d.store.acquireError(ctx, err, started)
	}
	return source.Hidden.Mark(ofPool.Mark(ofHandle.Mark(ctx))), nil
}

// acquireFrom is [SQLStore.acquirePrimary] that also notices if hidden is not the store's pool: the handle has got a
// connection from its connector, and the store's pool has given none meanwhile. hidden can be nil.
func (d SQLStore) acquireFrom(ctx context.Context, hidden *connections.HiddenPool) (*sql.Conn, pgxDriverConn, error) {
	if !hidden.MayBe(d.store.shared.limiter) {
		return d.acquirePrimary(ctx)
	}
	given := d.store.pool.Stat().AcquireCount()
	before := d.db.Stats()
	pooled, inside, err := d.acquirePrimary(ctx)
	isFromConnector := err == nil && before.Idle == 0 && d.db.Stats().WaitCount == before.WaitCount
	if isFromConnector && d.store.pool.Stat().AcquireCount() == given {
		hidden.NoteIsNot(d.store.shared.limiter)
	}
	return pooled, inside, err
}

func (c *connector) source() connections.Source { return connections.Source{Limiter: c.limiter} }

// connectBesidePool serves a loan while transactions hold all slots. If that loan kept the pool's last connection, and
// each of them needed it for a read, none could end and free a slot.
//
// It lends one connection at a time, so that the store's own reads have the others. conn is nil if it has none to lend.
// Otherwise call closed after closing conn.
func connectBesidePool(ctx context.Context, pool *pgxpool.Pool) (conn sqldriver.Conn, closed func()) {
	shared := findSharedPool(pool)
	if shared == nil || !shared.isLending.CompareAndSwap(false, true) {
		return nil, nil
	}
	closed = func() { shared.isLending.Store(false) }
	wait, cancel := context.WithTimeout(ctx, loanTimeout)
	defer cancel()
	side, err := shared.reading.Open()
	if err == nil {
		conn, err = stdlib.GetPoolConnector(side).Connect(wait)
	}
	switch {
	case err == nil:
		return conn, closed
	case ctx.Err() != nil:
		closed()
	default: // the server may allow no more connections
		timer.AfterFunc(overflowPause, closed)
	}
	return nil, nil
}

// loanTimeout is how long a loan waits for a connection beside the pool, before it turns to the pool.
const loanTimeout = time.Second

// findSource returns where the handle takes its connections from. A handle of pgx's own connectors doesn't tell. So the
// first transaction makes it close a connection: if that stays open, it has gone back to a pool.
func (d SQLStore) findSource(ctx context.Context) (connections.Source, error) {
	if own, ok := d.db.Driver().(*connector); ok {
		return own.source(), nil
	}
	source, isKnown := connections.SourceOf(d.db)
	if isKnown || d.db.Stats().MaxOpenConnections == 1 { // its only session may have settings, and none can stay free
		return source, nil
	}
	pooled, inside, err := d.acquire(ctx)
	if err != nil {
		return source, err
	}
	defer func() { _ = pooled.Close() }()
	if inside.conn == nil { // a wrapper can hide pgx
		asking, cancel := d.store.withAnswerLimit(ctx)
		defer cancel()
		witness := &pgxWitness{first: int64(1)}
		if _, err := pooled.ExecContext(asking, "SELECT $1::bigint", witness); err != nil {
			return source, nil // the transaction's own statements report what is wrong
		}
		inside.conn = witness.conn
	}
	switch {
	case inside.own != nil:
		source = inside.own.connector.source()
	case inside.conn != nil:
		closed := inside.conn.PgConn().CleanupDone()
		discard(pooled)
		select {
		case <-closed:
		default:
			source.Hidden = connections.NewHiddenPool()
		}
	}
	return connections.NoteSource(d.db, source), nil
}

var errOtherDatabase = &countersign.MalformedError{Field: "database handle", Reason: "leads to another database than the store's"}

// An identity tells stores apart. Any store has the object ids of its database and of a table, but only one with work
// has an id. The zero identity is unknown.
type identity struct{ id, objects string }

func (i identity) contradicts(other identity) bool {
	if i.id != "" && other.id != "" {
		return i.id != other.id
	}
	return i.objects != "" && other.objects != "" && i.objects != other.objects
}

// checkDatabase compares the store's identity with the one that the handle sees, once. If either can't be read,
// the handle passes: the transaction's own statements report missing tables or rights.
func (d SQLStore) checkDatabase(ctx context.Context, pooled *sql.Conn) error {
	if _, ok := d.store.compared.Load(weak.Make(d.db)); ok {
		return nil
	}
	table := `"` + d.store.options.Schema + `".store`
	query := `SELECT coalesce((SELECT value FROM ` + table + ` WHERE name = 'id'), ''), oid::text || '/' || '` + table +
		`'::regclass::oid::text FROM pg_catalog.pg_database WHERE datname = current_database()`
	asking, cancel := d.store.withAnswerLimit(ctx)
	defer cancel()
	var seen identity
	err := pooled.QueryRowContext(asking, query).Scan(&seen.id, &seen.objects)
	if err != nil && (asking.Err() != nil || isConnectionError(err)) {
		return d.store.readError(ctx, lostConnection(err), time.Now())
	}
	if err == nil && d.store.readIdentity(ctx, query).contradicts(seen) {
		return errOtherDatabase
	}
	if ctx.Err() == nil && (err == nil || isAbsent(err)) {
		d.store.noteCompared(d.db)
	}
	return nil
}

// noteCompared remembers a handle that needs no further check, and forgets those that were collected.
// The store keeps them, because callers make a new [SQLStore] for each message.
func (s *Store) noteCompared(db *sql.DB) {
	for key := range s.compared.Range {
		if key.(weak.Pointer[sql.DB]).Value() == nil {
			s.compared.Delete(key)
		}
	}
	s.compared.Store(weak.Make(db), true)
}

// isAbsent reports whether another attempt would not find the id either. Class 42 has missing tables and rights.
func isAbsent(err error) bool {
	e := serverError(err)
	return e != nil && strings.HasPrefix(e.Code, "42")
}

// readIdentity returns the zero identity after a failure. It does not wait for the store's pool, which may be the
// handle's.
func (s *Store) readIdentity(ctx context.Context, query string) (own identity) {
	ctx, cancel := context.WithTimeout(ctx, pgconfig.ConnectTimeout)
	defer cancel()
	conn, err := s.shared.reading.Acquire(ctx)
	if err != nil {
		return own
	}
	defer conn.Release()
	_ = conn.QueryRow(ctx, query).Scan(&own.id, &own.objects)
	return own
}
