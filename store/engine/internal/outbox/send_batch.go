package outbox

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/ownerrows"
	"github.com/countersign/countersign/store/internal/deferred"
)

// A sendBatch collects the messages that one handler sends with many calls, and stores them like those of one call. So
// their keys are locked with one read, and their rows written with one write.
//
// A message with an ID never joins a batch, because its call must report a conflict. The first call of a transaction
// does not either: it is usually the only one.
type sendBatch struct {
	deferred.BatchSize
	relays   *Relays
	messages []*outgoing // in the order of the calls
}

// addToBatch leaves the messages of a call to the batch of its transaction if it can, and reports whether it has.
func (r *Relays) addToBatch(tx driver.Tx, messages []*outgoing) bool {
	batcher, ok := tx.(deferred.Batcher)
	if !ok || !r.handle.Joined {
		return false
	}
	isFirstCall := !r.hasSent
	r.hasSent = true
	if isFirstCall || !batcher.CanBatch() || slices.ContainsFunc(messages, func(m *outgoing) bool { return !m.isNew }) {
		return false
	}
	b, _ := batcher.OpenBatch(r).(*sendBatch)
	if b == nil || b.IsFull() {
		b = &sendBatch{relays: r}
		batcher.AddBatch(r, b)
	}
	for _, m := range messages {
		b.Add(1, len(m.Payload.Bytes))
	}
	b.messages = append(b.messages, messages...)
	tx.Notify(ownerrows.EffectsNotice)
	return true
}

// Flush implements [deferred.Batch].
func (b *sendBatch) Flush(ctx context.Context, tx driver.Tx) error {
	return b.relays.newSending(b.messages).execute(ctx, tx)
}
