package ack

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/internal/runner"
)

// admission returns the request that admits the message.
func (t *task) admission() AdmitDelivery {
	m := t.message
	req := AdmitDelivery{
		Request: rand.Text(), Key: t.key, SchemaVersion: m.SchemaVersion, Delivery: keys.Identity(m.ID), ReceiveCount: max(m.ReceiveCount, 0), DeliveryEnds: m.Deadline, PublishedAt: m.PublishedAt,
		Terms: t.c.terms(), Owner: t.owner, Attempt: t.owner, KeyIsPosition: m.keyIsPosition(), KindSum: m.kindSum(),
	}
	var err error
	runner.Call(t.ctx, DefaultTimeout, &err, func(context.Context) error {
		req.Fingerprints, req.Malformed = t.c.fingerprints(m)
		return nil
	})
	if err != nil {
		req.Malformed = "the fingerprint can't be made: " + t.c.redact(err)
	}
	if m.PublishedAt.Add(t.c.Retention.Evidence).Year() > maxYear {
		req.PublishedAt, req.Malformed = time.Time{}, "it was published too far in the future"
	}
	if m.PublishedAt.IsZero() && req.Malformed == "" && req.Terms.KeepFor > 0 {
		t.keepForEver(&req)
	}
	return req
}

const warnOfMissingTime = "ack: a message has no time of publication, so the gate keeps its record for ever, and " +
	"those of all such messages: let the sender set a timestamp, which on RabbitMQ is in seconds"

// keepForEver exempts the record of a message without a time from pruning. The ledger refuses a repetition of a pruned
// message by its time of publication. Without that time, the repetition would count as new and have a second effect.
func (t *task) keepForEver(req *AdmitDelivery) {
	req.Terms.KeepFor = 0
	t.timeWarning.Do(func() { t.log.WarnContext(t.ctx, warnOfMissingTime, "gate", t.c.OperationScope) })
}

// tryFirst handles a message that was never delivered before. Its admission, its effect and its evidence commit in one transaction:
// see [Atomic]. If the handler fails, or if the ledger knows the message already, nothing is written. Then tryFirst returns a function
// that goes on with the message after an ordinary AdmitDelivery.
func (t *task) tryFirst(req AdmitDelivery) (answer func() bool) {
	t.asked = time.Now()
	t.runWithLease(func() {
		e, err := t.call(&Attempt{Message: t.message, Number: 1, task: t, first: &req}, t.callLimit())
		known, _ := errors.AsType[*RefusedError](err)
		switch {
		case t.take():
			for t.proceed() {
				continue
			}
		case errors.Is(err, runner.ErrStuck):
			t.abandon()
		case known != nil && known.Event == Admit:
			answer = t.proceed
		default:
			answer = func() bool { return t.answer(e, err) }
		}
	})
	return answer
}

// reasonOfRefusal returns the reason of a delivery that a gate has not admitted. It begins with the refusal's word.
func reasonOfRefusal(req AdmitDelivery, admitted Admitted) string {
	switch {
	case req.Malformed != "":
		return req.Malformed
	case admitted.Refused == Conflict && slices.Contains(req.Fingerprints, admitted.Record.Fingerprint):
		return string(Conflict) + ": " + reasonOtherKind
	}
	return string(admitted.Refused)
}
