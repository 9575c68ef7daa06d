package main

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/sqlite"
)

// deleteAccountJob has the customer as its payload. An erasure cancels all other jobs of its data subject, and spares only the one
// that calls it. So this one job does everything that must happen, and erases last.
var deleteAccountJob = occurrence.Define[string]("delete-account", occurrence.JobOptions{})

// An unsubscribeFunc ends a customer's subscription at the payment provider. It can be called again for the same customer.
type unsubscribeFunc func(ctx context.Context, customer string) error

// deleteAccount serves DELETE /account. The row in closing refuses new orders, and lets a second click enqueue no second job.
func deleteAccount(w http.ResponseWriter, r *http.Request, tx *sqlite.Tx) error {
	result, err := tx.SQL.ExecContext(r.Context(), "INSERT OR IGNORE INTO closing VALUES (?)", customer(r))
	if err != nil {
		return err
	}
	w.WriteHeader(http.StatusAccepted)
	if inserted, err := result.RowsAffected(); err != nil || inserted == 0 {
		return err
	}
	_, err = deleteAccountJob.Record(r.Context(), tx, customer(r), nil)
	return err
}

// handleDeleteAccount handles the job "delete-account". Each of its steps is safe to repeat.
func (s *shop) handleDeleteAccount(ctx context.Context, customer string, job occurrence.Claimed) error {
	if err := s.unsubscribe(ctx, customer); err != nil { // here, because the erasure would cancel a job of its own
		return err
	}
	preview, err := ops.EraseDataSubject(ctx, s.db, ops.Decision{DryRun: true}, customer, nil)
	if err != nil {
		return err
	}
	mayWait := job.LeaseUntil.Sub(job.RecordedAt) < 24*time.Hour // after that, the erasure cancels the rest, such as a reminder
	if mayWait && preview.Erased.UnfinishedJobs+preview.Erased.UnsentMessages > 0 {
		return occurrence.Snooze(time.Minute) // let charges end, and their messages be published
	}
	erasure, err := ops.EraseDataSubject(ctx, s.db, ops.Decision{Operator: "shop", Reason: "the account was deleted"}, customer, nil)
	if err != nil {
		return err
	}
	if !erasure.IsComplete {
		return occurrence.NotYet(time.Minute, errors.New("a handler still works for the customer"))
	}
	return s.db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		for _, statement := range []string{"DELETE FROM orders WHERE customer = ?", "DELETE FROM closing WHERE customer = ?"} {
			if _, err := tx.SQL.ExecContext(ctx, statement, customer); err != nil {
				return err
			}
		}
		return job.Complete(ctx, tx)
	})
}
