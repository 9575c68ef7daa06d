package postgres

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

// # Round trips
//
// A [session] sends statements to the server. On pgx, each call of run is one round trip. Sessions wrap each other, and
// each adds one thing:
//
//   - [ownSession] sends the statements as a batch, and decodes their rows.
//   - [pgxSession] changes the planner's settings for the library's look-ups, and restores the user's afterwards.
//   - [boundSession] limits how long the server may take to answer.
//   - [bufferedSession] buffers statements, so that they share a later round trip.
//
// The library's own transactions use a boundSession on an ownSession. [Store.InTx] uses a bufferedSession on a
// boundSession on a pgxSession.
//
// Two waits can't be ended by a plain timeout, so a [watchdog] checks on them from another connection: a wait for a
// locked table ([Store.unlessStuck]), and a wait for a server that a failover has replaced ([Store.watchServer]).

// A session sends statements to the server, which runs them in order. run stops at the first statement that fails, and
// returns its error. An open transaction then accepts no more statements until it is rolled back.
type session interface {
	run(ctx context.Context, statements ...*pgsql.Statement) error
}

// A batcher can send a batch of statements. pgx's connections, pools and transactions are batchers.
type batcher interface {
	SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults
}

// An ownSession sends its statements unchanged, in one round trip. It is for the library's own transactions, which set
// the query planner's settings once and, having no user statements, never need to restore them.
type ownSession struct{ b batcher }

func (s ownSession) run(ctx context.Context, statements ...*pgsql.Statement) (err error) {
	if len(statements) == 0 {
		return nil
	}
	queries := make([]pgx.QueuedQuery, len(statements)) // one allocation, where Batch.Queue makes one per statement
	batch := &pgx.Batch{QueuedQueries: make([]*pgx.QueuedQuery, len(statements))}
	for i, st := range statements {
		queries[i] = pgx.QueuedQuery{SQL: st.Text, Arguments: st.Args}
		batch.QueuedQueries[i] = &queries[i]
	}
	results := s.b.SendBatch(ctx, batch)
	defer func() {
		if e := results.Close(); err == nil {
			err = e
		}
	}()
	for _, st := range statements {
		if st.Types == nil {
			tag, err := results.Exec()
			if err != nil {
				return markPartitionRace(st, err)
			}
			st.Tag, st.Done = tag.String(), true
			continue
		}
		rows, err := results.Query()
		if err == nil {
			err = scanRows(st, rows)
		}
		if err != nil {
			return markPartitionRace(st, err)
		}
	}
	return nil
}

// scanRows decodes each row of a statement's result into s.Row, and passes it to s.OnRow. It closes rows.
func scanRows(s *pgsql.Statement, rows pgx.Rows) error {
	defer rows.Close()
	fields := rows.FieldDescriptions()
	s.Row = make([]any, len(s.Types))
	for rows.Next() {
		// Decode only the columns in s.Types. Any further ones are set_config calls that were appended to the SELECT.
		for i, raw := range rows.RawValues()[:len(s.Types)] {
			if err := decode(&s.Row[i], s.Types[i], fields[i].Format, raw); err != nil {
				return err
			}
		}
		if s.OnRow != nil {
			s.OnRow(s.Row)
		}
	}
	s.Done = rows.Err() == nil
	return rows.Err()
}

// errUnreadable says that the server has sent a column's value in a format that [decode] can't read.
type errUnreadable struct{ error }

// decode converts a column's raw value to nil, an int64, a string or a []byte, and stores it in v.
func decode(v *any, t driver.Type, format int16, raw []byte) (err error) {
	switch {
	case raw == nil:
		*v = nil
	case t == driver.Text:
		*v = string(raw)
	case t == driver.Integer && format == pgx.BinaryFormatCode && len(raw) == 8:
		*v = int64(binary.BigEndian.Uint64(raw)) //nolint:gosec // the same bits
	case t == driver.Integer:
		*v, err = strconv.ParseInt(string(raw), 10, 64)
	case format == pgx.BinaryFormatCode:
		*v = append([]byte{}, raw...)
	case len(raw) < 2 || raw[0] != '\\' || raw[1] != 'x':
		err = errUnreadable{fmt.Errorf("postgres: %.20q is not bytea in hex", raw)}
	default:
		*v, err = hex.DecodeString(string(raw[2:]))
	}
	return err
}

// A pgxSession sends its statements in one round trip, with the query planner's settings that make their look-ups use
// the intended indexes. It restores the previous settings in the same round trip, so it is safe in a transaction that
// also runs a user's statements.
type pgxSession struct{ b batcher }

func (s pgxSession) run(ctx context.Context, statements ...*pgsql.Statement) error {
	if err := ownSession(s).run(ctx, pgsql.WithSettings(statements, pgsql.PlanningOfAll(statements))...); err != nil {
		return explainBusy(s.b, err)
	}
	return nil
}

// A bufferedSession buffers statements whose results nobody needs yet, and sends them with the next ones, which saves
// their round trips. In InTx it first buffers BEGIN and the transaction's set-up, and later the library's writes.
type bufferedSession struct {
	session
	conn      *pgx.Conn
	pending   []*pgsql.Statement // buffered statements, to be sent in order before any other statement on conn
	hasSent   bool               // BEGIN was sent; if no transaction is open now, the user has ended it
	hasWrites bool               // a library call has written rows, so InTx must commit even if BEGIN is unsent

	// isEager turns off the buffering of the library's writes, except while the user's open rows block the connection.
	// It is set if the user's statements bypass this package, and so could overtake buffered writes.
	isEager bool

	isSealed    bool // InTx's callback has returned, so no further batch may be added: see batches.go
	triesInARow int  // how many of the latest round trips were tried inserts of jobs: see [transaction.tryJob]
}

func (s *bufferedSession) run(ctx context.Context, statements ...*pgsql.Statement) error {
	if err := s.flushBatches(ctx); err != nil {
		return err
	}
	pending := s.pending
	s.pending = nil
	s.hasSent = true
	s.triesInARow = 0
	return s.session.run(ctx, append(pending, statements...)...)
}

// A boundSession limits how long each round trip may take, so that neither a silent server nor a locked table blocks it
// for ever.
type boundSession struct {
	session
	store *Store
	conn  *pgx.Conn
}

func (s boundSession) run(ctx context.Context, statements ...*pgsql.Statement) (err error) {
	if s.conn.PgConn().TxStatus() != 'I' {
		return s.runInTime(ctx, statements)
	}
	// This is the transaction's first round trip, so lock_timeout is not set yet. Preparing a statement could wait for
	// ever on a locked table. So a second connection watches for such a wait, and cancels it.
	started := time.Now()
	stuck := s.store.unlessStuck(s.conn, s.store.options.BusyTimeout, func() { err = s.runInTime(ctx, statements) })
	if stuck && err != nil {
		return &store.BusyError{Waited: time.Since(started), Err: err}
	}
	return err
}

// runInTime sends the statements, and gives up if the server has not answered within [Store.answerLimit]. It sets the
// socket's deadline directly, as pgx does when a context ends, which saves a context and a timer in each round trip.
func (s boundSession) runInTime(ctx context.Context, statements []*pgsql.Statement) error {
	// The user's rows are still open, so pgx will reject the statements. Leave the socket's deadline as it is, because
	// it applies to those rows.
	if s.conn.PgConn().IsBusy() {
		return s.session.run(ctx, statements...)
	}
	socket := s.conn.PgConn().Conn()
	_ = socket.SetDeadline(time.Now().Add(s.store.answerLimit())) // if the socket is closed, the statements fail
	err := s.session.run(ctx, statements...)
	// Clear the deadline, unless pgx is closing the connection in the background and has set its own.
	if !s.conn.IsClosed() {
		_ = socket.SetDeadline(time.Time{})
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("%w: %w", context.DeadlineExceeded, err)
	}
	return err
}

// answerTimeout is how long the server may take to answer, not counting waits for locks. After that the connection is
// closed, and the outcome of a commit is unknown. It is a variable so that tests can shorten it.
var answerTimeout = 30 * time.Second

// answerLimit returns how long a round trip can take, including a wait for a lock.
func (s *Store) answerLimit() time.Duration {
	return answerTimeout + min(s.options.BusyTimeout, math.MaxInt64-answerTimeout)
}

// withAnswerLimit returns a context that ends after the longest time that a round trip may take, [Store.answerLimit].
// Without it, a caller whose context has no deadline would wait for ever for a server that has vanished.
func (s *Store) withAnswerLimit(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, s.answerLimit())
}

// unlessStuck calls run, which sends statements on conn, and cancels a statement that is still waiting for a lock after
// limit. stuck reports whether it has cancelled one. Use it where lock_timeout is not set yet: outside a transaction,
// or while a transaction's first statements are being prepared.
func (s *Store) unlessStuck(conn *pgx.Conn, limit time.Duration, run func()) (stuck bool) {
	watcher := startWatchdog(limit, func(running context.Context) bool {
		if !s.waitsForLock(running, conn) {
			return false
		}
		late, cancel := context.WithTimeout(context.Background(), answerTimeout)
		defer cancel()
		_ = conn.PgConn().CancelRequest(late)
		return true
	})
	run()
	return watcher.stop() // waits for a running check, which could otherwise cancel conn's next statement
}

// watchServer closes conn's socket if a failover has replaced its server, that is, if new connections reach another
// primary. It checks once per period until stop is called. A timeout can't do this job: a user's statement may take
// hours, and a frozen server still answers TCP keep-alives.
func (s *Store) watchServer(conn *pgx.Conn, period time.Duration, server func() serverID) (stop func() (wasBroken bool)) {
	socket := conn.PgConn().Conn()
	return startWatchdog(period, func(ctx context.Context) bool {
		if !s.isReplaced(ctx, server()) {
			return false
		}
		s.leaveServer()
		_ = socket.Close()
		return true
	}).stop
}

// watchLastServer closes conn's socket if a failover replaces conn's server, until stop is called. Use it when that
// server is unknown: it assumes the server that last answered on any connection of the pool. After a server restart,
// that guess can make one slow request lose its connection needlessly.
func (s *Store) watchLastServer(conn *pgx.Conn) (stop func() bool) {
	server := serverID(s.shared.failover.lastServer.Load())
	return s.watchServer(conn, watchPeriod, func() serverID { return server })
}

// A watchdog runs a periodic check in the background while a statement or a transaction is under way. Nearly all
// watchdogs are stopped within their first period, so one starts as a mere timer, without a goroutine.
type watchdog struct {
	timer *time.Timer

	mu        sync.Mutex
	isStopped bool
	// cancel stops the goroutine that runs the periodic check. It is nil until that goroutine has started.
	cancel  context.CancelFunc
	running sync.WaitGroup // counts the goroutine that runs the checks
	isDone  bool           // the periodic check has returned true; read this only after running.Wait
}

// startWatchdog calls isDone after each period, until it returns true or the watchdog is stopped.
func startWatchdog(period time.Duration, isDone func(context.Context) bool) *watchdog {
	w := &watchdog{}
	w.timer = time.AfterFunc(period, func() {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		if !w.begin(cancel) {
			return
		}
		defer w.running.Done()
		for ctx.Err() == nil {
			if w.isDone = isDone(ctx); w.isDone {
				return
			}
			select {
			case <-ctx.Done():
			case <-time.After(period):
			}
		}
	})
	return w
}

// begin registers the goroutine that runs the checks, so that stop can cancel it and wait for it. It reports false if
// the watchdog was stopped already.
func (w *watchdog) begin(cancel context.CancelFunc) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.isStopped {
		return false
	}
	w.cancel = cancel
	w.running.Add(1)
	return true
}

// stop ends the watchdog. It cancels a check that is under way, waits for it, and reports whether any check has
// returned true. It is safe to call stop again.
func (w *watchdog) stop() (isDone bool) {
	w.timer.Stop()
	w.mu.Lock()
	w.isStopped = true
	cancel := w.cancel
	w.mu.Unlock()
	if cancel == nil {
		return false
	}
	cancel()
	w.running.Wait()
	return w.isDone
}
