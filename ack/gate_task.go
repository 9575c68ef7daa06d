package ack

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/logging"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
)

// A task is a delivery on its way through the gate.
type task struct {
	*Gate
	delivery Delivery
	replayed *replayedDelivery // nil unless the delivery is a dead letter
	message  Message
	handler  Handler
	log      *slog.Logger
	key      string // of the record
	owner    string
	began    time.Time

	logContext logging.Context // gives log the context of the handler, once that has begun

	stopped context.Context // ends some time after the context of [Gate.Run]
	ctx     context.Context // the same; during a reservation it ends with that
	asked   time.Time       // just before the reservation was requested; the lease is counted from here
	// foundOpen says that this delivery is the first to notice an attempt without an answer.
	foundOpen bool
	record    Record // as it was after the latest request
	errorText string // of the handler, for the dead letter

	hasSentAck bool

	// These are also used by renewals, and by handlers that return late.
	version  atomic.Uint64 // the fencing version of the reservation; 0 before the ledger knows it
	progress atomic.Bool
	done     atomic.Pointer[Record] // what [Atomic] has committed
	writing  atomic.Bool            // the handler has begun a transaction, and other writers may have to wait for it
	mu       sync.Mutex             // one request at a time

	mayHaveCommitted atomic.Bool // a transaction of [Atomic] has ended with an unknown outcome
}

// repeats is how often a request of unknown outcome is repeated.
const repeats = 6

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

// giveBack lets the message come again. It always returns false.
func (t *task) giveBack(reason string, delay time.Duration, before ...Step) bool {
	if t.recordWithRetry(append(before, Step{Event: GiveBack})...) == nil {
		t.log.InfoContext(t.ctx, "ack: a message will come again", "reason", reason, "delay", delay)
		t.storeProvisionalLetter(reason)
		t.nack(reason, delay)
	}
	return false
}

// postpone gives back a message that is not to blame, unless that would use up one of its deliveries.
func (t *task) postpone(reason string, delay time.Duration) {
	t.excuse()
	t.nack(reason, delay)
}

// excuse tells the loop that the message is not to blame for the end of this try.
func (t *task) excuse() {
	if h := heldOf(t.delivery); h != nil {
		h.Excuse()
	}
	if t.replayed != nil {
		t.replayed.isBlameless = true
	}
}

// nackForOutage gives back a message because the database could not be reached.
func (t *task) nackForOutage() { t.nack(receiver.ReasonOutage, t.outagePause(t.message.ReceiveCount)) }

// outagePause is like [Contract.pause] for tries that the database has ended.
func (t *task) outagePause(tries int) time.Duration {
	return capOutageDelay(t.delivery, t.c.pause(tries))
}

func (t *task) nack(reason string, delay time.Duration) {
	t.logBrokerError(receiver.CallBroker(t.ctx, func(ctx context.Context) error { return t.delivery.Nack(ctx, reason, delay) }))
}

func (t *task) logBrokerError(err error) {
	if err != nil {
		t.log.WarnContext(t.ctx, "ack: the broker could not be told", "error", t.c.redact(err))
	}
}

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
