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
	if !s.ownsDB || s.closed.Load() {
		return false
	}
	limit := s.db.Stats().MaxOpenConnections
	return limit == 0 || s.isLimitedToWriter(limit)
}

// isLimitedToWriter reports whether the writer's connection alone fills a pool with this limit. The pool would close a
// reader and open no other, so the store can read only as long as it keeps the one that Open has left.
func (s *Store) isLimitedToWriter(limit int) bool { return limit == 1 && s.ownsDB && !s.readOnly }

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
