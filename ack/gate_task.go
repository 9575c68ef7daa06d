package ack

import (
	"context"
	"crypto/rand"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/logging"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
)

// A task is one try of a delivery in a gate: see [task.run].
type task struct {
	*Gate
	delivery *delivery
	handler  Handler
	began    time.Time
	running  context.Context // of the loop's handlers; it ends some time after the context of [Gate.Run]

	// [task.useKey] sets these.
	message Message // under the key of its record
	key     string  // of the record
	owner   string  // names this task in the record, as the holder of the reservation and as its attempt
	log     *slog.Logger
	stopped context.Context // running, with the message as the cause of what the user's functions do
	ctx     context.Context // the same; during a reservation it ends with that

	// Only the goroutine of run uses these.
	record    Record        // as it was after the latest request
	asked     time.Time     // just before the reservation was requested; the lease is counted from here
	lease     *runner.Lease // nil unless the reservation is being renewed
	foundOpen bool          // this delivery is the first to notice an attempt without an answer
	hasCalled bool          // the handler, after an admission
	errorText string        // of the handler, for the dead letter

	// These are also used by renewals, and by handlers that return late.
	logContext       logging.Context        // gives log the context of the handler, once that has begun
	version          atomic.Uint64          // the fencing version of the reservation; 0 before the ledger knows it
	progress         atomic.Bool            // was reported since the latest renewal
	done             atomic.Pointer[Record] // what [Atomic] has committed
	writing          atomic.Bool            // the handler has begun a transaction, and other writers may have to wait
	mayHaveCommitted atomic.Bool            // a transaction of [Atomic] has ended with an unknown outcome
	mu               sync.Mutex             // one request at a time
}

func (g *Gate) newTask(ctx context.Context, d *delivery, handler Handler) *task {
	t := &task{Gate: g, delivery: d, handler: handler, began: time.Now(), running: ctx, message: d.message}
	if g.o.StoreErrorText {
		d.job.setKeepsText()
	}
	t.useKey(d.message.Key)
	return t
}

// useKey makes the task that of the record with a message key. Call it only before the record is reserved.
func (t *task) useKey(messageKey string) {
	t.message.Key = messageKey
	t.key = t.c.key(t.message)
	if messageKey == "" {
		t.key = t.c.OperationScope + ":?" + keys.Identity(t.message.ID)
	}
	t.owner = t.o.ID + "/" + rand.Text()
	subject := countersign.NewSubject(countersign.DeliverySubject, t.key)
	t.log = t.delivery.withTenant(t.logContext.Bind(t.o.Logger)).With("subject", subject)
	t.stopped = t.delivery.withOrigin(t.running, subject)
	t.ctx = t.stopped
	t.mayHaveCommitted.Store(false)
}

// isOwner reports whether this task has reserved the record.
func (t *task) isOwner() bool { return t.record.Owner == t.owner }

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

// store records steps, also after the context has ended. It tries for about as long as the reservation can last. The
// verdict is to go on if the ledger has accepted them.
func (t *task) store(steps ...Step) verdict {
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
		if runner.IsFinal(err) {
			return verdict{next: sendNothing}
		}
		return t.endUnrecorded()
	}
	t.record = record
	return verdict{next: goOn}
}

// endUnrecorded has the message tried again soon after the database has failed to record its steps.
func (t *task) endUnrecorded() verdict {
	d := t.delivery
	switch {
	case d.hold != nil:
		d.hold.NoteOutage()
	case time.Until(t.message.Deadline) > receiver.MaxOutageDelay && !d.isJob():
		return verdict{next: sendNack, reason: receiver.ReasonOutage, delay: receiver.MaxOutageDelay}
	}
	return verdict{next: sendNothing}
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

// giveBack records some steps, ends the reservation, and lets the message come again.
func (t *task) giveBack(reason string, delay time.Duration, before ...Step) verdict {
	if v := t.store(append(before, Step{Event: GiveBack})...); v.next != goOn {
		return v
	}
	t.log.InfoContext(t.ctx, "ack: a message will come again", "reason", reason, "delay", delay)
	t.storeProvisionalLetter(reason)
	return verdict{next: sendNack, reason: reason, delay: delay}
}

// excused returns the verdict for a message that is not to blame for it.
func (v verdict) excused() verdict {
	v.isBlameless = true
	return v
}

// postpone lets a message come again that is not to blame. It leaves the record as it is.
func postpone(reason string, delay time.Duration) verdict {
	return verdict{next: sendNack, reason: reason, delay: delay, isBlameless: true}
}

// postponeForOutage lets a message come again because the database could not be reached.
func (t *task) postponeForOutage() verdict {
	return postpone(receiver.ReasonOutage, t.outagePause(t.message.ReceiveCount))
}

// outagePause is like [Contract.pause] for tries that the database has ended.
func (t *task) outagePause(tries int) time.Duration {
	return t.delivery.capOutageDelay(t.c.pause(tries))
}

// callLimit returns how long the handler and CommitLocally can run.
func (t *task) callLimit() time.Duration { return max(t.c.Lease.Cap, t.c.lease()) }

func (t *task) logBrokerError(err error) {
	if err != nil {
		t.log.WarnContext(t.ctx, "ack: the broker could not be told", "error", t.c.redact(err))
	}
}
