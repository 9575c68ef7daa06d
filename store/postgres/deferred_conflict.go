package postgres

import (
	"bytes"
	"context"
	"fmt"
	"reflect"
	"slices"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/deferred"
)

// tx.Record returns before the server has compared its id. If that has another payload, the body must still get the error:
//
//  1. The insert fails on its key. It can share its statement with others, so all without a verdict become suspects.
//  2. Between the runs, the suspects' ids are read. The insert may only have lost a race against the same job.
//  3. The body runs again, and its requests read first.
//  4. That run commits only if a request has returned the conflict. A body that has used up its input skips the record, and would
//     otherwise commit without what its first run wrote.

// recordFailedInserts keeps what the next runs must know after a failure that a deferred insert may have caused.
func (run *bodyRun) recordFailedInserts(err error) {
	isAssumedWrongly := wasAssumedWrongly(err)
	if !isAssumedWrongly && !isInsertRace(err) {
		return
	}
	run.suspects = slices.DeleteFunc(slices.Clone(run.verdicts), func(d *deferred.Duplicate) bool { return d == nil })
	if isAssumedWrongly {
		for _, assumed := range run.assumed {
			assumed.Forget()
		}
	}
}

// checkSuspects finds the first suspect whose id is stored with another payload.
func (s *Store) checkSuspects(ctx context.Context, runs *retryState) error {
	suspects := runs.suspects
	runs.suspects = nil
	if len(suspects) == 0 {
		return nil
	}
	stored, err := readStoredIDs(ctx, database{s}, suspects)
	if err != nil {
		return err
	}
	for _, d := range suspects {
		content := stored.contentOf(d)
		if content == nil {
			continue
		}
		if sum, _ := content[0].([]byte); !bytes.Equal(sum, d.Erased) && !reflect.DeepEqual(content, d.Read.Found.Values) {
			runs.idConflict = &d.Conflict
			break
		}
	}
	return nil
}

// storedIDs are rows of [deferred.Duplicate].WithKey, sorted by their keys.
type storedIDs [][]any

// readStoredIDs looks up the ids of one or more jobs with one query.
func readStoredIDs(ctx context.Context, db driver.Reader, jobs []*deferred.Duplicate) (storedIDs, error) {
	read := driver.Read{Query: jobs[0].WithKey, LookUps: driver.Rows{Width: jobs[0].Read.LookUps.Width}}
	for _, d := range jobs {
		copy(read.LookUps.Add(), d.Read.LookUps.Values)
	}
	if err := db.Read(ctx, &read); err != nil {
		return nil, err
	}
	return slices.SortedFunc(slices.Chunk(read.Found.Values, read.Found.Width), driver.Compare), nil
}

// contentOf returns what is stored under a job's id, or nil if the id is new.
func (s storedIDs) contentOf(d *deferred.Duplicate) []any {
	key := d.Read.LookUps.Values
	i, isStored := slices.BinarySearchFunc(s, key, func(row, key []any) int { return driver.Compare(row[:len(key)], key) })
	if !isStored {
		return nil
	}
	return s[i][len(key):]
}

// NoteConflict implements [deferred.Comparer].
func (t *transaction) NoteConflict(seen *occurrence.IDConflictError) {
	if t.body != nil && t.body.idConflict != nil && *t.body.idConflict == *seen {
		t.body.hasSeenConflict = true
	}
}

// unseenConflict returns the conflict of an earlier run unless this one has got it too. It takes the place of the body's own
// error, ofBody, because a caller would store a refusal.
func (t *Tx) unseenConflict(ctx context.Context, ofBody error) error {
	run := t.body
	if run.idConflict == nil || run.hasSeenConflict || t.broken != nil || ctx.Err() != nil {
		return nil
	}
	if ofBody == nil && runner.IsForHandler(ctx) && len(t.snapshot.changes) == 0 {
		return nil // it has stored no outcome, so another delivery has handled the message between the runs
	}
	return fmt.Errorf("postgres: nothing was committed: the transaction's body ran again to get this error, and did not repeat the record: %w", run.idConflict)
}
