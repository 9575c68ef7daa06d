package brokertest

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

// handleInBatches runs [ack.OnceAll], which keeps many deliveries open and answers them all at once. One message fails
// at first, and comes again after its neighbours were acknowledged.
func handleInBatches(q *queue) {
	const failing = "reading-3"
	var want []string
	for i := range 8 {
		want = append(want, fmt.Sprint("reading-", i))
	}
	q.publish(want...)
	if q.Publisher != nil && q.OrdersKeys {
		publisher := q.Publisher()
		for range 3 {
			p := newPublication(relay.OwnerOfKey("customer"), []byte("in order"))
			q.must("publish", q.send(publisher, p, receiveTimeout))
			want = append(want, p.ID)
		}
	}

	db := newDatabase()
	failuresAlone := 0 // the first can be that of a batch with one message, which is no attempt
	handle := func(_ context.Context, _ *memory.Tx, batch iter.Seq2[context.Context, ack.Message]) error {
		var keys []string
		hasOrderKey := map[string]bool{}
		for _, m := range batch {
			if m.OrderKey != "" && hasOrderKey[m.OrderKey] {
				q.Errorf("a batch has two messages with the order key %q", m.OrderKey)
			}
			hasOrderKey[m.OrderKey] = true
			keys = append(keys, m.Key)
		}
		db.mu.Lock()
		defer db.mu.Unlock()
		if slices.Contains(keys, failing) && failuresAlone < 2 {
			if len(keys) == 1 {
				failuresAlone++
			}
			return errors.New("on purpose")
		}
		db.handled = append(db.handled, keys...)
		return nil
	}
	c := q.start(func(ctx context.Context) error {
		return ack.OnceAll(ctx, q.source, db, handlerName, handle, ack.Options{Logger: slog.New(slog.DiscardHandler)})
	})
	q.expectHandled(c, db, want...)
	q.expectNoBacklog()
}
