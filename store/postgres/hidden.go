package postgres

import (
	"context"
	"errors"

	"github.com/countersign/countersign/internal/runner"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// revealFailure returns the error that a run ends with if its body has returned err. After a statement of the library has failed, all
// later ones of the body fail too, with an error that says nothing of the cause. The body may never have seen that cause, since
// writes are held back until its next statement.
func (t *Tx) revealFailure(ctx context.Context, err error) error {
	if t.broken == nil {
		return err
	}
	if errors.Is(t.broken, runner.ErrBusy) {
		runner.NoteStarved(ctx) // also if the body has replaced the error
	}
	if isAfterFailure(err) {
		return t.broken
	}
	return err
}

// isAfterFailure reports whether err only says that a statement came after a failure. On database/sql, the refusal of
// a [statementHook] becomes a bad connection.
func isAfterFailure(err error) bool {
	e := serverError(err)
	return errors.Is(err, pgx.ErrTxClosed) || isBadConn(err) || pgconn.SafeToRetry(err) || e != nil && e.Code == failedTransaction
}
