package postgres

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"strconv"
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

// pgxSession sends its statements together, in one round trip.
type pgxSession struct{ b batcher }

func (s pgxSession) run(ctx context.Context, statements ...*pgsql.Statement) error {
	return explainBusy(s.b, ownSession(s).run(ctx, pgsql.WithSettings(statements, pgsql.PlanningOfAll(statements))...))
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
