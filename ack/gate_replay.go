package ack

import (
	"cmp"
	"context"
	"errors"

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
	d := newDelivery(&replayedLetter{message: m, envelope: envelopeOfLetter(content)}, m)
	t := g.newTask(ctx, d, handle)
	v := t.run()
	// A mark that is taken again after a crash has had its reopening, and a later decision of an operator stands.
	if v.refusal == "" && t.needsReopening() && !t.record.OperatorAt.After(letter.Mark.At) {
		reopening := Resolution{Record: t.record, Operator: letter.Mark.Operator, Reason: reasonOfReopening, Reopen: true}
		if _, err := Resolve(ctx, g.ledger, reopening); err != nil {
			return deadletter.Result{}, err
		}
		t = g.newTask(ctx, d, handle)
		v = t.run()
	}
	result, err := t.resultOfReplay(v)
	if err != nil || result.Failure == "" || t.record.Key == "" || t.key == letter.Key || v.refusal != "" {
		return result, err
	}
	// The message has got its key only now. Its letter moves to its record, which decides about it from here on.
	result.HasMoved = true
	return result, t.keepLetter(result.Failure)
}

// needsReopening reports whether the task is a replay that has found no attempts left, and can get new ones.
func (t *task) needsReopening() bool {
	return t.delivery.isReplay && !t.hasCalled && t.record.CanReopen()
}

const reasonOfReopening = "its dead letter is replayed"

var errReplayPostponed = errors.New("the database is away, or another worker has the message")

// resultOfReplay returns what the verdict of a replay means for its letter.
func (t *task) resultOfReplay(v verdict) (deadletter.Result, error) {
	reason := v.reason
	switch {
	case v.next == sendAck:
		return deadletter.Result{HandledAs: t.message.Key}, nil
	case v.refusal == Malformed:
	case v.refusal != "":
		return deadletter.Result{Obstacle: obstacles[v.refusal]}, nil
	case t.record.State == TerminalFailure:
		reason = t.record.Reason
	case t.running.Err() != nil:
		return deadletter.Result{}, t.running.Err()
	case v.isBlameless, reason == "":
		return deadletter.Result{}, errReplayPostponed
	case t.hasCalled && t.record.Denied:
		reason = t.record.Reason
	}
	failure := repeat.ErrorText(cmp.Or(reason, "it was given up"), MaxReasonBytes)
	return deadletter.Result{Failure: failure, ErrorText: t.errorText, Label: datasubject.Of(t.stopped)}, nil
}
