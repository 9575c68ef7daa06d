package mongo

import (
	"context"
	"errors"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// wholeTransaction stands in for a savepoint, which MongoDB does not have.
type wholeTransaction struct {
	t      *Tx
	losses int // commands that the session had lost before the handler began, perhaps in an earlier transaction
}

var _ once.Database[once.Tx] = wholeTransaction{}

var errHandlerUndone = &store.UnavailableError{Reason: "not committed: once.In has aborted the transaction, to undo a handler that failed or refused", Err: runner.ErrAborted}

// Savepoint implements [driver.Savepointer].
func (j joined) Savepoint(ctx context.Context) (context.Context, driver.Savepoint, error) {
	if err := j.Writable(ctx); err != nil {
		return nil, nil, err
	}
	if session := j.t.open.session; mongo.SessionFromContext(ctx) != session {
		ctx = mongo.NewSessionContext(ctx, session) // or the handler would write outside of the transaction
	}
	return ctx, wholeTransaction{t: j.t, losses: j.t.s.monitor.countLosses(j.t.open.session)}, nil
}

// Release implements [driver.Savepoint].
func (w wholeTransaction) Release(ctx context.Context) error {
	t := w.t
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.s.monitor.countLosses(t.open.session) == w.losses {
		return nil
	}
	if t.broken == nil {
		t.breakWith(ctx, errLostCommand)
	}
	return t.broken
}

// Rollback implements [driver.Savepoint].
func (w wholeTransaction) Rollback(ctx context.Context, cause error) error {
	t := w.t
	t.mu.Lock()
	defer t.mu.Unlock()
	t.committed = nil
	if !t.open.isOpen() {
		return store.ErrTxDone
	}
	before, hadSent := t.s.monitor.lastTransaction(t.open.session)
	t.checkAssumptions(ctx)
	abortOnServer(ctx, t.open.session)
	if t.broken != nil {
		return t.broken
	}
	if last, _ := t.s.monitor.lastTransaction(t.open.session); last.number != before.number && hadSent {
		return store.ErrTxDone // the handler had begun another transaction
	}
	if conflict, ok := errors.AsType[mongo.LabeledError](cause); ok && conflict.HasErrorLabel(labelTransient) {
		t.cause = conflict
		t.broken = wrap(ctx, conflict, 0)
		return t.broken
	}
	if poolCleared(cause) {
		t.cause = errLostCommand
		t.broken = wrap(ctx, errLostCommand, 0)
		return t.broken
	}
	t.cause = errHandlerUndone
	t.broken = errHandlerUndone
	return nil
}

// abortOnServer ends a transaction as a failed write does: its later commands and its commit fail. After
// the session's own AbortTransaction, later writes would commit on their own, and WithTransaction
// would report success. So that is only the last resort.
func abortOnServer(ctx context.Context, session *mongo.Session) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), answerTimeout)
	defer cancel()
	command := bson.D{{Key: "abortTransaction", Value: 1}}
	marked := context.WithValue(mongo.NewSessionContext(ctx, session), serverAbortKey{}, true)
	err := session.Client().Database("admin").RunCommand(marked, command).Err()
	if err != nil && !hasCode(err, codeNoSuchTransaction) {
		_ = session.AbortTransaction(ctx)
	}
}

// InTx runs body in a new transaction. The aborted one holds no locks any more.
func (w wholeTransaction) InTx(ctx context.Context, body func(context.Context, once.Tx) error) error {
	outside := context.WithValue(mongo.NewSessionContext(ctx, nil), inBody{w.t.s}, nil)
	return w.t.s.InTx(outside, func(ctx context.Context, tx *Tx) error { return body(ctx, tx) })
}
