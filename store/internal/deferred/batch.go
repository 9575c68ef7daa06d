package deferred

import (
	"context"

	"github.com/countersign/countersign/store/driver"
)

// A Batch collects the work of several requests in one handler, so that they share their statements. The requests have
// returned by the time it is flushed, so it may only take work that can't be refused.
type Batch interface {
	// Flush reads and writes like one request. An error fails the whole transaction. Its calls of Notify are ignored,
	// so the requests must make them.
	Flush(ctx context.Context, tx driver.Tx) error
}

// A Batcher is a [driver.Tx] that can keep a [Batch] open between requests. It flushes the batch before any later read,
// savepoint or commit. So later requests can't tell that the work was delayed.
type Batcher interface {
	// CanBatch reports whether the other methods may be called.
	CanBatch() bool
	// OpenBatch returns the batch that was last added under key, or nil if that takes no more work.
	OpenBatch(key any) Batch
	// AddBatch adds a batch, which counts as a write of the request. key must be comparable.
	AddBatch(key any, b Batch)
}

// BatchSize counts the items and bytes of a [Batch], to keep its statements small.
type BatchSize struct{ items, bytes int }

// Add counts more items, with so many bytes in all.
func (s *BatchSize) Add(items, bytes int) {
	s.items += items
	s.bytes += bytes
}

// IsFull reports whether further work needs a new batch.
func (s *BatchSize) IsFull() bool { return s.items >= 1_000 || s.bytes >= 4<<20 }
