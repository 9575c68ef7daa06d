package postgres

import (
	"time"

	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// On a full disk, the server still takes a row that fits a page that it has, such as the regular report of a process. So that report
// can't tell alerts that other writes fail, and the store remembers their last such error.

// A fullDisk is an error that says so, and its time.
type fullDisk struct {
	err error
	at  time.Time
}

// noteFullDisk follows each transaction, also one that a statement of the user's has ended. err can be nil.
func (s *Store) noteFullDisk(err error) {
	if err == nil {
		return
	}
	if e := serverError(err); e != nil && e.Code == diskFull {
		s.lastFullDisk.Store(&fullDisk{err: &store.UnavailableError{Reason: passing[diskFull], Err: e}, at: time.Now()})
	}
}

var _ driver.WriteWatcher = database{}

// RecentWriteError implements [driver.WriteWatcher].
func (d database) RecentWriteError() error {
	if last := d.s.lastFullDisk.Load(); last != nil && time.Since(last.at) < registry.ReportInterval {
		return last.err
	}
	return nil
}
