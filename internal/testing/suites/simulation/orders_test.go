package simulation

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/relay"
)

// An order is what a message asks for, with the books about it. The provider, the receiver of
// effects and the user's tables keep these books, so no fault of the library can hide in them.
type order struct {
	key      string
	consumer *consumer

	effects       atomic.Int32 // charges of the provider, or committed rows of the user
	isMarkedPaid  atomic.Bool  // by CommitLocally
	isPublished   atomic.Bool  // the receiver has accepted its effect
	mayBeErased   atomic.Bool  // the operator has tried it
	mayBeReopened atomic.Bool  // likewise
	isUnwanted    bool         // the receiver rejects its effect
}

func (o *order) jobPayload() []byte { return fmt.Appendf(nil, "%q", o.key) }

func (o *order) recordKey() string { return o.consumer.name + ":" + o.key }

func (w *world) orderOfRecord(key string) *order {
	_, orderKey, _ := strings.Cut(key, ":")
	return w.orders[orderKey]
}

func (w *world) countEffect(o *order) {
	w.show("order %s is charged", o.key)
	if o.effects.Add(1) > 1 && o.consumer.shape != ack.Reproducible {
		w.fail("order %s was charged twice", o.key)
	}
}

// receiveEffect is the receiver of an order's effect.
func (o *order) receiveEffect() error {
	if o.isUnwanted {
		return relay.Rejected(errHandler)
	}
	o.isPublished.Store(true)
	return nil
}

// checkAcknowledged fails unless all that the order's contract requires has happened.
func (w *world) checkAcknowledged(o *order) {
	switch {
	case o.effects.Load() == 0:
		w.fail("order %s was acknowledged without its effect", o.key)
	case o.consumer.commitsLocally && !o.isMarkedPaid.Load():
		w.fail("order %s was acknowledged without its local commit", o.key)
	case o.consumer == outboxConsumer && !o.isPublished.Load():
		w.fail("order %s was acknowledged before its effect was published", o.key)
	}
}

// checkRecorded fails if a publication leaves the broker unacknowledged, and no record tells why.
func (w *world) checkRecorded(p *publication) {
	if p.order.consumer == inboxConsumer { // the user's own loop answers the broker
		return
	}
	ctx := context.Background()
	record, err := w.db.GetEvidence(ctx, p.order.recordKey())
	if err == nil && (record.State == ack.TerminalFailure || p.order.mayBeReopened.Load()) {
		return
	}
	refused, err := w.db.ListRefusedDeliveries(ctx, ack.ListRefusedDeliveries{Key: p.order.recordKey()})
	if err != nil || len(refused.Deliveries) == 0 {
		w.fail("%s has left the broker without a record (error: %v)", p.id, err)
	}
}

// checkOrders runs when the broker has an answer for each order.
func (w *world) checkOrders() {
	for _, o := range w.orders {
		if o.effects.Load() > 0 && o.consumer.commitsLocally && !o.isMarkedPaid.Load() {
			w.fail("order %s was charged, and the user's tables never learned of it", o.key)
		}
		if o.effects.Load() > 0 && o.consumer.shape == ack.LocalWithOutbox && !o.isUnwanted && !o.isPublished.Load() {
			w.fail("the effect of order %s was never published", o.key)
		}
	}
}
