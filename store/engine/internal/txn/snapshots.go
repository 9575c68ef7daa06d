package txn

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/countersign/countersign/store"
)

// A SnapshotReporter is a driver whose scans must step over the rows that were deleted since its oldest snapshot, such as that
// of a backup. It obeys [github.com/countersign/countersign/store/driver.Read].Until and Below.
type SnapshotReporter interface {
	// OldestSnapshot returns a number that stays the same as long as that snapshot is open, or 0 if there is none.
	OldestSnapshot(ctx context.Context) (int64, error)
}

const (
	snapshotCheckPause = 100 * time.Millisecond // a check costs a round trip, so a busy poller does not make one each time
	snapshotErrorPause = time.Minute            // the role may not be allowed to ask
	snapshotCheckRows  = 32                     // fewer deleted rows slow no scan down
)

// A SnapshotWatch tells the poller of a queue whether an old snapshot is open. It asks the database only while rows pass through
// the queue, or while there is such a snapshot. The zero value never finds one. It is safe for concurrent use.
//
// Relays use it, because their shortcut needs a driver that obeys Until, and can delay a message even while they are
// idle. The claims of workers time their reads instead.
type SnapshotWatch struct {
	Reporter SnapshotReporter // or nil

	mu        sync.Mutex
	rows      int       // that the poller has found since the last check
	nextCheck time.Time // at the earliest
	oldest    int64     // at the last check
	isOpen    bool      // the last two checks have found the same snapshot
}

// Count notes that the poller has found rows, which will soon be deleted.
func (w *SnapshotWatch) Count(rows int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.rows += rows
}

// IsOpen reports whether an old snapshot is open. A check that fails counts as "no": the poller's own read reports the error.
func (w *SnapshotWatch) IsOpen(ctx context.Context) bool {
	isOpen, mustCheck := w.beginCheck()
	if !mustCheck {
		return isOpen
	}
	oldest, err := w.Reporter.OldestSnapshot(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, isRefused := errors.AsType[*store.UnusableError](err); isRefused {
		w.nextCheck = time.Now().Add(snapshotErrorPause)
	}
	w.isOpen = oldest != 0 && oldest == w.oldest
	w.oldest = oldest
	return w.isOpen
}

// beginCheck lets one caller at a time ask the database.
func (w *SnapshotWatch) beginCheck() (isOpen, mustCheck bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	matters := w.isOpen || w.rows >= snapshotCheckRows
	if w.Reporter == nil || !matters || time.Now().Before(w.nextCheck) {
		return w.isOpen, false
	}
	w.rows = 0
	w.nextCheck = time.Now().Add(snapshotCheckPause)
	return w.isOpen, true
}
