package simulation

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
)

func (subscription) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	return ack.Message{Payload: e.Body}, nil
}

// replayLetters marks dead letters and takes some marks back, while their messages come again. No order may get a second effect.
func (w *world) replayLetters(ctx context.Context, p *process) {
	page, err := ops.List(ctx, w.db, ops.Filter{Kind: countersign.DeliverySubject, State: "dead_letter"})
	if err != nil {
		return
	}
	for _, item := range page.Items {
		switch {
		case slices.Contains(item.Actions, ops.Replay):
			_, names, _ := item.Subject.Parse()
			if o := w.orderOfRecord(names[0]); o.consumer.shape != "" {
				o.mayBeReopened.Store(true)
			}
			w.decide(ctx, p, ops.Decision{Action: ops.Replay, Subject: item.Subject, Seen: item.Seen})
		case slices.Contains(item.Actions, ops.Withdraw) && w.goesWrong("withdrawal", 3):
			w.decide(ctx, p, ops.Decision{Action: ops.Withdraw, Subject: item.Subject})
		}
	}
}

// checkHandledAreNoProblem fails if a message that ack.Once has handled is still listed as exhausted.
func (w *world) checkHandledAreNoProblem() {
	page, err := w.db.ListRefusedDeliveries(context.Background(), ack.ListRefusedDeliveries{Limit: ack.MaxPageLimit})
	if err != nil {
		w.fail("the refused deliveries can't be read: %v", err)
	}
	for _, d := range page.Deliveries {
		o := w.orderOfRecord(d.Key)
		if o.consumer == onceConsumer && o.effects.Load() > 0 && d.Refusal == ack.Exhausted && d.HandledAt.IsZero() {
			w.fail("order %s was handled, and is listed as exhausted", o.key)
		}
	}
}
