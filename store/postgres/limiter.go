package postgres

import (
	"context"
	"database/sql"
	"runtime"
	"sync"
	"time"
	"weak"

	"github.com/countersign/countersign/internal/runner"
	"github.com/jackc/pgx/v5/pgxpool"
)

// A transaction that runs a user's code can wait for a second connection of its pool, for example to read a price. If such
// transactions held all connections, each would wait for another one until their contexts end. The same happens if the last
// connection waits for a lock that one of them holds.
//
// So these long transactions need a place, and a pool has one place fewer than connections. The last connection is left to
// short requests, which always end. So that this costs no concurrency, one more long transaction runs on a connection beside the
// pool. A *sql.DB has no such connection, because we can't connect as it does.

// places limits the long transactions on one pool. Those that wait get their places in order.
type places struct {
	inPool chan struct{} // has an element for each one on a connection of the pool
	beside chan struct{} // has an element while one runs beside the pool
}

// inLongTransaction marks the context of a body that has a place. A transaction of another store that it begins needs none:
// it would wait for the transactions that wait for it.
type inLongTransaction struct{ of *places }

func (p *places) mark(ctx context.Context) context.Context {
	if p == nil {
		return ctx
	}
	return context.WithValue(ctx, inLongTransaction{p}, true)
}

// A place is where a long transaction runs. The nil place is that of one which needs none.
type place chan struct{}

func (p place) leave() {
	if p != nil {
		<-p
	}
}

// enter waits for a place, and prefers one in the pool. Its only error is that of the context.
func (p *places) enter(ctx context.Context, mayRunBeside bool) (place, error) {
	if p == nil || ctx.Value(inLongTransaction{p}) != nil {
		return nil, nil
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	select {
	case p.inPool <- struct{}{}:
		return p.inPool, nil
	default:
	}
	var beside chan struct{}
	if mayRunBeside {
		beside = p.beside
	}
	select {
	case p.inPool <- struct{}{}:
		return p.inPool, nil
	case beside <- struct{}{}:
		return beside, nil
	case <-ctx.Done():
		runner.NoteStarved(ctx)
		return nil, ctx.Err()
	}
}

// besidePause is how long nobody runs beside the pool after that connection could not be opened.
const besidePause = time.Second

// acquireLong is [Store.acquire] for a long transaction. Call release at its end.
func (s *Store) acquireLong(ctx context.Context) (_ *pgxpool.Conn, release func(), _ error) {
	wait, cancel := context.WithTimeout(ctx, s.options.BusyTimeout)
	defer cancel()
	started := time.Now()
	all := s.shared.places
	for mayRunBeside := true; ; mayRunBeside = false {
		taken, err := all.enter(wait, mayRunBeside)
		if err != nil {
			return nil, nil, s.acquireError(ctx, err, started)
		}
		isBeside := taken != nil && taken == all.beside
		source := s.acquireAnswering
		if isBeside {
			source = s.shared.overflow.acquire
		}
		conn, err := s.acquirePrimary(wait, source)
		if err != nil && isBeside { // the server may allow no more connections
			time.AfterFunc(besidePause, taken.leave)
			continue
		}
		if err != nil {
			taken.leave()
			return nil, nil, s.acquireError(ctx, err, started)
		}
		if err := s.prepareConn(ctx, conn); err != nil {
			taken.leave()
			return nil, nil, err
		}
		return conn, func() {
			s.release(conn)
			taken.leave()
		}, nil
	}
}

// allPlaces has the places of each pool and handle, for all stores that use it. It keeps none of them alive.
var allPlaces = struct {
	mu sync.Mutex
	of map[any]*places // by a weak pointer
}{of: map[any]*places{}}

// placesOf returns the places of a pool with so many connections. If that number has changed, they are new ones. It returns nil
// if the pool has no limit, or no connection to spare.
func placesOf[Pool pgxpool.Pool | sql.DB](pool *Pool, connections int) *places {
	if connections < 2 {
		return nil
	}
	key := weak.Make(pool)
	allPlaces.mu.Lock()
	defer allPlaces.mu.Unlock()
	p := allPlaces.of[key]
	if p == nil {
		runtime.AddCleanup(pool, forgetPlaces, any(key))
	}
	if p == nil || cap(p.inPool) != connections-1 {
		p = &places{inPool: make(chan struct{}, connections-1), beside: make(chan struct{}, 1)}
		allPlaces.of[key] = p
	}
	return p
}

func forgetPlaces(key any) {
	allPlaces.mu.Lock()
	defer allPlaces.mu.Unlock()
	delete(allPlaces.of, key)
}
