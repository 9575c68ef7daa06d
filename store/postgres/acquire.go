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

// # Getting a connection
//
// The pool may be the user's, and may be small, so no request waits for it longer than [Options.BusyTimeout]. A request
// gets its connection in one of three ways:
//
//   - A short request takes any connection of the pool: see [Store.acquire].
//   - A long transaction, which runs a user's code or waits for a lock, first takes a slot of the
//     [connections.Limiter]. That keeps one connection free for short requests: see [Store.acquireLong].
//   - An urgent request, such as a lease renewal, takes a connection of the reserve pool if the main pool is exhausted:
//     see [Store.acquireOrReserve].
//
// Each way also avoids a server that is no longer the primary, or that does not answer. failover.go has the rest of
// that.

// acquire takes a connection for a short request, and waits at most [Options.BusyTimeout] for it. Give it back with
// [Store.release].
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

// acquirePrimary takes a connection from source. If its server has become read-only, it resets the pools and tries once
// more, to reach the new primary. Reads need the primary too: a worker that polls a former primary never finds the new
// jobs.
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

// acquireAnswering takes a connection from the store's pool. If that times out because a server does not answer, it
// makes later calls avoid that server: it resets the pools, or uses the detour pool while the store's pool is still
// trying to connect.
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

// acquireOrReserve takes a connection from pool. If all are in use, an urgent request gets one from the reserve pool
// instead, so that busy handlers can't keep leases from being renewed.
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

// checkConn returns an error, and releases the connection, if the connection's client encoding is not UTF8.
func (s *Store) checkConn(conn *pgxpool.Conn) error {
	err := checkEncoding(conn.Conn())
	if err != nil {
		s.release(conn)
	}
	return err
}

// checkEncoding returns an error unless the connection's client_encoding is UTF8. With another encoding, the server
// would read the bytes of an id as a different id. The check needs no round trip, because the server reports each
// change of that setting.
func checkEncoding(conn *pgx.Conn) error {
	if encoding := conn.PgConn().ParameterStatus("client_encoding"); encoding != "UTF8" {
		return &store.UnusableError{Reason: fmt.Sprintf("the connection's client_encoding is %q; ids are compared byte by byte, so it must be UTF8", encoding)}
	}
	return nil
}

// acquireError turns a failed wait for a connection into the store's error: closed, context ended, busy, or the
// driver's cause.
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

// release returns a connection to its pool. If it came from the reserve pool, the store may then take another from
// there.
func (s *Store) release(conn *pgxpool.Conn) {
	conn.Release()
	if s.reserveSlot.conn.CompareAndSwap(conn, nil) {
		<-s.reserveSlot.taken
	}
}

// overflowPause is how long the limiter's overflow connection stays unused after it could not be opened.
const overflowPause = time.Second

// acquireLong takes a limiter slot and then a connection, for a transaction that runs a user's code or waits for a
// lock. It waits at most [Options.BusyTimeout] for both. Call release when the transaction has ended.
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

// reserveAfter is how often an urgent request that waits for a connection checks whether the pool is exhausted. If it
// is, the request uses the reserve pool.
const reserveAfter = 10 * time.Millisecond

// acquireUnlessExhausted waits for a connection, but gives up and reports exhausted once all connections of the pool
// are in use. A plain timeout would not do: it would also cut off the pool's ping of an idle connection to a distant
// server.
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

// A reserveSlot limits a store to one connection of the reserve pool at a time. So a store whose tables are locked
// can't take the whole reserve from the other stores that share it.
type reserveSlot struct {
	taken chan struct{}                // has capacity 1, and is full while the slot is in use
	conn  atomic.Pointer[pgxpool.Conn] // the reserve's connection that the store holds, or nil
}

// acquireReserve waits for the store's [reserveSlot], and then takes a connection from the reserve pool.
func (s *Store) acquireReserve(ctx context.Context) (*pgxpool.Conn, error) {
	select {
	case s.reserveSlot.taken <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	conn, err := s.shared.reserve.Acquire(ctx)
	if err != nil {
		<-s.reserveSlot.taken
		return nil, err
	}
	s.reserveSlot.conn.Store(conn)
	return conn, nil
}
