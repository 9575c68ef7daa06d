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
//  1. The insert fails on its key. It is the first one that has got no verdict, so that one becomes the suspect.
//  2. Between the runs, the suspect's id is read. The insert may only have lost a race against the same job.
//  3. The body runs again, and its requests read first.
//  4. That run commits only if a request has returned the conflict. A body that has used up its input skips the record, and would
//     otherwise commit without what its first run wrote.

// recordFailedInserts keeps what the next runs must know after a failure that a deferred insert may have caused.
func (run *bodyRun) recordFailedInserts(err error) {
	isAssumedWrongly := wasAssumedWrongly(err)
	if !isAssumedWrongly && !isInsertRace(err) {
		return
	}
	if i := slices.IndexFunc(run.verdicts, func(d *deferred.Duplicate) bool { return d != nil }); i >= 0 {
		run.suspect = run.verdicts[i]
	}
	if isAssumedWrongly {
		for _, assumed := range run.assumed {
			assumed.Forget()
		}
	}
}

// checkSuspect finds out whether the suspect's id is stored with another payload.
func (s *Store) checkSuspect(ctx context.Context, runs *retryState) error {
	d := runs.suspect
	if d == nil {
		return nil
	}
	runs.suspect = nil
	stored := driver.Read{Query: d.Read.Query, LookUps: d.Read.LookUps}
	if err := (database{s}).Read(ctx, &stored); err != nil || stored.Found.Len() == 0 {
		return err
	}
	sum, _ := stored.Found.Values[0].([]byte)
	if !bytes.Equal(sum, d.Erased) && !reflect.DeepEqual(stored.Found.Values, d.Read.Found.Values) {
		runs.idConflict = &d.Conflict
	}
	return nil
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
