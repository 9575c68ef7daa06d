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

// A session runs statements one after another. The first that fails is the last: its error
// is returned, and a transaction takes no more until it is rolled back.
type session interface {
	run(ctx context.Context, statements ...*pgsql.Statement) error
}

// batcher is what pgx's connections, pools and transactions have in common.
type batcher interface {
	SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults
}

// ownSession is a [pgxSession] for a transaction that runs no statement of a user, and has changed the planner's settings to its end.
type ownSession struct{ b batcher }

func (s ownSession) run(ctx context.Context, statements ...*pgsql.Statement) (err error) {
	if len(statements) == 0 {
		return nil
	}
	queries := make([]pgx.QueuedQuery, len(statements)) // Batch.Queue would allocate each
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
			err = takeRows(st, rows)
		}
		if err != nil {
			return markPartitionRace(st, err)
		}
	}
	return nil
}

func takeRows(s *pgsql.Statement, rows pgx.Rows) error {
	defer rows.Close()
	fields := rows.FieldDescriptions()
	s.Row = make([]any, len(s.Types))
	for rows.Next() {
		for i, raw := range rows.RawValues()[:len(s.Types)] { // a carrier can have more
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

// errUnreadable says that a value is not written as its type.
type errUnreadable struct{ error }

// decode sets a column's value. It keeps the value of the row before if that is equal, as it often
// is. That saves an allocation.
func decode(v *any, t driver.Type, format int16, raw []byte) (err error) {
	switch {
	case raw == nil:
		*v = nil
	case t == driver.Text:
		if before, ok := (*v).(string); !ok || before != string(raw) {
			*v = string(raw)
		}
	case t == driver.Integer && format == pgx.BinaryFormatCode && len(raw) == 8:
		if n := int64(binary.BigEndian.Uint64(raw)); *v != n { //nolint:gosec // the same bits
			*v = n
		}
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

// pgxSession sends its statements together, in one round trip.
type pgxSession struct{ b batcher }

func (s pgxSession) run(ctx context.Context, statements ...*pgsql.Statement) error {
	return explainBusy(s.b, ownSession(s).run(ctx, pgsql.WithSettings(statements, pgsql.PlanningOfAll(statements))...))
}

// A bufferedSession holds back the statements whose results nobody needs yet, and sends them with the next ones. At first these
// are BEGIN and what follows it, and later the writes of requests. That saves their round trips.
type bufferedSession struct {
	session
	conn      *pgx.Conn
	pending   []*pgsql.Statement // must reach the server, in this order, before any other statement on conn
	hasSent   bool               // BEGIN was sent, so an idle connection means that the body has ended the transaction
	hasWrites bool               // a request has written, so there is something to commit even if nothing was sent

	// isEager is set if the body's statements can't be seen. Then writes are held back only beside open rows.
	isEager bool
}

func (s *bufferedSession) run(ctx context.Context, statements ...*pgsql.Statement) error {
	pending := s.pending
	s.pending = nil
	s.hasSent = true
	return s.session.run(ctx, append(pending, statements...)...)
}

// hold keeps a statement for the next run. Writes that follow each other become one statement.
func (s *bufferedSession) hold(texts *pgsql.Texts, st *pgsql.Statement) {
	if last := len(s.pending) - 1; last < 0 || !texts.Merge(s.pending[last], st) {
		s.pending = append(s.pending, st)
	}
}

// boundSession gives each run only so much time.
type boundSession struct {
	session
	store *Store
	conn  *pgx.Conn
}

func (s boundSession) run(ctx context.Context, statements ...*pgsql.Statement) (err error) {
	if s.conn.PgConn().TxStatus() != 'I' {
		return s.runInTime(ctx, statements)
	}
	// The transaction's limit for waits is among the statements. To prepare them can wait before that,
	// if somebody has locked a whole table.
	started := time.Now()
	stuck := s.store.unlessStuck(s.conn, s.store.options.BusyTimeout, func() { err = s.runInTime(ctx, statements) })
	if stuck && err != nil {
		return &store.BusyError{Waited: time.Since(started), Err: err}
	}
	return err
}

// runInTime gives up on a silent server after the time of [Store.bounded]. It sets the socket's deadline, as pgx would
// at the end of such a context, which saves a context and a timer in each round trip.
func (s boundSession) runInTime(ctx context.Context, statements []*pgsql.Statement) error {
	if s.conn.PgConn().IsBusy() { // pgx refuses the statements, and the deadline belongs to the user's open rows
		return s.session.run(ctx, statements...)
	}
	socket := s.conn.PgConn().Conn()
	_ = socket.SetDeadline(time.Now().Add(s.store.answerLimit())) // if the socket is closed, the statements fail
	err := s.session.run(ctx, statements...)
	if !s.conn.IsClosed() { // pgx closes a connection in the background, with a deadline of its own
		_ = socket.SetDeadline(time.Time{})
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("%w: %w", context.DeadlineExceeded, err)
	}
	return err
}

// answerTimeout is how long the server may take to carry out what a transaction
// writes. Then the connection is given up, and the outcome is unknown. A variable
// for the tests.
var answerTimeout = 30 * time.Second

// answerLimit returns how long a round trip can take, including a wait for a lock.
func (s *Store) answerLimit() time.Duration {
	return answerTimeout + min(s.options.BusyTimeout, math.MaxInt64-answerTimeout)
}

// bounded returns a context that ends when the server has had the time to answer
// that it may take, after a wait for a row. Without it a caller whose context has
// no end would wait for ever for a server that is gone without a word.
func (s *Store) bounded(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, s.answerLimit())
}

// unlessStuck runs statements that can wait for a lock without a limit: one that stands alone, or one that is prepared
// while somebody has locked its table. If they wait for a lock after the limit, they are cancelled, and stuck is true.
func (s *Store) unlessStuck(conn *pgx.Conn, limit time.Duration, run func()) (stuck bool) {
	watcher := repeatUntil(limit, func(running context.Context) bool {
		if !s.waitsForLock(running, conn) {
			return false
		}
		late, cancel := context.WithTimeout(context.Background(), answerTimeout)
		defer cancel()
		_ = conn.PgConn().CancelRequest(late)
		return true
	})
	run()
	return watcher.stop() // or it would cancel the connection's next statement
}

// watchServer breaks conn if new connections lead to another primary than its server. It looks once in
// each period, until stop is called. No timeout could end these waits: a user's statement may take
// hours, and a frozen server still answers TCP keep-alives.
func (s *Store) watchServer(conn *pgx.Conn, period time.Duration, server func() serverID) (stop func() (wasBroken bool)) {
	socket := conn.PgConn().Conn()
	return repeatUntil(period, func(ctx context.Context) bool {
		if !s.isReplaced(ctx, server()) {
			return false
		}
		s.leaveServer()
		_ = socket.Close()
		return true
	}).stop
}

// watchLastServer is watchServer for a connection that has not named its server. If the server has
// restarted unnoticed, a slow request loses its connection once.
func (s *Store) watchLastServer(conn *pgx.Conn) (stop func() bool) {
	server := serverID(s.shared.failover.lastServer.Load())
	return s.watchServer(conn, watchPeriod, func() serverID { return server })
}

// A repeater watches a statement or a transaction from the background. Nearly all are stopped before their first period is over, so
// until then it is only a timer.
type repeater struct {
	timer *time.Timer

	mu        sync.Mutex
	isStopped bool
	cancel    context.CancelFunc // nil until the first period is over
	running   sync.WaitGroup
	isDone    bool // is set before running ends
}

// repeatUntil calls isDone after each period, until it returns true or the repeater is stopped.
func repeatUntil(period time.Duration, isDone func(context.Context) bool) *repeater {
	r := &repeater{}
	r.timer = time.AfterFunc(period, func() {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		if !r.begin(cancel) {
			return
		}
		defer r.running.Done()
		for ctx.Err() == nil {
			if r.isDone = isDone(ctx); r.isDone {
				return
			}
			select {
			case <-ctx.Done():
			case <-time.After(period):
			}
		}
	})
	return r
}

// begin reports false if the repeater was stopped.
func (r *repeater) begin(cancel context.CancelFunc) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isStopped {
		return false
	}
	r.cancel = cancel
	r.running.Add(1)
	return true
}

// stop ends the context of a call that is under way, and waits for it. It reports whether a call has returned true. It can be
// called again.
func (r *repeater) stop() (isDone bool) {
	r.timer.Stop()
	r.mu.Lock()
	r.isStopped = true
	cancel := r.cancel
	r.mu.Unlock()
	if cancel == nil {
		return false
	}
	cancel()
	r.running.Wait()
	return r.isDone
}
