package sqlitedb

import (
	"context"
	"database/sql/driver"
	"fmt"
	"strconv"

	"github.com/countersign/countersign/internal/inspect"
)

var _ inspect.OldSnapshotFinder = database{}

// mostWaitingPages is how many pages of the log can wait for a checkpoint without an old reader. Writers make one long before.
const mostWaitingPages = 2 * autoCheckpoint

// FindOldSnapshot implements [inspect.OldSnapshotFinder]. A checkpoint can't copy the pages that were written since the oldest reader
// began. The length of the file would not show that, because it stays after one large transaction.
func (d database) FindOldSnapshot(ctx context.Context) (*inspect.OldSnapshot, error) {
	if err := d.s.ready(ctx); err != nil {
		return nil, err
	}
	r, err := d.s.reader(ctx)
	if err != nil {
		return nil, d.s.closedOr(err)
	}
	defer d.s.release(r)
	var pages, bytesOfPage int64
	// The pragma fails in a transaction, so this is no [Store.read]. If it fails all the same, as on a connection that may only read,
	// nothing is known.
	_ = r.raw(func() error {
		pages, bytesOfPage, _ = countWaitingPages(ctx, r.s)
		return nil
	})
	if pages <= mostWaitingPages {
		return nil, nil
	}
	return &inspect.OldSnapshot{Holder: inspect.ReaderHolder, LogBytes: pages * bytesOfPage}, nil
}

func countWaitingPages(ctx context.Context, s session) (pages, bytesOfPage int64, err error) {
	var major, minor int
	err = s.query(ctx, "SELECT sqlite_version()", nil, func(v []driver.Value) error {
		_, err := fmt.Sscanf(fmt.Sprint(v[0]), "%d.%d", &major, &minor)
		return err
	})
	if err != nil || major == 3 && minor < 51 { // an older one does not know NOOP, and would make a checkpoint
		return 0, 0, err
	}
	size, err := pragma(ctx, s, "page_size")
	if err != nil {
		return 0, 0, err
	}
	bytesOfPage, err = strconv.ParseInt(size, 10, 64)
	if err != nil {
		return 0, 0, err
	}
	err = s.query(ctx, "PRAGMA main.wal_checkpoint(NOOP)", nil, func(v []driver.Value) error {
		logged, _ := v[1].(int64)
		copied, _ := v[2].(int64)
		pages = logged - copied
		return nil
	})
	return pages, bytesOfPage, err
}
