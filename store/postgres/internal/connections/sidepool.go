package connections

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/backend/pgconfig"
	"github.com/countersign/countersign/store"
	"github.com/jackc/pgx/v5/pgxpool"
)

// A SidePool has connections for work that must not wait for the store's pool, all of whose
// connections can be in users' transactions. It connects as that pool does, with the same hooks, and
// only when it is used.
type SidePool struct {
	Of   *pgxpool.Pool
	Size int32

	mu     sync.Mutex
	pool   *pgxpool.Pool // nil until the first use
	closed bool
}

// sideIdleTime is how long a SidePool keeps a connection that nobody uses.
const sideIdleTime = time.Minute

// Acquire waits for a connection.
func (p *SidePool) Acquire(ctx context.Context) (*pgxpool.Conn, error) {
	pool, err := p.Open()
	if err != nil {
		return nil, err
	}
	return pool.Acquire(ctx)
}

// Open returns the pool, and creates it at the first call.
func (p *SidePool) Open() (_ *pgxpool.Pool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, store.ErrClosed
	}
	if p.pool == nil {
		config := p.Of.Config()
		config.MaxConns = p.Size
		config.MinConns = 0
		config.MinIdleConns = 0
		config.MaxConnIdleTime = sideIdleTime
		pgconfig.ConfigureFailover(config)
		p.pool, err = pgxpool.NewWithConfig(context.Background(), config)
	}
	return p.pool, err
}

// Reset closes the connections, so that the next ones can reach another server.
func (p *SidePool) Reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.pool != nil {
		p.pool.Reset()
	}
}

// Close waits until all connections are released.
func (p *SidePool) Close() {
	p.mu.Lock()
	p.closed = true
	pool := p.pool
	p.mu.Unlock()
	if pool != nil {
		pool.Close()
	}
}
