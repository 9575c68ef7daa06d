package relay

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
)

// A TxStore is a backend whose transactions can settle effects. Every backend is one. T is its own type of
// transaction, as *sqlite.Tx.
type TxStore[T Store] interface {
	Store
	// InTx runs body in a transaction and commits it if body returns nil.
	InTx(ctx context.Context, body func(ctx context.Context, tx T) error) error
}

// NewTx returns a relay that publishes into the same database. What the function writes with the transaction is
// committed together with the receipt of the effect, or not at all. So nothing is published twice. For example,
// make a job for the work queue of each effect:
//
//	relay.NewTx(db, func(ctx context.Context, tx *sqlite.Tx, p relay.Publication) error {
//		return tx.Record(ctx, "send-mail", p.ID, json.RawMessage(p.Effect.Payload.Bytes))
//	}, relay.Options{})
//
// The function can run more than once for an effect, but only one run is committed. Keep it short, and call no other
// services. [Options].Lookup is not used, and the default of [Options].Concurrency is DefaultTxConcurrency.
func NewTx[T Store](s TxStore[T], publish func(ctx context.Context, tx T, p Publication) error, o Options) *Relay {
	o.Lookup = nil
	o.Concurrency = cmp.Or(o.Concurrency, DefaultTxConcurrency)
	r := &Relay{store: s, o: o}
	if s == nil {
		r.store = nil
	}
	if publish == nil {
		r.err = &countersign.MalformedError{Field: "publisher", Reason: "is nil"}
	}
	// together publishes some effects in one transaction, and settles them.
	together := func(ctx context.Context, t *task, some []Publication, settle SettleEffects) error {
		var failure error
		err := runner.InLeasedTx(ctx, s.InTx, func(ctx context.Context, tx T) error {
			failure = t.publishEach(ctx, some, func(ctx context.Context, p Publication) error { return publish(ctx, tx, p) })
			if failure != nil {
				return failure
			}
			_, err := tx.SettleEffects(ctx, settle)
			return err
		})
		if failure == nil && (errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrUnknownOutcome)) {
			return &databaseError{err}
		}
		return cmp.Or(failure, err)
	}
	r.publish = func(t *task) { t.publishTogether(together) }
	return r
}

// publishEach publishes the effects of one transaction, each with its own cause and trace. ctx has those of the last one.
func (t *task) publishEach(ctx context.Context, some []Publication, publish PublisherFunc) error {
	last := len(some) - 1
	for _, p := range some[:last] {
		if err := t.call(ctx, p, publish); err != nil {
			return err
		}
	}
	t.logContext.Set(ctx)
	return publish(ctx, some[last])
}

// A databaseError is one for which no effect is to blame.
type databaseError struct{ err error }

func (e *databaseError) Error() string { return e.err.Error() }

// publishTogether publishes the effects in one transaction. If that fails, it publishes them one by one, to find
// out which one is to blame.
func (t *task) publishTogether(together func(ctx context.Context, t *task, some []Publication, settle SettleEffects) error) {
	publish := func(some []Publication, renew time.Duration, takeOver func(err error)) (Result, error) {
		req := SettleEffects{Lease: t.Lease, Renew: renew, Logger: t.o.Logger}
		for _, p := range some {
			req.Results = append(req.Results, Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
		}
		inTx := func(ctx context.Context, _ Publication) error { return together(ctx, t, some, req) }
		calls := runner.NewHandOver(t.ctx, t.o.Timeout, takeOver)
		defer calls.Close()
		return t.attempt(calls, some[len(some)-1], inTx)
	}
	oneByOne := func(error) {
		for _, p := range t.Publications {
			if t.isStopped() {
				break
			}
			result, err := publish([]Publication{p}, t.o.Lease, func(err error) { t.settle(&p, err) })
			if err != nil {
				t.settle(&p, err)
				return
			}
			if result.Outcome == durable.Rejected { // its transaction was rolled back
				t.addResult(result)
			}
		}
		t.settle(nil, nil)
	}
	if !t.isStopped() {
		if result, err := publish(t.Publications, 0, oneByOne); err == nil && result.Outcome == durable.Applied {
			t.end()
			return
		}
	}
	oneByOne(nil)
}
