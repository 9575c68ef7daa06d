package ack

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
)

// admit has the ledger record the delivery. The verdict is to go on if the task has reserved the record, or if only the
// broker's answer is left to do.
func (t *task) admit() verdict {
	if v := t.findSecondKey(); v.next != goOn {
		return v
	}
	return t.admitUnderKey(t.delivery.formerKey())
}

// admitUnderKey admits the delivery under the task's key, and begins again if the ledger points to another one.
// formerKey is "" if the message has none, or if the task has looked at its record.
func (t *task) admitUnderKey(formerKey string) verdict {
	if v := t.skipDelivery(); v.next != goOn {
		return v
	}
	req := t.admission()
	if formerKey != "" {
		req.FormerKey = t.c.key(t.message.withKey(formerKey))
	}
	var first *callResult
	if t.c.Effect == LocalAtomic && t.message.ReceiveCount == 1 && req.Malformed == "" && !t.delivery.isReplay {
		first = t.tryFirst(req)
		switch {
		case t.takeCommitted():
			return verdict{next: goOn}
		case errors.Is(first.err, runner.ErrStuck):
			return t.abandon()
		}
		t.stopRenewing()
	}
	t.asked = time.Now()
	admitted, err := repeat.WhileUnknown(t.running, repeats, func() (Admitted, error) {
		return t.ledger.AdmitDelivery(t.running, req)
	})
	if err != nil {
		return t.failAdmission(err)
	}
	t.record = admitted.Record
	restoreSubject(t.stopped, admitted)
	switch decision := Decide(t.record); {
	case admitted.Refused == OtherPublication:
		t.useKey(t.message.secondKey())
		return t.admitUnderKey(formerKey)
	case admitted.Refused == OtherKey:
		key, err := t.takeFormerKey(t.running, t.delivery)
		if err != nil {
			return t.failAdmission(err)
		}
		t.useKey(cmp.Or(key, t.message.Key))
		return t.admitUnderKey("")
	case admitted.Refused == OtherVersion: // a newer worker can compare it
		const reason = "this worker doesn't know the version of the fingerprint"
		return verdict{next: sendNack, reason: reason, delay: t.c.pause(t.message.ReceiveCount)}
	case admitted.Refused != "":
		return t.refuse(admitted.Refused, t.delivery.explain(admitted.Refused, reasonOfRefusal(req, admitted)))
	case t.isOwner():
		return t.beginReservation(decision, first)
	case decision.Acknowledge, decision.Next == KeepTerminal: // its work has ended, whoever has reserved it
		return verdict{next: goOn}
	}
	return postpone(reasonReserved, max(t.record.LeaseUntil.Sub(t.record.AsOf), 0)+time.Second)
}

// failAdmission gives the message back after an error of the ledger. That is safe: the handler was not called, or its
// effect and the evidence commit together.
func (t *task) failAdmission(err error) verdict {
	if t.delivery.isOutageLogged() {
		t.log.WarnContext(t.ctx, "ack: a message was not admitted", "error", err)
	}
	return t.postponeForOutage()
}

// beginReservation follows an admission that has reserved the record. first is the result of [task.tryFirst], or nil.
func (t *task) beginReservation(decision Decision, first *callResult) verdict {
	t.version.Store(t.record.FencingVersion)
	t.keepRenewing()
	switch {
	case first != nil && !first.foundRecord() && !decision.Acknowledge && t.record.Attempt == t.owner:
		return t.recordResult(*first) // the failed try is the attempt that the admission has begun
	case decision.Next == RetryOrEnd: // this delivery is the retry, so giving it back would never end
		return t.attempt()
	}
	return verdict{next: goOn}
}

// tryFirst calls the handler for a message that was never delivered before. Its admission, its effect and its evidence
// commit in one transaction: see [Atomic]. If the handler fails, or if the ledger knows the message already, nothing is
// written, and an ordinary admission must follow.
func (t *task) tryFirst(req AdmitDelivery) *callResult {
	t.asked = time.Now()
	t.keepRenewing()
	result := t.call(&Attempt{Message: t.message, Number: 1, task: t, first: &req}, t.callLimit())
	return &result
}

// foundRecord reports whether a first try has ended because the ledger knows the message. That is no failed attempt.
func (r callResult) foundRecord() bool {
	refused, ok := errors.AsType[*RefusedError](r.err)
	return ok && refused.Event == Admit
}

// admission returns the request that admits the message.
func (t *task) admission() AdmitDelivery {
	m := t.message
	req := AdmitDelivery{
		Request: rand.Text(), Key: t.key, SchemaVersion: m.SchemaVersion, Delivery: keys.Identity(m.ID), ReceiveCount: max(m.ReceiveCount, 0), DeliveryEnds: m.Deadline, PublishedAt: m.PublishedAt,
		Terms: t.c.terms(), Owner: t.owner, Attempt: t.owner, KeyIsPosition: m.keyIsPosition(), KindSum: m.kindSum(),
	}
	req.Fingerprints, req.Malformed = t.fingerprints(t.ctx, m)
	if m.PublishedAt.Add(t.c.Retention.Evidence).Year() > maxYear {
		req.PublishedAt, req.Malformed = time.Time{}, "it was published too far in the future"
	}
	if m.PublishedAt.IsZero() && req.Malformed == "" && req.Terms.KeepFor > 0 {
		t.keepForEver(&req)
	}
	return req
}

// fingerprints is [Contract.fingerprints], but survives a panic in the user's functions.
func (g *Gate) fingerprints(ctx context.Context, m Message) (fingerprints []Fingerprint, malformed string) {
	var err error
	runner.Call(ctx, callbackTimeout, &err, func(context.Context) error {
		fingerprints, malformed = g.c.fingerprints(m)
		return nil
	})
	if err != nil {
		return nil, "the fingerprint can't be made: " + g.c.redact(err)
	}
	return fingerprints, malformed
}

const warnOfMissingTime = "ack: a message has no time of publication, so the gate keeps its record for ever, and " +
	"those of all such messages: let the sender set a timestamp, which on RabbitMQ is in seconds"

// keepForEver exempts the record of a message without a time from pruning. The ledger refuses a repetition of a pruned
// message by its time of publication. Without that time, the repetition would count as new and have a second effect.
func (t *task) keepForEver(req *AdmitDelivery) {
	req.Terms.KeepFor = 0
	t.timeWarning.Do(func() { t.log.WarnContext(t.ctx, warnOfMissingTime, "gate", t.c.OperationScope) })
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
