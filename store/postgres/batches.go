package postgres

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/store/internal/deferred"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// # Many requests in one handler
//
// A handler of once.DoAll enqueues a job or sends an outbox message for each of up to 1,000 messages. A statement for
// each would cost the server more than the rows do. So such requests add their work to a [deferred.Batch]:
//
//  1. A batch waits among the buffered statements of InTx, as a placeholder.
//  2. A later request joins it, and so overtakes the buffered writes that follow it. It never overtakes another
//     statement, such as a savepoint. Writes can change places because a request that depends on a row reads it first.
//  3. Before anything is sent, each batch is replaced with its statements. It may read and lock rows for that, in a
//     round trip that also takes the statements before it.
//
// The engine batches outbox messages, and batch_inserts.go the rows of jobs. The first request of each sort is not
// batched, so a handler that makes only one pays nothing for this.

// A pendingBatch is what a placeholder among the buffered statements stands for.
type pendingBatch struct {
	deferred.Batch
	key any
	tx  transaction // the batch is flushed as a request of its own, through this
}

var _ deferred.Batcher = (*transaction)(nil)

// CanBatch implements [deferred.Batcher]. Batches need buffered writes, and READ COMMITTED: at higher levels, later
// reads must know at once which tables the transaction has written.
func (t *transaction) CanBatch() bool {
	buffer, isBuffered := t.s.(*bufferedSession)
	return isBuffered && !buffer.isEager && !buffer.isSealed && len(t.queued) == 0 && t.CanTry() && !t.mayHaveSnapshot()
}

// maxOvertaken is how many buffered writes a request can overtake to join a batch. It bounds the search.
const maxOvertaken = 64

// OpenBatch implements [deferred.Batcher].
func (t *transaction) OpenBatch(key any) deferred.Batch {
	pending := t.s.(*bufferedSession).pending
	for _, st := range slices.Backward(pending[max(0, len(pending)-maxOvertaken-1):]) {
		if b, isBatch := st.Batch.(*pendingBatch); isBatch && b.key == key {
			return b.Batch
		}
		if !st.IsWrite() {
			break
		}
	}
	return nil
}

// AddBatch implements [deferred.Batcher].
func (t *transaction) AddBatch(key any, b deferred.Batch) {
	buffer := t.s.(*bufferedSession)
	_, hasDeferredInserts := b.(*insertBatch)
	pending := &pendingBatch{Batch: b, key: key, tx: transaction{store: t.store, s: t.s, body: t.body, snapshot: t.snapshot}}
	buffer.pending = append(buffer.pending, pgsql.Placeholder(pending, hasDeferredInserts))
	t.wrote = true
}

func (s *bufferedSession) hasBatches() bool {
	return slices.ContainsFunc(s.pending, pgsql.IsPlaceholder)
}

// flushBatches replaces each placeholder among the buffered statements with the writes of its batch. After an error,
// buffered statements are lost, so the transaction must not commit.
func (s *bufferedSession) flushBatches(ctx context.Context) error {
	if !s.hasBatches() {
		return nil
	}
	all := s.pending
	s.pending = nil
	for _, st := range all {
		b, isBatch := st.Batch.(*pendingBatch)
		if !isBatch {
			s.pending = append(s.pending, st)
			continue
		}
		if err := b.Flush(ctx, &b.tx); err != nil {
			return err
		}
		s.pending = append(s.pending, b.tx.queued...)
	}
	return nil
}

// flushBatches flushes the open batches of InTx, if there are any. A request calls it before it locks rows, because a
// batch can lock rows too, and [lockSet] must learn of the locks in the order in which they are taken.
func (t *transaction) flushBatches(ctx context.Context) error {
	if buffer, isBuffered := t.s.(*bufferedSession); isBuffered && t.failed == nil {
		t.failed = buffer.flushBatches(ctx)
	}
	return t.failed
}

// sealBatches flushes the open batches once InTx's callback has returned, and allows no new ones. A failure keeps the
// attempt from committing.
func (t *Tx) sealBatches(ctx context.Context) {
	t.mu.Lock()
	buffer, isBuffered := t.s.(*bufferedSession)
	hasBatches := isBuffered && buffer.hasBatches()
	if isBuffered {
		buffer.isSealed = true
	}
	t.mu.Unlock()
	if !hasBatches {
		return
	}
	t.lock()
	defer t.unlock()
	if t.broken != nil {
		return
	}
	started := time.Now()
	if err := buffer.flushBatches(ctx); err != nil {
		_ = t.abort(ctx, err, started) // finishBody finds the error in t.broken
	}
}
