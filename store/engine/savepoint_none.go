package engine

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/savepoint"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
)

// A wholeTransaction stands in for a savepoint in [InTx], if the driver has none. Its rollback makes the transaction fail.
type wholeTransaction struct {
	guard   *guard
	refusal lateRefusal
}

var (
	_ once.Database[once.Tx] = (*wholeTransaction)(nil)
	_ savepoint.Late         = (*wholeTransaction)(nil)
)

var errHandlerUndone = &store.UnavailableError{
	Reason: "not committed: the backend has no savepoints, so once.In has aborted the transaction, to undo a handler that failed or refused",
	Err:    runner.ErrAborted,
}

// Release implements [driver.Savepoint].
func (*wholeTransaction) Release(context.Context) error { return nil }

// Rollback implements [driver.Savepoint].
func (w *wholeTransaction) Rollback(context.Context, error) error {
	g := w.guard
	g.mu.Lock()
	defer g.mu.Unlock()
	if err := g.checkRollback(); err != nil {
		return err
	}
	_ = g.fail(errHandlerUndone)
	g.isMendable = false
	return nil
}

// InTx takes the handler's refusal. No other transaction can store it yet, because this one has the message's lock until [InTx] has
// rolled it back.
func (w *wholeTransaction) InTx(ctx context.Context, body func(context.Context, once.Tx) error) error {
	if err := body(ctx, &w.refusal); err != nil {
		return err
	}
	w.guard.mu.Lock()
	defer w.guard.mu.Unlock()
	if !w.guard.hasEnded {
		w.guard.refusal = &w.refusal
	}
	return nil
}

// Settlement implements [savepoint.Late].
func (w *wholeTransaction) Settlement() *countersign.Settlement { return &w.refusal.settlement }

// A lateRefusal is stored after the transaction in which the handler has refused its message.
type lateRefusal struct {
	record     once.Record
	label      datasubject.Label
	settlement countersign.Settlement
}

// LockMessage implements [once.Tx]. The handler's transaction has the lock, and has found no record.
func (*lateRefusal) LockMessage(context.Context, once.Key) (*once.Record, error) { return nil, nil }

// RecordAnswer implements [once.Tx].
func (r *lateRefusal) RecordAnswer(ctx context.Context, record once.Record) error {
	r.record = record
	r.label = datasubject.Of(ctx)
	return nil
}

// store does nothing if r is nil. If it fails, or another delivery was answered in between, the refusal is not safe to acknowledge,
// and the next delivery finds out.
func (r *lateRefusal) store(ctx context.Context, s Store) {
	if r == nil {
		return
	}
	var other *once.Record
	err := InTx(ctx, s, func(ctx context.Context, tx Tx) (err error) {
		if other, err = tx.LockMessage(ctx, r.record.Key); other != nil || err != nil {
			return err
		}
		return tx.RecordAnswer(datasubject.With(ctx, r.label), r.record)
	})
	if err == nil && other == nil {
		r.settlement.Commit()
	}
}
