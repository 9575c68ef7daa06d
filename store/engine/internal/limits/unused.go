package limits

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// KeptFor is how long the row of a key stays after its last use, so that a key with steady work is not deleted again and again.
const KeptFor = time.Minute

// DeleteUnused looks at n rows of keys behind after, and deletes those that say no more than a missing row. next is where to go on, or
// zero at the end. It leaves the keys of a limit that stays locked for more than a moment.
func DeleteUnused(ctx context.Context, db driver.Driver, eventStore string, after Key, n int) (next Key, deleted int, err error) {
	page := table.Find(KeysAfter, after.row(eventStore))
	page.Limit = n
	if err := db.Read(ctx, &page.Read); err != nil || page.Found.Len() == 0 {
		return Key{}, 0, err
	}
	if page.Found.Len() == n {
		next = keyOfRow(page.Row(n - 1))
	}
	now, err := db.Now(ctx)
	if err != nil {
		return after, 0, err
	}
	var idle []*Use
	for row := range page.Each {
		u := newUse(schema.LimitRow{}, row, true)
		hasValues := row.Configured != "" || row.Override != ""
		if !hasValues && now.Sub(row.UsedAt).Abs() >= KeptFor && !row.RateAt.After(now) && u.PausedUntil(now).IsZero() {
			idle = append(idle, u)
		}
	}
	if err := checkPlaces(ctx, db, idle, now); err != nil {
		return after, 0, err
	}
	idle = slices.DeleteFunc(idle, func(u *Use) bool { return len(u.listed()) > 0 })
	if len(idle) == 0 {
		return next, 0, nil
	}
	deleted, err = deleteUnchanged(ctx, db, eventStore, idle)
	if isBusy(err) {
		return next, 0, nil
	}
	if err != nil {
		return after, 0, err
	}
	return next, deleted, nil
}

func isBusy(err error) bool {
	_, is := errors.AsType[*store.BusyError](err)
	return is
}

func deleteUnchanged(ctx context.Context, db driver.Driver, eventStore string, idle []*Use) (deleted int, err error) {
	seen := map[Key]schema.LimitKeyRow{}
	var names []string
	var keys []Key
	for _, u := range idle {
		seen[keyOfRow(u.Row)] = u.Row
		names = append(names, u.Row.Limit)
		keys = append(keys, keyOfRow(u.Row))
	}
	err = jobqueue.Change(ctx, db, "claim", func(ctx context.Context, tx driver.Tx) error {
		b := NewBook(eventStore)
		b.isBrief = true
		if err := b.readLimits(ctx, tx, LockLimit, names, slices.Clone(keys)); err != nil {
			return err
		}
		unused := table.Delete(schema.LimitKeyTable)
		for _, k := range keys {
			if u := b.Use(k); u != nil && u.exists && u.Row.UsedAt.Equal(seen[k].UsedAt) && u.Row.Configured == "" && u.Row.Override == "" {
				unused.Add(u.Row)
			}
		}
		deleted = unused.Rows.Len()
		return tx.Write(ctx, unused.Write)
	})
	return deleted, err
}
