package connections

import (
	"context"
	"database/sql"
	"runtime"
	"sync"
	"weak"

	"github.com/countersign/countersign/internal/runner"
	"github.com/jackc/pgx/v5/pgxpool"
)

// A Limiter keeps long transactions from taking all connections of a pool. A transaction is long if it runs a user's code
// or waits for a lock.
//
// A user's code can wait for a second connection of its pool, for example to read a price. If such transactions held all
// connections, each would wait for another one until their contexts end. The same happens if the last connection waits for a
// lock that one of them holds.
//
// So each long transaction needs a slot, and a pool has one slot fewer than connections. The last connection is left to short
// requests, which always end. So that this costs no concurrency, one more long transaction runs on the overflow connection
// beside the pool. A *sql.DB has no such connection, because we can't connect as it does.
//
// Those that wait get their slots in order. The nil limiter limits nothing.
type Limiter struct {
	inPool   chan struct{} // has an element for each long transaction that holds or waits for a connection of the pool
	overflow chan struct{} // has an element while the overflow connection is in use, and for a moment after it has failed
}

// holdsSlot marks the context of a body that has a slot. A transaction of another store that it begins needs none:
// it would wait for the transactions that wait for it.
type holdsSlot struct{ of *Limiter }

// Mark returns the context for a body that has a slot.
func (l *Limiter) Mark(ctx context.Context) context.Context {
	if l == nil {
		return ctx
	}
	return context.WithValue(ctx, holdsSlot{l}, true)
}

// A Slot is the channel of a limiter in which a long transaction has an element. It is nil if the transaction needs none.
type Slot chan struct{}

// Release frees the slot. Call it once.
func (s Slot) Release() {
	if s != nil {
		<-s
	}
}

// Acquire waits for a slot, and prefers one in the pool. Its only error is that of the context.
func (l *Limiter) Acquire(ctx context.Context, mayOverflow bool) (Slot, error) {
	if l == nil || ctx.Value(holdsSlot{l}) != nil {
		return nil, nil
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	select {
	case l.inPool <- struct{}{}:
		return l.inPool, nil
	default:
	}
	var overflow chan struct{}
	if mayOverflow {
		overflow = l.overflow
	}
	select {
	case l.inPool <- struct{}{}:
		return l.inPool, nil
	case overflow <- struct{}{}:
		return overflow, nil
	case <-ctx.Done():
		runner.NoteStarved(ctx)
		return nil, ctx.Err()
	}
}

// IsOverflow reports whether a slot is that of the overflow connection.
func (l *Limiter) IsOverflow(s Slot) bool { return s != nil && s == l.overflow }

// limiters has the limiter of each pool and each *sql.DB. It keeps none of them alive.
//
// It is global because the limit holds only if it counts all transactions on these connections, and neither type can carry a
// value of ours. A store's pool can't own it either: stores on different pools can use one *sql.DB, and a *sql.DB can take its
// connections from a pool that has no store.
var limiters = struct {
	mu sync.Mutex
	of map[any]*Limiter // by a weak.Pointer to a pgxpool.Pool or a sql.DB
}{of: map[any]*Limiter{}}

// LimiterOf returns the limiter of a pool with so many connections. If that number has changed, it is a new one. It returns nil
// if the pool has no limit, or no connection to spare.
func LimiterOf[Pool pgxpool.Pool | sql.DB](pool *Pool, connections int) *Limiter {
	if connections < 2 {
		return nil
	}
	key := weak.Make(pool)
	limiters.mu.Lock()
	defer limiters.mu.Unlock()
	l := limiters.of[key]
	if l == nil {
		runtime.AddCleanup(pool, forgetLimiter, any(key))
	}
	if l == nil || cap(l.inPool) != connections-1 {
		l = &Limiter{inPool: make(chan struct{}, connections-1), overflow: make(chan struct{}, 1)}
		limiters.of[key] = l
	}
	return l
}

func forgetLimiter(key any) {
	limiters.mu.Lock()
	defer limiters.mu.Unlock()
	delete(limiters.of, key)
}
