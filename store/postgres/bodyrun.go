package postgres

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"
)

// bodyRuns is what each run of a body learns from the earlier ones.
type bodyRuns struct {
	known  locks
	guard  guard
	losses int // of conflicts above READ COMMITTED

	isRepeated bool // this is not the first run
}

// A bodyRun is what a Tx knows of the run of the body that it is for. Any failure but a
// refusal breaks such a Tx, since the body can run again.
type bodyRun struct {
	*bodyRuns
	store      *Store
	fuse       fuse
	server     atomic.Int64    // the [serverID], for the goroutine that watches it
	held       map[string]bool // what this run has locked
	last       string          // the greatest of them
	hurried    bool            // a lock that is out of order is not waited for
	opening    *statement      // see newOpening
	lacksGuard bool            // see needGuard
	isRefused  bool            // another transaction has a name that this one tried to reserve
	failed     error           // why the transaction can't go on
}

// explain returns why a run of statements has failed, also if only a reservation has.
func (run *bodyRun) explain(err error) error {
	if run == nil {
		return err
	}
	if run.hurried && waited(err) {
		return errOutOfOrder
	}
	if err == nil && run.isRefused {
		return errMessageLocked
	}
	return err
}

// askBodyState returns the statement that fills in the state of a body's transaction.
func (t *Tx) askBodyState() *statement {
	return &statement{text: selectState, types: stateTypes, onRow: t.noteBodyState}
}

func (t *Tx) noteBodyState(row []any) {
	t.snapshot.sessionState = t.store.noteState(row)
	t.body.server.Store(int64(t.snapshot.server))
}

// setUp returns what follows a body's BEGIN. It locks what earlier runs have locked.
func (t *Tx) setUp() []*statement {
	run := t.body
	guard := &statement{text: run.guard.set}
	if run.guard == settingGuard { // all else would take a snapshot
		return []*statement{lockTimeout(run.store.options.BusyTimeout), guard}
	}
	first := []*statement{t.newOpening()}
	if !run.lacksGuard {
		first = append(first, guard)
	}
	for _, name := range slices.Sorted(maps.Keys(run.known)) {
		r := run.known[name]
		first = append(first, run.store.texts.find(r))
		run.hold(r)
	}
	return first
}

// breaks marks the transaction of a body as one that can't go on.
func (t *Tx) breaks(ctx context.Context, err error, started time.Time) error {
	t.body.failed, t.broken = err, txError(ctx, err, started)
	return t.broken
}
