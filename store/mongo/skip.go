package mongo

import (
	"context"
	"errors"
	"slices"

	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"
)

// MongoDB has no SKIP LOCKED. A write to a document that another transaction holds ends the
// transaction, and the error does not name the document. So the first attempt skips nothing.
// After a conflict, the next attempt begins by taking the locks of the last one. If that fails,
// it finds the busy rows by bisection, and later attempts leave them out.
//
// Locking first also lets the transaction get a row that changes all the time: there is no
// earlier snapshot that a commit could outdate.

// A lockSet is the rows that one read has locked.
type lockSet struct {
	rows    []lockedRow
	canSkip bool
	isEager bool // see eager.go
}

// A skipper carries what the attempts of one transaction learn about locks.
type skipper struct {
	sets []lockSet       // of the last attempt, in the order of its reads
	busy map[string]bool // the _ids of rows that reads with Skip leave out

	hasRelocked bool
}

// relock takes the locks of the last attempt, if that could have skipped any of them or was eager. It keeps
// their order: a claim that has lost its trigger must not take the winner's jobs.
func (t *transaction) relock(ctx context.Context) error {
	sets := t.skipper.sets
	if last := len(sets) - 1; last > 0 && sets[last].canSkip && !t.skipper.hasRelocked {
		// Mostly a claim has lost its trigger, and the winner is working on these jobs. A search among them would hold up all claims.
		sets = sets[:last]
	}
	t.skipper.hasRelocked = t.skipper.hasRelocked || len(sets) > 0
	if slices.ContainsFunc(sets, func(set lockSet) bool { return set.canSkip || set.isEager }) {
		for i, set := range sets {
			lock := t.lock
			if set.isEager {
				lock = t.lockEagerly
			}
			err := lock(ctx, set.rows)
			if set.canSkip && hasCode(err, codeWriteConflict) {
				t.beginAgain(ctx)
				return t.skipBusy(ctx, sets[:i+1], err)
			}
			if err != nil {
				return err
			}
		}
	}
	t.skipper.sets = nil
	return nil
}

// skipBusy prepares the next attempt after the last of the sets has met a conflict. It returns the
// conflict, or the error of the search.
func (t *transaction) skipBusy(ctx context.Context, sets []lockSet, conflict error) error {
	last := &sets[len(sets)-1]
	var before []lockedRow
	for _, set := range sets[:len(sets)-1] {
		before = append(before, set.rows...)
	}
	err := t.findBusy(ctx, before, last.rows)
	last.rows = slices.DeleteFunc(last.rows, func(row lockedRow) bool { return t.skipper.busy[row.id] })
	t.skipper.sets = sets
	if err != nil {
		return err
	}
	return conflict
}

// findBusy notes which of the suspects other transactions hold. Locking all of them has just failed.
func (t *transaction) findBusy(ctx context.Context, before, suspects []lockedRow) error {
	if len(suspects) == 1 {
		t.skipper.busy[suspects[0].id] = true
		return nil
	}
	for half := range slices.Chunk(suspects, (len(suspects)+1)/2) {
		isBusy, err := t.store.isAnyBusy(ctx, before, half)
		if err == nil && isBusy {
			err = t.findBusy(ctx, before, half)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// isAnyBusy tries to lock the suspects after the rows before them, and rolls back.
func (s *Store) isAnyBusy(ctx context.Context, before, suspects []lockedRow) (bool, error) {
	probe := &transaction{store: s}
	// It never commits, so its end need not wait for other nodes.
	if _, err := probe.begin(ctx, writingOptions().SetWriteConcern(writeconcern.W1())); err != nil {
		return false, err
	}
	defer func() { s.abort(ctx, probe.session, probe.failed) }()
	if err := probe.lock(ctx, before); err != nil {
		return false, err
	}
	err := probe.lock(ctx, suspects)
	if hasCode(err, codeWriteConflict) {
		return true, nil
	}
	return false, err
}

// lock locks those of the rows that still exist.
func (t *transaction) lock(ctx context.Context, rows []lockedRow) error {
	if len(rows) == 0 {
		return nil
	}
	b := t.newBulk()
	for _, row := range rows {
		b.touch(row)
	}
	err := t.send(ctx, b)
	if errors.Is(err, errMismatch) {
		t.failed = nil
		return nil
	}
	return err
}
