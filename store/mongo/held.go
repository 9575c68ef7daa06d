package mongo

import (
	"context"
	"errors"
	"reflect"
	"slices"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/deferred"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// Each command costs a round trip, and the server more time than a write in it. So [Store.InTx] holds back what its requests
// write, until one of them reads or the body returns. With one write of the handler's and a follow-up job, once.Do sends:
//
//  1. the reservation of the message, with probes for its answer and for the mark of pruning (see [probe]);
//  2. a query for those of the two that exist, if any does;
//  3. the handler's write;
//  4. the job and the answer, with probes for the cached rows on which the job was decided;
//  5. the commit.
//
// A job with an id must know at once whether it is new. Its probes are a command of their own: see [joinedRequest.Try].
// The later outbox messages of a handler are held back before they have locked their keys: see batches.go.
//
// These rules keep the delay from changing any result:
//
//   - Each read of the library comes after all that was held and could change its result. So a request sees the
//     writes of earlier ones.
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

// maxWritesBehindProbes bounds the search of [heldWork.canStayBehind].
const maxWritesBehindProbes = 256

// canStayBehind reports whether a probe for the one row of insert finds the same before and after the held writes.
func (h *heldWork) canStayBehind(insert driver.Write) bool {
	key := insert.Row(0)[:insert.Table.Key]
	mayChangeRow := func(w driver.Write) bool {
		return w.Table == insert.Table && (w.Kind != driver.Insert || w.Len() != 1 || driver.Compare(w.Row(0)[:len(key)], key) == 0)
	}
	return len(h.writes) <= maxWritesBehindProbes && !slices.ContainsFunc(h.writes, mayChangeRow)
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
	if t.broken != nil || t.held.isEmpty() && len(t.batches) == 0 {
		return nil
	}
	if !t.open.isOpen() {
		return store.ErrTxDone
	}
	x := t.newRequest()
	err := joinedRequest{Tx: x, transaction: x, state: t.txState}.flushAll(ctx)
	if t.open.isOver() { // the writes went into another transaction, which is never committed
		return store.ErrTxDone
	}
	if err == nil {
		return nil
	}
	t.awaited = x.skipper.eagerRows()
	t.breakWith(ctx, err)
	if _, isUnusable := errors.AsType[*store.UnusableError](t.broken); isUnusable {
		return t.s.checkLayoutUnchanged(ctx) // as the engine does after a request
	}
	return nil
}

// A joinedRequest is the [driver.Tx] of one request in a user's transaction. It can't commit, and so it is no [driver.Guesser].
type joinedRequest struct {
	driver.Tx
	transaction *transaction
	state       *txState
}

var (
	_ deferred.Tx    = joinedRequest{}
	_ deferred.Trier = joinedRequest{}
)

// CanDefer implements [deferred.Tx].
func (r joinedRequest) CanDefer() bool { return r.state.mayDefer && r.state.rerun.IsPossible() }

// HasChanged implements [deferred.Tx].
func (r joinedRequest) HasChanged(table *driver.Table) bool {
	return slices.Contains(r.state.changed, table)
}

// Write implements [driver.Tx].
func (r joinedRequest) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		if w.Len() > 0 {
			r.noteChange(w.Table)
		}
	}
	return r.Tx.Write(ctx, writes...)
}

// DeleteAll implements [driver.Tx].
func (r joinedRequest) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	if err := r.flushBatches(ctx); err != nil {
		return 0, err
	}
	r.noteChange(table)
	return r.Tx.DeleteAll(ctx, table, key...)
}

func (r joinedRequest) noteChange(table *driver.Table) {
	if !r.HasChanged(table) {
		r.state.changed = append(r.state.changed, table)
	}
}

// Defer implements [deferred.Tx]. It is no [deferred.Comparer], because no write of a bulk can depend on another one.
func (r joinedRequest) Defer(insert deferred.Insert) {
	if !slices.Contains(r.state.assumed, insert.Assumed) {
		r.state.assumed = append(r.state.assumed, insert.Assumed)
	}
	for _, read := range insert.Assumed.Reads() {
		r.state.held.expect(read)
	}
	r.transaction.queued = append(r.transaction.queued, insert.Rows...)
	r.transaction.wrote = true
}

// CanTry implements [deferred.Trier].
func (r joinedRequest) CanTry() bool { return r.CanDefer() }

// Try implements [deferred.Trier]. A failed write would end the transaction, so Try only sends probes, for the
// assumptions and for the keys of all rows. They see the snapshot that a read would, at a fraction of its cost. The
// rows are then held back like other writes. So a series of jobs with ids takes one command for each.
func (r joinedRequest) Try(ctx context.Context, insert deferred.Insert) (isInserted bool, _ error) {
	t := r.transaction
	if insert.Assumed == nil || len(t.queued) > 0 || !t.held.canStayBehind(insert.Rows[0]) {
		if err := r.flushAll(ctx); err != nil {
			return false, err
		}
	}
	b := t.newBulk()
	var present, absent []*probe
	if insert.Assumed != nil {
		for _, read := range insert.Assumed.Reads() {
			required, forbidden := filtersOfExpected(read)
			present = append(present, b.probe(read.Table, anywhere, required))
			if forbidden != nil {
				absent = append(absent, b.probe(read.Table, anywhere, forbidden))
			}
		}
	}
	for _, w := range insert.Rows {
		for i := range w.Len() {
			absent = append(absent, b.probe(w.Table, anywhere, byID(placeOf(w.Table, w.Row(i)[:w.Table.Key]...))))
		}
	}
	if err := t.send(ctx, b); err != nil {
		return false, err
	}
	if slices.ContainsFunc(present, func(p *probe) bool { return p.isAbsent }) ||
		slices.ContainsFunc(absent, func(p *probe) bool { return !p.isAbsent }) {
		return false, nil
	}
	return true, t.Write(ctx, insert.Rows...)
}

func (t *Tx) hasAssumed() bool { return len(t.assumed) > 0 }

// hasAssumedWrongly reports whether the transaction has failed in a way that a wrong assumption would cause.
func (t *Tx) hasAssumedWrongly() bool {
	_, isRace := errors.AsType[*racedError](t.cause)
	return isRace && t.hasAssumed()
}

// canDefer reports whether the first run of a body may defer inserts. In the sharded layout, their checks would bring the
// shard of the common rows into each transaction. A clock of the user's can stand still, and then can't number new rows.
func (s *Store) canDefer() bool { return !s.isSharded() && s.options.Clock == nil }

// expect makes the bulk fail unless the only look-up of a read finds the row that it has in Found, before any other.
func (b *bulk) expect(r *driver.Read) {
	required, forbidden := filtersOfExpected(r)
	b.require(r.Table, required)
	if forbidden != nil {
		b.forbid(r.Table, forbidden)
	}
}

// filtersOfExpected returns a filter that must match for [bulk.expect], and nil or one that must not. The read goes
// along the primary key, and shows the columns of the key that the look-up lacks.
func filtersOfExpected(r *driver.Read) (required, forbidden bson.D) {
	t := r.Table
	key := make([]any, t.Key)
	copy(key, r.LookUps.Row(0)[:r.Equal])
	var fields bson.D
	for i, c := range r.Shown() {
		if c < t.Key {
			key[c] = r.Found.Values[i]
		} else {
			fields = append(fields, bson.E{Key: t.Columns[c].Name, Value: r.Found.Values[i]}) // null is also what is not there
		}
	}
	if r.Index != nil || r.After > 0 || slices.Contains(key, nil) {
		panic("mongo: an expected row of " + t.Name + " is not found by its primary key")
	}
	id := placeOf(t, key...)
	row := append(byID(id), fields...)
	if r.Single() {
		return row, nil
	}
	start := placeOf(t, key[:r.Equal]...)
	upToRow := span{low: start, high: beyond(id)}
	if r.Descending {
		upToRow = span{low: id, high: beyond(start)}
	}
	// One filter finds both an earlier row and other values in this one, since each that is more than an _id needs a plan.
	return byID(id), bson.D{{Key: "_id", Value: upToRow.filter()}, {Key: "$nor", Value: bson.A{row}}}
}
