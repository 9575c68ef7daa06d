package sqlitedb

import (
	"time"

	"github.com/countersign/countersign/internal/timer"
)

// Opening a connection parses the whole schema, which costs far more than a read. But an open one takes 3 to 4.5 MB. So
// a store with a pool of its own has idle connections in two places:
//
//   - The store keeps readers, with their prepared statements. The pool counts those as in use. So if the user has
//     limited the pool, the store keeps none, or they could leave no connection for the user's own queries.
//   - The pool keeps the connections that the store gives back, and closes each after poolIdleTime without use.
//
// After a rush of reads, the store gives back all but steadyReaders. If the rush goes on, the next reads find those
// connections in the pool, and only prepare their statements again.
const (
	maxIdleReaders = 32 // in each of the two places
	steadyReaders  = 4
	surplusTime    = 20 * time.Second // for which the store keeps more than steadyReaders
	poolIdleTime   = time.Minute
)

// release keeps a reader for the next read, or gives its connection back to the pool.
func (s *Store) release(r *reader) {
	if !s.keepsReaders() {
		r.drop()
		s.trimReaders(0) // the user can set a limit at any time
		return
	}
	select {
	case s.readers <- r:
	default:
		r.drop()
	}
	if s.closed.Load() {
		s.trimReaders(0) // Close may have been there before
	}
	if len(s.readers) > steadyReaders && s.isTrimPlanned.CompareAndSwap(false, true) {
		timer.AfterFunc(surplusTime, func() {
			s.isTrimPlanned.Store(false)
			s.trimReaders(steadyReaders)
		})
	}
}

func (s *Store) keepsReaders() bool {
	return s.ownsDB && !s.closed.Load() && s.db.Stats().MaxOpenConnections == 0
}

// makeRoomForReader raises a limit of one connection, which is common advice for SQLite, to two. The writer's
// connection alone would fill such a pool, so that no read could ever begin.
func (s *Store) makeRoomForReader() {
	if s.ownsDB && !s.readOnly && s.db.Stats().MaxOpenConnections == 1 {
		s.db.SetMaxOpenConns(2)
	}
}

// trimReaders gives idle readers back to the pool, until the store has at most keep of them.
func (s *Store) trimReaders(keep int) {
	for len(s.readers) > keep {
		select {
		case r := <-s.readers:
			r.drop()
		default:
			return
		}
	}
}
