package postgres

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	reserveAfter = 10 * time.Millisecond // how long an urgent request waits for the pool
	reserveIdle  = time.Minute           // after which the reserve's connection is closed
)

// A reserve is one connection beside the pool, which renews leases while handlers use all the
// others. It connects only when that happens. The zero value is ready to use.
type reserve struct {
	mu     sync.Mutex
	pool   *pgxpool.Pool // nil until it is needed
	closed bool
}

// acquire takes a connection of the pool. If that is exhausted, an urgent request gets the reserve's.
func (r *reserve) acquire(ctx context.Context, pool *pgxpool.Pool) (*pgxpool.Conn, error) {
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
	spare, err := r.open(pool)
	if err != nil {
		return nil, err
	}
	conn, err = spare.Acquire(ctx)
	if err != nil {
		return pool.Acquire(ctx) // the server may allow no more connections
	}
	return conn, nil
}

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

// open returns the reserve's pool, which has the settings and hooks of the other one.
func (r *reserve) open(like *pgxpool.Pool) (*pgxpool.Pool, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return nil, store.ErrClosed
	}
	if r.pool != nil {
		return r.pool, nil
	}
	config := like.Config()
	config.MaxConns = 1
	config.MinConns = 0
	config.MinIdleConns = 0
	config.MaxConnIdleTime = reserveIdle
	var err error
	r.pool, err = pgxpool.NewWithConfig(context.Background(), config)
	return r.pool, err
}

// reset drops the connection, as [pgxpool.Pool.Reset] does.
func (r *reserve) reset() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.pool != nil {
		r.pool.Reset()
	}
}

// close closes the connection. It does not wait for a request that still uses it.
func (r *reserve) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	switch {
	case r.pool == nil:
	case r.pool.Stat().AcquiredConns() > 0:
		go r.pool.Close()
	default:
		r.pool.Close()
	}
}
