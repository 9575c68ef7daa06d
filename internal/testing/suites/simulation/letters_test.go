package simulation

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
)

func (w *world) lettersOf(o *order) []ops.DeadLetter {
	letters, err := ops.ReadDeadLetters(context.Background(), w.db, countersign.NewSubject(countersign.DeliverySubject, o.recordKey()))
	if err != nil {
		w.fail("the dead letters of order %s can't be read: %v", o.key, err)
	}
	return letters
}

// checkBodyKept fails if a broker that drops rejected messages is told to, and the store does not have the body for good.
func (w *world) checkBodyKept(p *publication) {
	if w.broker.keeper != ack.KeptByStore || p.order.consumer == inboxConsumer {
		return
	}
	isFinal := func(l ops.DeadLetter) bool { return !l.Provisional && string(l.Body) == p.order.key }
	if !slices.ContainsFunc(w.lettersOf(p.order), isFinal) {
		w.fail("%s has left the broker without its body", p.id)
	}
}

// checkFailuresEnded fails if an order that ack.Once has handled is still reported as failing, or has a provisional letter.
func (w *world) checkFailuresEnded() {
	for _, o := range w.orders {
		if o.consumer != onceConsumer || o.effects.Load() == 0 {
			continue
		}
		found, err := ops.Find(context.Background(), w.db, o.key)
		if err != nil || slices.ContainsFunc(found, func(i ops.Item) bool { return i.State == "failing" }) {
			w.fail("order %s was handled, and is reported as failing (error: %v)", o.key, err)
		}
		if slices.ContainsFunc(w.lettersOf(o), func(l ops.DeadLetter) bool { return l.Provisional }) {
			w.fail("order %s was handled, and has a provisional letter", o.key)
		}
	}
}
