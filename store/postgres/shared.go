package postgres

import (
	"runtime"
	"sync"
	"sync/atomic"
	"weak"

	"github.com/countersign/countersign/store/postgres/internal/connections"
	"github.com/jackc/pgx/v5/pgxpool"
)

// A sharedPool is what all stores on one pool have in common. So the connections beside the pool don't
// grow with the number of stores, and the limits that protect the pool count all of them.
type sharedPool struct {
	pool   *pgxpool.Pool
	stores int // those that are open; sharedPools.mu guards it

	reading    connections.SidePool // for short reads on behalf of a transaction that holds a connection, and one loan
	confirming connections.SidePool // to wait for the standby after a caller's commit
	reserve    connections.SidePool // for the renewals of leases
	detour     connections.SidePool // replaces a user's pool while that waits for a silent host
	overflow   connections.SidePool // for one long transaction: see [connections.Limiter]

	limiter    *connections.Limiter
	listener   connections.Listener
	failover   failover
	waiters    chan struct{} // transactions that wait for a lock
	migrations chan struct{} // see takeMigrationTurn

	isPoolerChecked atomic.Bool // see checkPooler
	isLending       atomic.Bool // see connectBesidePool
}

// sharedPools finds the sharedPool of a pool. It keeps none alive whose stores were dropped without Close.
var sharedPools = struct {
	mu     sync.Mutex
	byPool map[weak.Pointer[pgxpool.Pool]]weak.Pointer[sharedPool]
}{byPool: map[weak.Pointer[pgxpool.Pool]]weak.Pointer[sharedPool]{}}

// joinPool returns the sharedPool for a new store, which must call leave once.
func joinPool(pool *pgxpool.Pool) *sharedPool {
	sharedPools.mu.Lock()
	defer sharedPools.mu.Unlock()
	key := weak.Make(pool)
	p := sharedPools.byPool[key].Value()
	if p == nil || p.stores == 0 {
		p = newSharedPool(pool)
		sharedPools.byPool[key] = weak.Make(p)
		runtime.AddCleanup(p, forgetPool, key)
	}
	p.stores++
	return p
}

// findSharedPool returns nil if no store is open on the pool.
func findSharedPool(pool *pgxpool.Pool) *sharedPool {
	sharedPools.mu.Lock()
	defer sharedPools.mu.Unlock()
	if p := sharedPools.byPool[weak.Make(pool)].Value(); p != nil && p.stores > 0 {
		return p
	}
	return nil
}

// forgetPool removes the entry of a pool, unless a newer sharedPool has taken it.
func forgetPool(key weak.Pointer[pgxpool.Pool]) {
	sharedPools.mu.Lock()
	defer sharedPools.mu.Unlock()
	if sharedPools.byPool[key].Value() == nil {
		delete(sharedPools.byPool, key)
	}
}

func newSharedPool(pool *pgxpool.Pool) *sharedPool {
	config := pool.Config()
	half := max(1, config.MaxConns/2)
	quarter := max(2, config.MaxConns/4)
	return &sharedPool{
		pool:       pool,
		reading:    connections.SidePool{Of: pool, Size: quarter},
		confirming: connections.SidePool{Of: pool, Size: 2},
		reserve:    connections.SidePool{Of: pool, Size: quarter},
		detour:     connections.SidePool{Of: pool, Size: config.MaxConns},
		overflow:   connections.SidePool{Of: pool, Size: 1},
		limiter:    connections.LimiterOf(pool, int(config.MaxConns)),
		listener:   connections.Listener{Pool: pool},
		failover:   failover{canDetour: config.ConnConfig.ConnectTimeout == 0},
		waiters:    make(chan struct{}, half),
		migrations: make(chan struct{}, min(half, maxMigrations)),
	}
}

// leave reports whether no other store uses the side pools.
func (p *sharedPool) leave() (isLast bool) {
	sharedPools.mu.Lock()
	defer sharedPools.mu.Unlock()
	p.stores--
	return p.stores == 0
}

func (p *sharedPool) sidePools() []*connections.SidePool {
	return []*connections.SidePool{&p.reading, &p.confirming, &p.reserve, &p.detour, &p.overflow}
}

// closePools begins to close the pools that only this store uses. Each waits for its connections, also for one that a
// user never gives back, so none waits for another.
func (s *Store) closePools() (closed <-chan struct{}) {
	var closing sync.WaitGroup
	if s.shared.leave() {
		for _, side := range s.shared.sidePools() {
			closing.Go(side.Close)
		}
	}
	if s.ownsPool {
		closing.Go(s.pool.Close)
	}
	done := make(chan struct{})
	go func() {
		closing.Wait()
		close(done)
	}()
	return done
}
