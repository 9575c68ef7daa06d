package ack

import (
	"context"
	"crypto/sha256"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
)

// A gate rejects a message that the ledger has refused, or that nobody may try again. The ledger knows that before, so
// a crash only repeats the following steps:
//
//  1. The contract's DeadLetter is called, if there is one.
//  2. The store keeps the body, unless DeadLetter or the broker does, or the user wants it dropped.
//  3. The broker is told.
//
// Until then, a failing message has a provisional letter in the store, in case its broker deletes it.

// refuse decides the end of a delivery that the ledger has not admitted.
func (t *task) refuse(why Refusal, reason string) verdict {
	if t.delivery.isReplay { // it has its letter
		t.log.ErrorContext(t.ctx, refusedReplayLine, "refusal", why, "reason", reason)
		return verdict{next: sendNothing, reason: reason, refusal: why}
	}
	t.log.ErrorContext(t.ctx, refusedLine, "refusal", why, "reason", reason)
	id, err := t.callDeadLetter(reason)
	if err != nil {
		return postpone(reason, t.c.pause(t.message.ReceiveCount))
	}
	v := t.secureBody(reason, id != "")
	v.refusal = why
	return v
}

// giveUp decides the end of a delivery that nobody may try again.
func (t *task) giveUp() verdict {
	if t.needsReopening() {
		return verdict{next: sendNothing}
	}
	reason := t.record.Reason
	t.log.ErrorContext(t.ctx, "ack: a message is given up", "reason", reason)
	id := t.record.Evidence
	if id == "" {
		var err error
		if id, err = t.callDeadLetter(reason); err == nil {
			err = t.recordDeadLetter(id)
		}
		if err != nil {
			return postpone(reason, t.c.pause(t.message.ReceiveCount))
		}
	}
	if t.delivery.isReplay { // it has its letter
		return verdict{next: sendNothing}
	}
	return t.secureBody(reason, id != "")
}

// callDeadLetter calls the contract's DeadLetter.
func (t *task) callDeadLetter(reason string) (id string, err error) {
	if t.c.DeadLetter == nil {
		return "", nil
	}
	err = runner.CallAside(t.ctx, callbackTimeout, func(ctx context.Context) (err error) {
		id, err = t.c.DeadLetter(ctx, t.message, reason)
		return err
	})
	if err != nil {
		t.log.ErrorContext(t.ctx, "ack: a message could not be kept as a dead letter", "error", t.c.redact(err))
		return "", err
	}
	return id, nil
}

// recordDeadLetter records the id that the contract's DeadLetter has returned, if any. It acts for the record's last
// owner, which can be another task: nothing can happen to a message that is given up.
func (t *task) recordDeadLetter(id string) error {
	if id == "" || t.record.Owner == "" {
		return nil
	}
	req := RecordEvidence{
		Key: t.key, Owner: t.record.Owner, FencingVersion: t.record.FencingVersion,
		Steps: []Step{{Event: DeadLettered, Value: id}},
	}
	_, err := repeat.WhileUnknown(t.ctx, repeats, func() (Recorded, error) { return t.ledger.RecordEvidence(t.ctx, req) })
	return err
}

// secureBody decides to reject the message once its body is safe. isKept says that the contract's DeadLetter has it.
func (t *task) secureBody(reason string, isKept bool) verdict {
	if !isKept && t.message.Keeper == KeptByStore {
		err := t.keepLetter(reason)
		switch {
		case port.IsHidden(err):
			return postpone(reason, LongestRetry)
		case err != nil:
			return t.postponeForOutage()
		}
	}
	return verdict{next: sendReject, reason: reason, isBodyKept: isKept}
}

// reject tells the broker. If the broker's destination doesn't take the body, the store keeps it.
func (t *task) reject(v verdict) {
	rejecting := t.ctx
	switch {
	case v.isBodyKept:
		rejecting = withLetterFallback(t.ctx, t.log, func(context.Context) error { return nil })
	case t.message.Keeper.allowsBody():
		rejecting = withLetterFallback(t.ctx, t.log, func(context.Context) error { return t.keepLetter(v.reason) })
	}
	err := receiver.CallBroker(rejecting, func(ctx context.Context) error { return t.delivery.broker.Reject(ctx, v.reason) })
	t.logBrokerError(err)
	isLetterFinal := !v.isBodyKept && t.message.Keeper == KeptByStore
	switch {
	case err != nil && t.delivery.isLastChance() && !v.isBodyKept && t.message.Keeper == KeptByBroker:
		_ = t.keepLetter(v.reason)
	case err == nil && v.refusal == "" && t.needsProvisionalLetter() && !isLetterFinal:
		if err := t.dropProvisional(t.stopped, t.message); err != nil {
			t.log.WarnContext(t.ctx, "ack: the records of a refused message are not complete", "error", err)
		}
	}
}

// letter returns the dead letter of the task's message.
func (t *task) letter(reason string) deadletter.Letter {
	letter := t.newLetter(t.delivery, t.message, reason)
	letter.Content.ErrorText = t.errorText
	return letter
}

// keepLetter stores the message as a dead letter, and logs a failure.
func (t *task) keepLetter(reason string) error {
	// The reservation may have ended, and a letter needs none.
	_, err := t.letters.Keep(t.stopped, t.letter(reason))
	if port.IsHidden(err) {
		t.log.ErrorContext(t.ctx, "ack: a message stays at its broker, because nothing can keep its body: "+
			"set DeadLetter in the contract, or DropRejected in the source", "error", err)
	} else if err != nil {
		t.log.ErrorContext(t.ctx, "ack: a message could not be kept as a dead letter", "error", err)
	}
	return err
}

// storeProvisionalLetter keeps the body of a message that will come again, in case its broker deletes it.
func (t *task) storeProvisionalLetter(reason string) {
	if !t.needsProvisionalLetter() {
		return
	}
	err := t.failures.KeepProvisional(t.stopped, "", t.letter(reason))
	if err != nil {
		t.log.WarnContext(t.ctx, "ack: the body of a failing message was not stored", "error", err)
	}
}

// needsProvisionalLetter reports whether the body is wanted, and the broker can lose it. A contract's DeadLetter keeps bodies out of
// the database, unless the broker is known to delete them.
func (t *task) needsProvisionalLetter() bool {
	if t.delivery.isReplay || t.c.DeadLetter != nil && t.message.ExpiresAt.IsZero() {
		return false
	}
	return t.message.Keeper.allowsBody() && t.delivery.canVanish()
}

func (g *Gate) dropProvisional(ctx context.Context, m Message) error {
	return g.letters.DropProvisional(ctx, keys.Refusal(g.c.OperationScope, m.Key, m.ID), sha256.Sum256(m.Payload))
}

// newLetter returns the dead letter of a delivery. m is its message under the key of its record.
func (g *Gate) newLetter(d *delivery, m Message, reason string) deadletter.Letter {
	return newLetter(keys.Refusal(g.c.OperationScope, m.Key, m.ID), m, d.letterContent(), reason, g.c.Retention.Evidence)
}

// The remaining methods make a gate a [recorder]. The loop calls them for a message that has used up its deliveries or
// its time at the broker. Such a message is not given up, and its effect may be in doubt. So they leave its record
// alone, and call the contract's DeadLetter only if nobody else keeps the body.

func (g *Gate) storeRefusal(ctx context.Context, h *heldDelivery, _ Keeper, why Refusal, reason string) error {
	m, err := g.withStoredKey(ctx, h.delivery)
	if err != nil {
		return err
	}
	req := newRefusal(g.c.OperationScope, m, why, reason)
	req.Terms.KeepFor = g.c.Retention.Evidence
	admitted, err := g.ledger.AdmitDelivery(ctx, req)
	restoreSubject(h.withLabel(ctx), admitted)
	return err
}

func (g *Gate) storeLetter(ctx context.Context, h *heldDelivery, reason string) error {
	m, err := g.withStoredKey(ctx, h.delivery)
	if err != nil {
		return err
	}
	_, err = g.letters.Keep(ctx, g.newLetter(h.delivery, m, reason))
	return err
}

func (g *Gate) dropBody(ctx context.Context, h *heldDelivery, reason string) error {
	if g.c.DeadLetter == nil {
		return nil
	}
	m, err := g.withStoredKey(ctx, h.delivery)
	if err != nil {
		return err
	}
	cause := countersign.NewSubject(countersign.DeliverySubject, g.c.key(m))
	err = runner.CallAside(h.withOrigin(ctx, cause), callbackTimeout, func(ctx context.Context) error {
		_, err := g.c.DeadLetter(ctx, m, reason)
		return err
	})
	if err != nil { // the store may not have the body, so the message waits for the next try
		return errors.New("ack: a message could not be kept as a dead letter: " + g.c.redact(err))
	}
	return nil
}

func (g *Gate) forgetFailures(ctx context.Context, h *heldDelivery) error {
	m, err := g.withStoredKey(ctx, h.delivery)
	if err != nil {
		return err
	}
	return g.dropProvisional(ctx, m)
}

func (g *Gate) storeCopy(ctx context.Context, h *heldDelivery) error {
	if g.c.DeadLetter != nil && h.message.ExpiresAt.IsZero() { // as for a failing message
		return nil
	}
	m, err := g.withStoredKey(ctx, h.delivery)
	if err != nil {
		return err
	}
	return g.failures.KeepProvisional(ctx, "", g.newLetter(h.delivery, m, reasonCopy))
}

func (g *Gate) sweepCopies() { g.failures.WakeSweep() }
