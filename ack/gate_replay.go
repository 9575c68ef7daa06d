package ack

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/letters"
	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/repeat"
)

// A gate replays a dead letter as a delivery without a broker, so the record decides what is safe. There are three
// differences:
//
//   - A replay never repeats an open call, not even under its idempotency key.
//   - It reopens a record that has used up its attempts. That happens after the admission, so a letter that is in
//     conflict with the record changes nothing, and neither does a request that the operator has withdrawn.
//   - It calls the handler at most once, and stores no letter. The end of its mark updates the one that it came from.

// A replayedDelivery is a dead letter on its way through a gate. It notes how the gate has answered it.
type replayedDelivery struct {
	message  Message
	envelope Envelope

	task           *task
	hasCalled      bool    // the handler
	isAcknowledged bool    // so the message is handled
	isBlameless    bool    // an outage, a stop or another worker has ended the try
	refusal        Refusal // of the admission
	reason         string  // of any other end
}

// replayOf returns the delivery of a task if it is a dead letter, or nil.
func replayOf(d Delivery) *replayedDelivery {
	if rekeyed, ok := d.(rekeyedDelivery); ok {
		return replayOf(rekeyed.Delivery)
	}
	r, _ := d.(*replayedDelivery)
	return r
}

func (d *replayedDelivery) Message() Message { return d.message }

func (d *replayedDelivery) Envelope() Envelope { return d.envelope }

func (d *replayedDelivery) Extend(context.Context) error { return nil }

func (d *replayedDelivery) Ack(context.Context) (bool, error) {
	d.isAcknowledged = true
	return true, nil
}

func (d *replayedDelivery) Nack(_ context.Context, reason string, _ time.Duration) error {
	d.reason = reason
	d.isBlameless = d.isBlameless || reason == receiver.ReasonOutage
	return nil
}

func (d *replayedDelivery) Reject(context.Context, string) error { return nil }

// needsReopening reports whether the try has found no attempts left, and an operator can grant new ones.
func (d *replayedDelivery) needsReopening() bool {
	return d.refusal == "" && !d.hasCalled && d.task.record.CanReopen()
}

// replayMarked returns the task that handles the dead letters which an operator has marked.
func (g *Gate) replayMarked(s ReplaySource, handle Handler) receiver.SideTask {
	return func(receiving, handling context.Context, try func(handle func())) {
		replayer := letters.Replayer{Store: g.letters, Handler: g.c.OperationScope, IsGate: true, Logger: g.o.Logger}
		replayer.Handle = func(ctx context.Context, r deadletter.Review, c deadletter.Content) (result deadletter.Result, err error) {
			try(func() {
				if err = receiving.Err(); err == nil { // else the stop has begun while it was waiting
					result, err = g.replay(ctx, s, r, c, handle)
				}
			})
			return result, err
		}
		replayer.Run(receiving, handling)
	}
}

// replay makes one try with a dead letter. An error says that the result is open, and the letter is tried again.
func (g *Gate) replay(
	ctx context.Context, s ReplaySource, letter deadletter.Review, content deadletter.Content, handle Handler,
) (deadletter.Result, error) {
	m, problem := decodeLetter(ctx, s, letter.Head, content)
	if err := ctx.Err(); err != nil {
		return deadletter.Result{}, err
	}
	if problem != "" {
		subject := countersign.NewSubject(countersign.DeliverySubject, letter.Key)
		g.o.Logger.ErrorContext(ctx, refusedReplayLine, "subject", subject, "reason", problem)
		return deadletter.Result{Undecoded: problem}, nil
	}
	d := &replayedDelivery{message: m, envelope: envelopeOfLetter(content)}
	keyed, err := g.withStoredKey(ctx, d)
	if err != nil {
		return deadletter.Result{}, err
	}
	g.handle(ctx, keyed, handle)
	// A mark that is taken again after a crash has had its reopening, and a later decision of an operator stands.
	if record := d.task.record; d.needsReopening() && !record.OperatorAt.After(letter.Mark.At) {
		reopening := Resolution{Record: record, Operator: letter.Mark.Operator, Reason: reasonOfReopening, Reopen: true}
		if _, err := Resolve(ctx, g.ledger, reopening); err != nil {
			return deadletter.Result{}, err
		}
		keyed = d.task.delivery
		*d = replayedDelivery{message: m, envelope: d.envelope}
		g.handle(ctx, keyed, handle)
	}
	result, err := d.result(ctx)
	if err != nil || result.Failure == "" || d.task.record.Key == "" || d.task.key == letter.Key || d.refusal != "" {
		return result, err
	}
	// The message has got its key only now. Its letter moves to its record, which decides about it from here on.
	result.HasMoved = true
	return result, d.task.keepLetter(result.Failure)
}

const reasonOfReopening = "its dead letter is replayed"

var errReplayPostponed = errors.New("the database is away, or another worker has the message")

// result returns how a try has ended.
func (d *replayedDelivery) result(ctx context.Context) (deadletter.Result, error) {
	t := d.task
	reason := d.reason
	switch {
	case d.isAcknowledged:
		return deadletter.Result{HandledAs: t.message.Key}, nil
	case d.refusal == Malformed:
	case d.refusal != "":
		return deadletter.Result{Obstacle: obstacles[d.refusal]}, nil
	case t.record.State == TerminalFailure:
		reason = t.record.Reason
	case ctx.Err() != nil:
		return deadletter.Result{}, ctx.Err()
	case d.isBlameless, reason == "":
		return deadletter.Result{}, errReplayPostponed
	case d.hasCalled && t.record.Denied:
		reason = t.record.Reason
	}
	failure := repeat.ErrorText(cmp.Or(reason, "it was given up"), MaxReasonBytes)
	return deadletter.Result{Failure: failure, ErrorText: t.errorText, Label: datasubject.Of(t.stopped)}, nil
}
