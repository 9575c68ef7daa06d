package postgres

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/backend/pgconfig"
	"github.com/jackc/pgx/v5"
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
