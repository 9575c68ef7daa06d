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

// refuse ends a delivery that was not admitted. The ledger knows it.
func (t *task) refuse(why Refusal, reason string) {
	if t.replayed != nil {
		t.log.ErrorContext(t.ctx, refusedReplayLine, "refusal", why, "reason", reason)
		t.replayed.refusal = why
		t.replayed.reason = reason
		return
	}
	t.log.ErrorContext(t.ctx, refusedLine, "refusal", why, "reason", reason)
	id, err := t.callDeadLetter(reason)
	if err != nil {
		t.postpone(reason, t.c.pause(t.message.ReceiveCount))
		return
	}
	t.reject(reason, id != "")
}

// rejectFailed ends a delivery that nobody may try again.
func (t *task) rejectFailed() {
	if t.replayed != nil && t.replayed.needsReopening() {
		return
	}
	reason := t.record.Reason
	t.log.ErrorContext(t.ctx, "ack: a message is given up", "reason", reason)
	id := t.record.Evidence
	if id == "" {
		var err error
		id, err = t.callDeadLetter(reason)
		if owner := t.record.Owner; err == nil && id != "" && owner != "" { // also if it is gone: nothing can happen any more
			_, err = repeat.WhileUnknown(t.ctx, repeats, func() (Recorded, error) {
				return t.ledger.RecordEvidence(t.ctx, RecordEvidence{Key: t.key, Owner: owner, FencingVersion: t.record.FencingVersion, Steps: []Step{{Event: DeadLettered, Value: id}}})
			})
		}
		if err != nil {
			t.postpone(reason, t.c.pause(t.message.ReceiveCount))
			return
		}
	}
	if t.replayed != nil { // its letter stays, and no broker waits for an answer
		return
	}
	isLetterFinal := id == "" && t.message.Keeper == KeptByStore
	if t.reject(reason, id != "") && t.needsProvisionalLetter() && !isLetterFinal {
		if err := t.dropProvisional(t.stopped, t.message); err != nil {
			t.log.WarnContext(t.ctx, "ack: the records of a refused message are not complete", "error", err)
		}
	}
}

// callDeadLetter calls the contract's DeadLetter.
func (t *task) callDeadLetter(reason string) (id string, err error) {
	if t.c.DeadLetter == nil {
		return "", nil
	}
	err = runner.CallAside(t.ctx, DefaultTimeout, func(ctx context.Context) (err error) {
		id, err = t.c.DeadLetter(ctx, t.message, reason)
		return err
	})
	if err != nil {
		t.log.ErrorContext(t.ctx, "ack: a message could not be kept as a dead letter", "error", t.c.redact(err))
		return "", err
	}
	return id, nil
}

// reject tells the broker once the body is safe, and reports whether that has worked. isKept says that the contract's DeadLetter
// has the body.
func (t *task) reject(reason string, isKept bool) bool {
	if !isKept && t.message.Keeper == KeptByStore {
		err := t.keepLetter(reason)
		switch {
		case port.IsHidden(err):
			t.postpone(reason, LongestRetry)
			return false
		case err != nil:
			t.nackForOutage()
			return false
		}
	}
	rejecting := t.ctx
	switch {
	case isKept:
		rejecting = withLetterFallback(t.ctx, t.log, func(context.Context) error { return nil })
	case t.message.Keeper.allowsBody():
		rejecting = withLetterFallback(t.ctx, t.log, func(context.Context) error { return t.keepLetter(reason) })
	}
	err := receiver.CallBroker(rejecting, func(ctx context.Context) error { return t.delivery.Reject(ctx, reason) })
	t.logBrokerError(err)
	isLastChance := heldOf(t.delivery) != nil && heldOf(t.delivery).MayNotComeAgain(0)
	if err != nil && isLastChance && !isKept && t.message.Keeper == KeptByBroker {
		_ = t.keepLetter(reason)
	}
	return err == nil
}

// letter returns the dead letter of the task's message.
func (t *task) letter(reason string) deadletter.Letter {
	letter := t.newLetter(t.delivery, reason)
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
	if t.replayed != nil || t.c.DeadLetter != nil && t.message.ExpiresAt.IsZero() {
		return false
	}
	return t.message.Keeper.allowsBody() && canVanish(t.delivery)
}

func (g *Gate) dropProvisional(ctx context.Context, m Message) error {
	return g.letters.DropProvisional(ctx, keys.Refusal(g.c.OperationScope, m.Key, m.ID), sha256.Sum256(m.Payload))
}

func (g *Gate) newLetter(d Delivery, reason string) deadletter.Letter {
	m := d.Message()
	content := contentOf(d)
	content.Received = receivedOf(d, content)
	return newLetter(keys.Refusal(g.c.OperationScope, m.Key, m.ID), m, content, reason, g.c.Retention.Evidence)
}

// The next four methods are those of a recorder for refused messages. An exhausted message is not given up, and its effect may be in doubt. So they leave
// its record alone, and call the contract's DeadLetter only if nobody else keeps the body.

func (g *Gate) storeRefusal(ctx context.Context, h *heldDelivery, _ Keeper, why Refusal, reason string) error {
	d, err := g.withStoredKey(ctx, h)
	if err != nil {
		return err
	}
	req := newRefusal(g.c.OperationScope, d.Message(), why, reason)
	req.Terms.KeepFor = g.c.Retention.Evidence
	admitted, err := g.ledger.AdmitDelivery(ctx, req)
	restoreSubject(withLabel(ctx, h), admitted)
	return err
}

func (g *Gate) storeLetter(ctx context.Context, h *heldDelivery, reason string) error {
	d, err := g.withStoredKey(ctx, h)
	if err != nil {
		return err
	}
	_, err = g.letters.Keep(ctx, g.newLetter(d, reason))
	return err
}

func (g *Gate) dropBody(ctx context.Context, h *heldDelivery, reason string) error {
	if g.c.DeadLetter == nil {
		return nil
	}
	d, err := g.withStoredKey(ctx, h)
	if err != nil {
		return err
	}
	cause := countersign.NewSubject(countersign.DeliverySubject, g.c.key(d.Message()))
	err = runner.CallAside(withOrigin(ctx, cause, d), DefaultTimeout, func(ctx context.Context) error {
		_, err := g.c.DeadLetter(ctx, d.Message(), reason)
		return err
	})
	if err != nil { // the store may not have the body, so the message waits for the next try
		return errors.New("ack: a message could not be kept as a dead letter: " + g.c.redact(err))
	}
	return nil
}

func (g *Gate) forgetFailures(ctx context.Context, h *heldDelivery) error {
	d, err := g.withStoredKey(ctx, h)
	if err != nil {
		return err
	}
	return g.dropProvisional(ctx, d.Message())
}

func (g *Gate) storeCopy(ctx context.Context, h *heldDelivery) error {
	if g.c.DeadLetter != nil && h.message.ExpiresAt.IsZero() { // as for a failing message
		return nil
	}
	d, err := g.withStoredKey(ctx, h)
	if err != nil {
		return err
	}
	return g.failures.KeepProvisional(ctx, "", g.newLetter(d, reasonCopy))
}

func (g *Gate) sweepCopies() { g.failures.WakeSweep() }
