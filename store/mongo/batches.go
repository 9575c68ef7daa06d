package mongo

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/deferred"
)

// A request that locks a row takes two commands or more, which a handler of once.DoAll would pay for each of its outbox
// messages with a key. So [Store.InTx] keeps such work in a [deferred.Batch]. The next request that reads flushes it
// first, and otherwise the end of the body does. The user's own commands don't, because they can't undo part of a
// transaction.

// A keyedBatch is a batch that has not been flushed.
type keyedBatch struct {
	deferred.Batch
	key any
}

var _ deferred.Batcher = joinedRequest{}

// CanBatch implements [deferred.Batcher].
func (r joinedRequest) CanBatch() bool { return r.state.mayDefer }

// OpenBatch implements [deferred.Batcher].
func (r joinedRequest) OpenBatch(key any) deferred.Batch {
	for _, b := range slices.Backward(r.state.batches) {
		if b.key == key {
			return b.Batch
		}
	}
	return nil
}

// AddBatch implements [deferred.Batcher].
func (r joinedRequest) AddBatch(key any, b deferred.Batch) {
	r.state.batches = append(r.state.batches, keyedBatch{b, key})
}

// Read implements [driver.Reader].
func (r joinedRequest) Read(ctx context.Context, reads ...*driver.Read) error {
	if slices.ContainsFunc(reads, func(read *driver.Read) bool { return read.LookUps.Len() > 0 }) {
		if err := r.flushBatches(ctx); err != nil {
			return err
		}
	}
	return r.Tx.Read(ctx, reads...)
}

// flushBatches carries out the batches as part of this request, and sends their writes, which must stay even if the
// request is then refused. An error fails the transaction.
func (r joinedRequest) flushBatches(ctx context.Context) error {
	if len(r.state.batches) == 0 {
		return nil
	}
	return r.flushAll(ctx)
}

// flushAll is [joinedRequest.flushBatches], but sends the held writes also if there is no batch.
func (r joinedRequest) flushAll(ctx context.Context) error {
	batches := r.state.batches
	r.state.batches = nil
	for _, b := range batches {
		if err := b.Flush(ctx, r); err != nil {
			return r.transaction.fail(err)
		}
	}
	return r.transaction.flush(ctx)
}
