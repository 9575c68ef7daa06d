package postgres

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/backend/pgconfig"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	resetPause  = time.Second     // between two resets of the pools: there may be no better server
	watchPeriod = 5 * time.Second // see watchServer
)

// failover is what the stores of a pool need to leave a server that is no longer the primary.
type failover struct {
	canDetour   bool         // the pool waits for minutes for a silent host before it tries the next
	lastServer  atomic.Int64 // the [serverID] that has answered last
	isDetouring atomic.Bool

	mu        sync.Mutex
	lastReset time.Time
}

// wasDemoted reports whether a write has failed because the whole session is read-only, and not just
// its transaction.
func wasDemoted(conn *pgx.Conn, err error) bool {
	e := serverError(err)
	if e == nil || e.Code != readOnlyTransaction {
		return false
	}
	return pgconfig.IsReadOnly(conn.PgConn()) || conn.PgConn().ParameterStatus("default_transaction_read_only") == ""
}

// leaveServer replaces all connections. Those in use are replaced when they are released. It reports
// false if that was done a moment ago.
func (s *Store) leaveServer() bool {
	f := &s.shared.failover
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.lastReset) < resetPause {
		return false
	}
	f.lastReset = time.Now()
	s.pool.Reset()
	for _, p := range s.shared.sidePools() {
		p.Reset()
	}
	s.shared.listener.Reconnect()
	return true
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

func (s *Store) isReplaced(ctx context.Context, server serverID) bool {
	if server == 0 || !s.needsPrimary.Load() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, pgconfig.ConnectTimeout)
	defer cancel()
	conn, err := s.shared.reading.Acquire(ctx)
	if err != nil {
		return false
	}
	defer conn.Release()
	var current int64
	var isWritable bool
	err = conn.QueryRow(ctx, "SELECT "+selectServerID+", pg_catalog.current_setting('transaction_read_only') = 'off'").Scan(&current, &isWritable)
	if err != nil || !isWritable {
		s.shared.reading.Reset()
		return false
	}
	s.shared.failover.lastServer.Store(current)
	return serverID(current) != server
}
