package mongo

import (
	"context"
	"errors"
	"reflect"
	"slices"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// Each command costs a round trip, and the server more time than a write in it. So [Store.InTx] holds back what its requests
// write, until one of them reads or the body returns. With one write of the handler's and a follow-up job, once.Do sends:
//
//  1. the reservation of the message, with probes for its answer and for the mark of pruning (probe.go);
//  2. a query for those of the two that exist, if any does;
//  3. the handler's write;
//  4. the job and the answer, with probes for the cached rows on which the job was decided (deferred.go);
//  5. the commit.
//
// A job with an id must know at once whether it is new. Its probes are a command of their own: see [joinedRequest.Try].
//
// These rules keep the delay from changing any result:
//
//   - Each read of the library comes after all that was held, so a request sees the writes of earlier ones.
//   - A request that has reserved a name or locked a row takes that lock before it returns.
//   - If held writes fail, nothing commits, as after any other failure. Only InTx commits, and it sends them first. A caller's
//     transaction can commit at any moment, so nothing is held there.
//   - If the trigger or the queue of such a job has changed, the body runs again, and its requests read first. That is also checked
//     before an error or a refusal of the body counts.

// heldWork is what the finished requests of a transaction have not sent yet.
type heldWork struct {
	writes   []driver.Write
	expected []*driver.Read // see [deferred.Insert]
}

func (h *heldWork) isEmpty() bool { return len(h.writes) == 0 && len(h.expected) == 0 }

// keep copies the writes, because the caller of their request may change its bytes afterwards.
func (h *heldWork) keep(writes []driver.Write) {
	for _, w := range writes {
		h.writes = append(h.writes, driver.Write{Change: w.Change, Rows: cloneRows(w.Rows)})
	}
}

// expect adds an expected read, unless another job of the same kind has done so.
func (h *heldWork) expect(r *driver.Read) {
	isSame := func(other *driver.Read) bool { return other.Query == r.Query && reflect.DeepEqual(other, r) }
	if !slices.ContainsFunc(h.expected, isSame) {
		h.expected = append(h.expected, r)
	}
}

// endRequest sends what a successful request has left, or holds it back.
func (t *Tx) endRequest(ctx context.Context, x *transaction) error {
	if err := x.sendReservations(ctx); err != nil { // of a request that has read nothing
		return err
	}
	if !t.isCallers {
		t.told = append(t.told, x.told...)
		x.told = nil
	}
	if t.isCallers || len(x.locked) > 0 {
		x.last = true
		return x.flush(ctx)
	}
	x.held.keep(x.queued)
	return nil
}

// callBody calls a body. A wrong assumption makes a later request fail, and a body that panics on errors must still get its second run.
func (t *Tx) callBody(ctx context.Context, body func(context.Context, *Tx) error) (err error) {
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.hasAssumedWrongly() && recover() != nil {
			err = t.broken
		}
	}()
	return body(ctx, t)
}

// checkAssumptions sends held writes that are about to be rolled back. The body has acted on what they assumed, so its error or
// refusal counts only if that was right. If a write of the body's has ended the transaction, that can't be found out, and its error
// counts. The caller holds t.mu.
func (t *Tx) checkAssumptions(ctx context.Context) {
	if t.broken != nil || len(t.held.expected) == 0 || ctx.Err() != nil || !t.open.isOpen() {
		return
	}
	if err := t.newRequest().flush(ctx); errors.As(err, new(*racedError)) {
		t.breakWith(ctx, err)
	}
}

// finish ends the requests of a body, sends what they have left, and returns the error to go on with. No request can come in
// between. If the writes fail, the transaction is broken, as by a request.
func (t *Tx) finish(ctx context.Context, ofBody error) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.done = true
	if ofBody != nil {
		t.checkAssumptions(ctx)
		return ofBody
	}
	if t.broken == nil && t.open.isOpen() && t.s.monitor.hasLostConnection(t.open.session) {
		t.breakWith(ctx, errLostCommand)
	}
	if t.broken != nil || t.held.isEmpty() {
		return nil
	}
	if !t.open.isOpen() {
		return store.ErrTxDone
	}
	err := t.newRequest().flush(ctx)
	if t.open.isOver() { // the writes went into another transaction, which is never committed
		return store.ErrTxDone
	}
	if err == nil {
		return nil
	}
	t.breakWith(ctx, err)
	if _, isUnusable := errors.AsType[*store.UnusableError](t.broken); isUnusable {
		return t.s.checkLayoutUnchanged(ctx) // as the engine does after a request
	}
	return nil
}
