package engine

import (
	"cmp"
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/savepoint"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// savepointerOf returns the savepoints of a driver that [Join] has got.
func savepointerOf(db driver.Driver) driver.Savepointer {
	if savepointer, ok := db.(driver.Savepointer); ok {
		return savepointer
	}
	return txSavepointer{db}
}

// A txSavepointer has the savepoints of the transaction that a joined driver gives to its bodies.
type txSavepointer struct{ db driver.Driver }

// Savepoint implements [driver.Savepointer]. Without savepoints, it refuses once.In before the handler runs: somebody else commits this
// transaction, so nothing could keep the rows of a handler that fails from being committed without an answer.
func (s txSavepointer) Savepoint(ctx context.Context) (context.Context, driver.Savepoint, error) {
	var savepointer driver.Savepointer
	err := s.db.Transact(ctx, func(_ context.Context, tx driver.Tx) error {
		savepointer, _ = tx.(driver.Savepointer)
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	if savepointer == nil {
		return nil, nil, &store.UnsupportedError{Capability: fmt.Sprintf(
			"once.In, because its %T has no savepoints; the backend must implement driver.Savepointer, or begin its transactions with engine.InTx", s.db)}
	}
	return savepointer.Savepoint(ctx) // only now: Transact may put a savepoint around its body, and would release ours with it
}

// Savepoint implements [driver.Savepointer].
func (g *guard) Savepoint(ctx context.Context) (inner context.Context, point driver.Savepoint, err error) {
	err = g.write(ctx, func() error {
		savepointer, ok := g.tx.(driver.Savepointer)
		if !ok {
			inner, point = ctx, &wholeTransaction{guard: g}
			return nil
		}
		withSavepoint, own, err := savepointer.Savepoint(ctx)
		inner, point = withSavepoint, guardedSavepoint{g, own}
		return g.fail(err)
	})
	if err != nil {
		return nil, nil, err
	}
	return inner, point, nil
}

// A guardedSavepoint is one of the driver's.
type guardedSavepoint struct {
	guard *guard
	own   driver.Savepoint
}

// Release implements [driver.Savepoint].
func (p guardedSavepoint) Release(context.Context) error {
	g := p.guard
	return g.write(g.ctx, func() error {
		g.failStatement(p.own.Release(g.ctx))
		return g.failure
	})
}

// Rollback implements [driver.Savepoint].
func (p guardedSavepoint) Rollback(_ context.Context, cause error) error {
	g := p.guard
	g.mu.Lock()
	defer g.mu.Unlock()
	if err := g.checkRollback(); err != nil {
		return err
	}
	cause = cmp.Or(g.failure, cause)
	for _, point := range []driver.Savepoint{g.canary, p.own} {
		if point == nil {
			continue
		}
		if err := point.Rollback(g.ctx, cause); err != nil {
			g.failStatement(err)
			g.isMendable = false
			return g.failure
		}
	}
	g.failure = nil
	g.canary = nil
	g.setCanary()
	return g.failure
}

// checkRollback returns why no rollback can save the transaction. It needs g.mu.
func (g *guard) checkRollback() error {
	switch {
	case g.failure != nil && !g.isMendable:
		return g.failure
	case g.hasEnded:
		return store.ErrTxDone
	}
	return store.CheckContext(g.ctx)
}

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
