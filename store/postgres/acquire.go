package postgres

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/backend/pgconfig"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/internal/group"
	"github.com/jackc/pgx/v5"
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

// acquirePrimary takes a connection of source, to a server that takes writes if it finds one. Reads need that, too:
// a worker that polls a former primary never finds the work on the new one.
func (s *Store) acquirePrimary(ctx context.Context, source func(context.Context) (*pgxpool.Conn, error)) (*pgxpool.Conn, error) {
	conn, err := source(ctx)
	switch {
	case err != nil:
		return nil, err
	case !pgconfig.IsReadOnly(conn.Conn().PgConn()):
		s.needsPrimary.Store(true)
	case s.needsPrimary.Load() && s.isStillReadOnly(ctx, conn.Conn()) && s.leaveServer():
		s.release(conn)
		return source(ctx)
	}
	return conn, nil
}

// acquireAnswering takes a connection. If a silent server makes that time out, later calls avoid it.
func (s *Store) acquireAnswering(ctx context.Context) (*pgxpool.Conn, error) {
	f := &s.shared.failover
	if f.isDetouring.Load() {
		if s.pool.Stat().ConstructingConns() > 0 {
			detour, err := s.shared.detour.Open()
			if err != nil {
				return nil, err
			}
			return s.acquireOrReserve(ctx, detour)
		}
		f.isDetouring.Store(false)
	}
	started := time.Now()
	conn, err := s.acquireOrReserve(ctx, s.pool)
	if !errors.Is(err, context.DeadlineExceeded) || time.Since(started) < pgconfig.NextHostTimeout/4 {
		return conn, err
	}
	stat := s.pool.Stat()
	if stat.IdleConns() > 0 { // a ping has hung, and so would those of the other idle connections
		s.leaveServer()
	}
	if f.canDetour && stat.ConstructingConns() > 0 {
		f.isDetouring.Store(true)
	}
	return nil, err
}

// acquireOrReserve takes a connection of the pool. If handlers use all of those, an urgent request
// gets the reserve's, so that leases are renewed.
func (s *Store) acquireOrReserve(ctx context.Context, pool *pgxpool.Pool) (*pgxpool.Conn, error) {
	if !runner.IsUrgent(ctx) {
		hadTime := ctx.Err() == nil
		conn, err := pool.Acquire(ctx)
		if err != nil && hadTime && ctx.Err() != nil {
			runner.NoteStarved(ctx)
		}
		return conn, err
	}
	conn, exhausted, err := acquireUnlessExhausted(ctx, pool)
	if !exhausted {
		return conn, err
	}
	conn, err = s.acquireReserve(ctx)
	if err != nil {
		return pool.Acquire(ctx) // the server may allow no more connections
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

// checkEncoding refuses a connection on which the server takes the bytes of an id
// for other characters: the same id would be another one there. The server tells
// of every change of the setting, so this asks nobody.
func checkEncoding(conn *pgx.Conn) error {
	if encoding := conn.PgConn().ParameterStatus("client_encoding"); encoding != "UTF8" {
		return &store.UnusableError{Reason: fmt.Sprintf("the connection's client_encoding is %q; ids are compared byte by byte, so it must be UTF8", encoding)}
	}
	return nil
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

// release gives back a connection that can be the reserve's.
func (s *Store) release(conn *pgxpool.Conn) {
	conn.Release()
	if s.reserveTurn.conn.CompareAndSwap(conn, nil) {
		<-s.reserveTurn.taken
	}
}

// overflowPause is how long nobody tries the overflow connection after it could not be opened.
const overflowPause = time.Second

// acquireLong is [Store.acquire] for a long transaction. Call release at its end.
func (s *Store) acquireLong(ctx context.Context, lane group.Lane) (_ *pgxpool.Conn, release func(), _ error) {
	wait, cancel := context.WithTimeout(ctx, s.options.BusyTimeout)
	defer cancel()
	started := time.Now()
	for mayOverflow := true; ; mayOverflow = false {
		taken, err := s.shared.limiter.Acquire(ctx, lane, s.options.BusyTimeout-time.Since(started), mayOverflow)
		if err != nil {
			return nil, nil, s.acquireError(ctx, err, started)
		}
		if s.calls.Closed() {
			taken.Release()
			return nil, nil, store.ErrClosed
		}
		isOverflow := taken.IsSpare()
		source := s.acquireAnswering
		if isOverflow {
			source = s.shared.overflow.Acquire
		}
		conn, err := s.acquirePrimary(wait, source)
		if err != nil && isOverflow && ctx.Err() == nil { // the server may allow no more connections
			taken.ReleaseAfter(overflowPause)
			continue
		}
		if err != nil {
			taken.Release()
			return nil, nil, s.acquireError(ctx, err, started)
		}
		if err := s.checkConn(conn); err != nil {
			taken.Release()
			return nil, nil, err
		}
		return conn, func() {
			s.release(conn)
			taken.Release()
		}, nil
	}
}

// reserveAfter is how long an urgent request waits for the pool.
const reserveAfter = 10 * time.Millisecond

// acquireUnlessExhausted waits for a connection as long as not all of them are in use. A plain
// time limit would also cut off the check of an idle connection to a distant server.
func acquireUnlessExhausted(ctx context.Context, pool *pgxpool.Pool) (_ *pgxpool.Conn, exhausted bool, _ error) {
	wait, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		for runner.Sleep(wait, reserveAfter) == nil {
			if stat := pool.Stat(); stat.AcquiredConns() >= stat.MaxConns() {
				cancel()
			}
		}
	}()
	conn, err := pool.Acquire(wait)
	return conn, err != nil && wait.Err() != nil && ctx.Err() == nil, err
}

// A reserveTurn limits a store to one connection of the reserve. So a store whose tables are locked
// leaves the rest to the other stores of the pool.
type reserveTurn struct {
	taken chan struct{}
	conn  atomic.Pointer[pgxpool.Conn]
}

func (s *Store) acquireReserve(ctx context.Context) (*pgxpool.Conn, error) {
	select {
	case s.reserveTurn.taken <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	conn, err := s.shared.reserve.Acquire(ctx)
	if err != nil {
		<-s.reserveTurn.taken
		return nil, err
	}
	s.reserveTurn.conn.Store(conn)
	return conn, nil
}
