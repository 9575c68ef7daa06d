package postgres

import (
	"time"

	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// On a full disk, the server still takes a row that fits a page that it has, such as the regular report of a process. So that report
// can't tell alerts that other writes fail, and the store remembers their last such error.

// A fullDisk records the last "disk full" error, and when it happened.
type fullDisk struct {
	err error
	at  time.Time
}

// recordFullDisk remembers err if it says that the server's disk is full. Call it after each transaction, also after
// one that a user's statement has failed. err can be nil.
func (s *Store) recordFullDisk(err error) {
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
