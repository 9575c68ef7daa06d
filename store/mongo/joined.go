package mongo

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// joined is the [driver.Driver] of a transaction that is open already.
type joined struct{ t *Tx }

// Writable implements [driver.Driver].
func (j joined) Writable(ctx context.Context) error {
	j.t.mu.Lock()
	defer j.t.mu.Unlock()
	return j.t.ready(ctx)
}

// Watch implements [driver.Driver].
func (joined) Watch(context.Context, func(string)) (time.Duration, error) {
	return 0, store.ErrNestedTransaction
}

// Now implements [driver.Reader].
func (j joined) Now(ctx context.Context) (time.Time, error) { return database{j.t.s}.Now(ctx) }

// Read implements [driver.Reader].
func (j joined) Read(ctx context.Context, reads ...*driver.Read) error {
	return j.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return tx.Read(ctx, reads...) })
}

// Transact implements [driver.Driver].
func (j joined) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	t := j.t
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.ready(ctx); err != nil {
		return err
	}
	if t.needsJoin {
		if err := t.join(ctx); err != nil {
			return err
		}
	}
	x := t.newRequest()
	err := body(ctx, joinedRequest{Tx: x, transaction: x, state: t.txState})
	if err == nil {
		err = t.endRequest(ctx, x)
	}
	if t.open.isOver() { // the request went into the session's next transaction, which must not commit it
		abortOnServer(ctx, t.open.session)
		t.done = true
		return store.ErrTxDone
	}
	if x.failed != nil {
		t.awaited = x.skipper.eagerRows()
		t.breakWith(ctx, x.failed)
		return t.broken
	}
	return err
}

func (t *Tx) newRequest() *transaction {
	return &transaction{
		store: t.s, session: t.open.session, joined: true, held: &t.held, admission: t.admission,
		reach: t.reach.forNextRequest(),
	}
}

// breakWith makes all later requests and the commit fail.
func (t *Tx) breakWith(ctx context.Context, cause error) {
	t.cause = cause
	t.broken = t.explain(ctx, cause)
}

// explain returns what callers learn of the error that has ended the transaction.
func (t *Tx) explain(ctx context.Context, err error) error {
	switch {
	case !errors.Is(err, errTooNarrow):
		return wrap(ctx, err, 0)
	case t.isCallers:
		return &countersign.MalformedError{Field: "session", Reason: "has a transaction without a snapshot, and this request reads several shards: begin it with mongo.TransactionOptions()"}
	}
	return &store.BusyError{Err: err} // InTx begins again
}

// ready returns why there can be no more requests, or nil.
func (t *Tx) ready(ctx context.Context) error {
	switch {
	case t.broken != nil:
		return t.broken
	case t.done:
		return store.ErrTxDone
	case !t.open.isOpen():
		// Whoever started it has ended it. What the driver sends in such a session is
		// outside this transaction, and could stay.
		t.done = true
		return store.ErrTxDone
	}
	return store.CheckContext(ctx)
}
