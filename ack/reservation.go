package ack

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
)

// runWithLease keeps the message reserved while f runs.
func (t *task) runWithLease(f func()) {
	ctx, lease := runner.Hold(t.stopped, t.asked, runner.Terms{
		Length:  t.c.lease(),
		Renew:   t.renew,
		Expired: func(err error) error { return &LeaseExpiredError{Key: t.key, Err: err} },
	})
	t.ctx = ctx
	defer func() {
		lease.Close()
		t.ctx = t.stopped
	}()
	f()
}

// LeaseExpiredError is the cause that ends the context of a handler if its message is not reserved any more. Return from the handler, with
// your evidence if the effect has happened. The error matches [countersign.ErrRetryable].
type LeaseExpiredError struct {
	Key string
	Err error // why the reservation was not extended, or nil
}

func (e *LeaseExpiredError) Error() string {
	return fmt.Sprintf("ack: the reservation of message %.80q has ended: %v", e.Key, e.Err)
}

// Is reports whether target is the error's kind.
func (e *LeaseExpiredError) Is(target error) bool { return target == countersign.ErrRetryable }

// Unwrap returns the cause.
func (e *LeaseExpiredError) Unwrap() error { return errkind.Without(e.Err) }

var errNoProgress error = noProgress{}

// noProgress has a type of this package, so that redaction keeps its text.
type noProgress struct{}

func (noProgress) Error() string {
	return "the handler has not reported progress, or has had all its time"
}

// renew extends the reservation, and the broker's delivery.
func (t *task) renew(ctx context.Context) error {
	p := t.c.Lease
	if !p.Extend || time.Since(t.began)+t.c.lease() > p.Cap || !t.progress.Swap(false) {
		return errNoProgress
	}
	if t.version.Load() > 0 {
		_, err := t.recordSteps(ctx, Step{Event: Renew})
		if err != nil && (!t.writing.Load() || !errors.Is(err, countersign.ErrRetryable)) { // the handler's own transaction is in the way
			t.progress.Store(true)
			return err
		}
	}
	if err := t.delivery.Extend(ctx); err != nil {
		t.log.WarnContext(ctx, "ack: the broker did not extend a delivery", "error", t.c.redact(err))
	}
	return nil
}

// recordSteps records steps, and returns the record after them.
func (t *task) recordSteps(ctx context.Context, steps ...Step) (Record, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	req := t.newRequest(steps...)
	res, err := repeat.WhileUnknown(ctx, repeats, func() (Recorded, error) { return t.ledger.RecordEvidence(ctx, req) })
	return res.Record, err
}

func (t *task) newRequest(steps ...Step) RecordEvidence {
	return RecordEvidence{Request: rand.Text(), Key: t.key, Owner: t.owner, FencingVersion: t.version.Load(), Steps: steps}
}

// recordWithRetry records steps, also after the context has ended. It tries for about as long as the reservation can last.
func (t *task) recordWithRetry(steps ...Step) error {
	round := min(t.c.lease(), DefaultLease)
	latestEnd := time.Now().Add(t.c.lease()) // of the reservation; t.ctx ends an eighth of the lease too early for this
	record, err := t.retrySteps(t.ctx, round, steps)
	// If the task gave up during a long reservation, the next delivery would have to wait for the end of that.
	for err != nil && !runner.IsFinal(err) && t.stopped.Err() == nil && time.Now().Before(latestEnd) {
		record, err = t.retrySteps(t.ctx, round, steps)
	}
	if err != nil {
		// Without the ledger nobody knows what is safe, so the next try decides by the record.
		t.log.ErrorContext(t.ctx, "ack: a message is left to the broker, because its evidence was not recorded", "step", steps[0].Event, "error", err)
		if !runner.IsFinal(err) {
			t.endForOutage()
		}
		return err
	}
	t.record = record
	return nil
}

// endForOutage has the message tried again soon after the database has failed to record its steps.
func (t *task) endForOutage() {
	if h := heldOf(t.delivery); h != nil {
		h.NoteOutage()
		return
	}
	isTimeoutFar := time.Until(t.message.Deadline) > receiver.MaxOutageDelay
	if isTimeoutFar && !t.hasSentAck && !isJob(t.delivery) {
		t.nack(receiver.ReasonOutage, receiver.MaxOutageDelay)
	}
}

// retrySteps tries to record steps until the ledger accepts or refuses them, or until limit has passed. It ignores the end of ctx.
func (t *task) retrySteps(ctx context.Context, limit time.Duration, steps []Step) (Record, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit)
	defer cancel()
	var record Record
	err := runner.Retry{}.Do(ctx, func(ctx context.Context) (err error) {
		record, err = t.recordSteps(ctx, steps...)
		return err
	})
	return record, err
}
