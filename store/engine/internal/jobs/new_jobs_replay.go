package jobs

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A RefusedRow is a row of new_jobs that is stored as a dead letter.
type RefusedRow interface {
	Row() schema.NewJobRow
	Lock(ctx context.Context, tx driver.Tx) (found bool, err error)
	Delete(ctx context.Context, tx driver.Tx) error
}

// RecordRefusedRow records the job of a row, and deletes its letter in the same transaction. The deletion comes last, because a
// user's transaction need not undo it if the row is refused again.
func RecordRefusedRow(ctx context.Context, q *Queues, refused RefusedRow) (found bool, err error) {
	if err := q.check(ctx, nil); err != nil {
		return false, err
	}
	for range txn.DefinitionAttempts {
		found, err := q.recordRefusedRow(ctx, refused)
		if !errors.Is(err, jobqueue.ErrTriggerChanged) {
			return found, err
		}
		row := refused.Row()
		q.cache.forgetTriggers(row.Scope().EventStore, []string{row.Kind})
	}
	return false, &store.UnavailableError{Reason: "the triggers keep changing", Err: jobqueue.ErrTriggerChanged}
}

func (q *Queues) recordRefusedRow(ctx context.Context, refused RefusedRow) (found bool, _ error) {
	request, err := q.requestOf(ctx, refused.Row())
	if errors.Is(err, errMalformedRow) {
		return false, &stillRefusedError{err}
	}
	if err != nil {
		return false, err
	}
	err = q.change(ctx, "replay a new job", func(ctx context.Context, tx driver.Tx) (err error) {
		found, err = refused.Lock(ctx, tx)
		if err != nil || !found {
			return err
		}
		if err := executeQueues(q.rows, q.keyMaker)(ctx, tx, []*queueRequest{request}); err != nil {
			return err
		}
		if request.Err != nil {
			return request.Err
		}
		if refusal := request.results[0].Err; refusal != nil {
			return &stillRefusedError{refusal}
		}
		return refused.Delete(ctx, tx)
	})
	if err != nil || !found {
		return false, err
	}
	q.changed(jobqueue.Notice(request.scope.EventStore))
	return true, nil
}

// A stillRefusedError is a plain refusal, whatever the kind of its cause. A malformed row must not look like a malformed decision.
type stillRefusedError struct{ cause error }

func (e *stillRefusedError) Error() string {
	return fmt.Sprintf("the row of new_jobs still can't become a job, and stays a dead letter: %v", e.cause)
}

func (e *stillRefusedError) Is(target error) bool { return target == countersign.ErrRefused }
