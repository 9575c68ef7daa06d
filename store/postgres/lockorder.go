package postgres

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// A lockSet has look-ups of locked rows, by a name that sorts in the same order in all processes.
//
// A body decides in which order it locks rows, so two bodies can deadlock. The server would notice that only after its
// deadlock_timeout, and they could meet again in their next runs. So a lock that is out of order is waited for only briefly.
// If that is in vain, the body runs again, and begins by locking all rows of the earlier runs in the order of their names.
type lockSet map[string]*driver.Read

func lockName(r *driver.Read, lookUp []any) string {
	var b strings.Builder
	b.WriteString(r.Table.Name)
	for _, v := range lookUp {
		fmt.Fprintf(&b, "\x00%v", v)
	}
	return b.String()
}

// beforeLock notes the rows that r is about to lock. It returns the statements to run before and after r.
func (run *bodyRun) beforeLock(r *driver.Read) (before, after []*pgsql.Statement) {
	if run == nil {
		return nil, nil
	}
	for i := range r.LookUps.Len() {
		name := lockName(r, r.LookUps.Row(i))
		run.knownLocks[name] = &driver.Read{Query: r.Query, LookUps: driver.Rows{Width: r.LookUps.Width, Values: slices.Clone(r.LookUps.Row(i))}}
		if !run.heldLocks[name] && name < run.greatestLock {
			run.isOutOfOrder = true
		}
	}
	if run.isOutOfOrder {
		before, after = []*pgsql.Statement{lockTimeout(shortLockWait)}, []*pgsql.Statement{lockTimeout(run.store.options.BusyTimeout)}
	}
	return before, after
}

// afterLock notes that the rows of r are locked.
func (run *bodyRun) afterLock(r *driver.Read) {
	if run == nil {
		return
	}
	run.isOutOfOrder = false
	for i := range r.LookUps.Len() {
		name := lockName(r, r.LookUps.Row(i))
		run.heldLocks[name] = true
		run.greatestLock = max(run.greatestLock, name)
	}
}

var errOutOfOrder = errors.New("postgres: a row is locked, and may not be waited for after the others")
