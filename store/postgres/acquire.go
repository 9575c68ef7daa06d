package postgres

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/jackc/pgx/v5/pgxpool"
)

// acquire takes a connection out of the pool, which may be the caller's, and small: it does
// not wait for ever. Give it back with [Store.release].
func (s *Store) acquire(ctx context.Context) (*pgxpool.Conn, error) {
	wait, cancel := context.WithTimeout(ctx, s.options.BusyTimeout)
	defer cancel()
	started := time.Now()
	conn, err := s.acquirePrimary(wait, s.acquireAnswering)
	if err != nil {
		return nil, s.acquireError(ctx, err, started)
	}
	if err := s.checkConn(conn); err != nil {
		return nil, err
	}
	return conn, nil
}

// checkConn releases a connection that is unfit for a request.
func (s *Store) checkConn(conn *pgxpool.Conn) error {
	err := checkEncoding(conn.Conn())
	if err != nil {
		s.release(conn)
	}
	return err
}

// acquireError says why a caller has got no connection.
func (s *Store) acquireError(ctx context.Context, err error, started time.Time) error {
	switch {
	case s.calls.Closed():
		return store.ErrClosed
	case ctx.Err() != nil:
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	case errors.Is(err, context.DeadlineExceeded):
		return &store.BusyError{Waited: time.Since(started), Err: err}
	}
	return wrap(explainParameter(err, s.pool.Config().ConnString()), time.Since(started))
}
