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
// The pool may be the user's, and may be small, so no call to the store waits for a connection longer than
// [Options.BusyTimeout]. A call, or request, gets its connection in one of three ways:
//
//   - A short request takes any connection of the pool: see [Store.acquire].
//   - A long transaction, which runs a user's code or waits for a lock, first takes a slot of the
//     [connections.Limiter]. That keeps one connection free for short requests: see [Store.acquireLong].
//   - An urgent request, such as a lease renewal, takes a connection of the library's small reserve pool if the main
//     pool is exhausted: see [Store.acquireOrReserve].
//
// Each way also avoids a server that is no longer the primary, or that does not answer. The rest of the failover
// handling is in failover.go.

// acquire takes a pooled connection for a short read or transaction, and waits at most [Options.BusyTimeout] for one.
// Give the connection back with [Store.release].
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

// acquirePrimary takes a connection from source. If that connection's server has become read-only, as after a failover,
// acquirePrimary resets the pools and tries once more, to reach the new primary. Reads need the primary too: a worker
// that polls a former primary never finds the new jobs.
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

// acquireAnswering takes a connection from the store's pool. If that times out because the server has stopped
// answering, it helps later calls to reach another server. It drops the idle connections. If attempts to connect hang
// too, later calls use a temporary second pool until those attempts have ended.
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
	// The pool pings an idle connection before handing it out. A timeout despite idle connections means that this ping
	// has hung. Drop all idle connections, because they lead to the same unresponsive server.
	if stat.IdleConns() > 0 {
		s.leaveServer()
	}
	if f.canDetour && stat.ConstructingConns() > 0 {
		f.isDetouring.Store(true)
	}
	return nil, err
}

// acquireOrReserve takes a connection from pool. If all are in use, an urgent call such as a lease renewal gets one
// from the library's separate reserve pool instead, so that busy handlers can't keep leases from being renewed.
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
		return pool.Acquire(ctx) // no reserve connection, perhaps at max_connections, so wait for the main pool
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

// acquireError converts the error of a failed wait for a connection into the store's error. The result says that the
// store is closed, that ctx has ended or that the wait has timed out, or else it wraps pgx's error.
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

// release returns a connection to its pool. If it came from the reserve pool for urgent calls, release also lets the
// store take another from there, since a store may hold only one at a time.
func (s *Store) release(conn *pgxpool.Conn) {
	conn.Release()
	if s.reserveSlot.conn.CompareAndSwap(conn, nil) {
		<-s.reserveSlot.taken
	}
}

// overflowPause is how long the store waits before it tries again to open the overflow connection, after a failure.
// That is one extra connection outside the pool, for a transaction that runs a user's code or waits for a lock.
const overflowPause = time.Second

// acquireLong takes a connection for a long transaction, one that runs a user's code or waits for a lock. It first
// takes a slot of the limiter, which keeps such transactions from using up the pool. It waits at most
// [Options.BusyTimeout] for both. Call release when the transaction has ended.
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
		// Opening the extra connection outside the pool has failed, perhaps because the server is at max_connections.
		// Wait for a connection of the pool instead.
		if err != nil && isOverflow && ctx.Err() == nil {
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

// reserveAfter is how often an urgent call, such as a lease renewal, checks whether the pool is exhausted while it
// waits for a connection. If the pool is exhausted, the call uses the library's separate reserve pool.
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

// A reserveSlot limits a store to one connection at a time from the reserve pool, which several stores share for urgent
// calls such as lease renewals. So a store whose tables are locked can't take the whole reserve from the others.
type reserveSlot struct {
	taken chan struct{}                // a semaphore of size 1, taken before acquiring from the reserve pool
	conn  atomic.Pointer[pgxpool.Conn] // the connection that the store holds from the reserve pool, or nil
}

// acquireReserve takes a connection from the reserve pool, which serves urgent calls such as lease renewals. It first
// waits until the store holds no other connection of that pool.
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
