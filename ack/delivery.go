package ack

import (
	"bytes"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/logging"
	"github.com/countersign/countersign/internal/meta"
)

// A delivery is a [Delivery] inside a consumer, with everything that it can do. [newDelivery] and [newHeldDelivery]
// fill that in, so no other code asks a Delivery for its type.
type delivery struct {
	message  Message  // of the current try, under the key that its source has given it
	original Delivery // as its source has made it
	broker   Delivery // takes the answer. It is hold if there is one, and otherwise original

	hold      *heldDelivery     // can keep it in this process for another try; nil if the loop doesn't hold it
	job       *job              // can tell the queue why a try has failed; nil unless it comes from [Jobs]
	redrive   redrivable        // can copy the message to the broker's dead letters; nil for most brokers
	envelope  EnvelopeDelivery  // has the broker's form of the message; nil if that is the same
	conflicts conflictExplainer // knows a usual cause of conflicts; nil for most brokers
	isReplay  bool              // it is a dead letter from the store, so no broker waits for an answer

	dataSubject  datasubject.Slot // see [delivery.withLabel]
	hasFormerKey bool             // a gate has found its record under its former key
	wasAttempted atomic.Bool      // the handler of a gate has begun with this delivery
}

// newDelivery returns a delivery that is handled once, and whose answer goes straight to its source.
func newDelivery(original Delivery, m Message) *delivery {
	d := &delivery{message: m, original: original, broker: original}
	d.job, _ = original.(*job)
	d.redrive, _ = original.(redrivable)
	d.envelope, _ = original.(EnvelopeDelivery)
	d.conflicts, _ = original.(conflictExplainer)
	_, d.isReplay = original.(*replayedLetter)
	return d
}

func (d *delivery) isJob() bool { return d.job != nil }

// formerKey is [Message.formerKey]. A replay has none, because its letter has stored the key of its record.
func (d *delivery) formerKey() string {
	if d.isReplay {
		return ""
	}
	return d.message.formerKey()
}

// A conflictExplainer is a [Delivery] whose broker has a usual cause of conflicts. Kafka's source implements it.
type conflictExplainer interface {
	// ExplainConflict returns that cause and its cure, or "" if it doesn't apply to this message.
	ExplainConflict() string
}

// explain returns the reason of a refusal, with what the source knows about it.
func (d *delivery) explain(why Refusal, reason string) string {
	if why != Conflict || d.conflicts == nil {
		return reason
	}
	if cause := d.conflicts.ExplainConflict(); cause != "" {
		return reason + ": " + cause
	}
	return reason
}

// canVanish reports whether a failing message needs a provisional letter, unless the user wants it dropped. A
// dead-letter destination doesn't replace that: a broker can delete a message to make room, or while no consumer runs.
// Only a job keeps its payload.
func (d *delivery) canVanish() bool { return !d.isJob() }

// isLastChance reports whether the broker may never deliver the message again.
func (d *delivery) isLastChance() bool { return d.hold != nil && d.hold.MayNotComeAgain(0) }

// excuse tells the loop that the message is not to blame for the end of this try. The loop then keeps the delivery if
// giving it back would use up one of a limited number.
func (d *delivery) excuse() {
	if d.hold != nil {
		d.hold.Excuse()
	}
}

// withOrigin returns the context for all functions of the user that are called for the delivery. What they record or
// send has this cause. If the delivery is a job, what they send belongs to its tenant, and has its metadata.
func (d *delivery) withOrigin(ctx context.Context, cause countersign.Subject) context.Context {
	if j := d.job; j != nil {
		ctx = datasubject.WithTenant(meta.With(ctx, j.Meta), j.Scope.EventStore, j.Scope.Namespace)
	}
	return countersign.WithCause(d.withLabel(ctx), cause)
}

// withLabel returns a context with the data subject that the handler has named for the delivery, or will name. The
// delivery keeps that, because its dead letter can be stored after the try. Until then, a job has its own subject.
func (d *delivery) withLabel(ctx context.Context) context.Context {
	label := datasubject.Of(ctx)
	if j := d.job; j != nil {
		label = datasubject.LabelToPassOn(j.Label, j.Scope.EventStore, j.Scope.Namespace)
	}
	return datasubject.WithSlot(ctx, label, &d.dataSubject)
}

// restoreSubject names the data subject that is stored with a delivery's evidence, because its handler may not run
// again. ctx must come from [delivery.withLabel].
func restoreSubject(ctx context.Context, admitted Admitted) {
	if stored := datasubject.Parse(admitted.Label); stored.Subject != "" {
		datasubject.SlotOf(ctx).Fill(datasubject.Label{Subject: stored.Subject, Tenant: datasubject.Of(ctx).Tenant})
	}
}

// withTenant returns the logger for lines about the delivery. If that is a job, they name its tenant.
func (d *delivery) withTenant(log *slog.Logger) *slog.Logger {
	if d.job != nil {
		return jobhost.WithTenant(log, d.job.Scope)
	}
	return log
}

// A heldDelivery is a delivery whose answers go through the loop that holds it. The loop holds all deliveries of
// [Once], and those of a gate that a broker can lose or must keep in order. That includes all deliveries of a source
// that is no [LimitedSource], except jobs. A heldDelivery implements [receiver.Handler].
type heldDelivery struct {
	receiver.Held
	*delivery
	consumer *consumer

	logContext logging.Context // the context that the handler of Once has in the current try
	handledAs  string          // the key that the handler of Once got
	failures   int             // of that handler, with this delivery
	errorText  string          // of its latest failure, for the dead letter
	newKey     string          // of a replay: see [findNewKey]
	isSpared   bool            // it is the replay of a letter to which the watermark of that handler does not apply

	telemetry countersign.Telemetry // nil, or continues the operation that a batch of [OnceAll] has begun

	hasTriedToEnd bool // see [task.skipLastDelivery]
}

func newHeldDelivery(c *consumer, original Delivery, m Message) *heldDelivery {
	h := &heldDelivery{delivery: newDelivery(original, m), consumer: c, handledAs: m.Key}
	h.hold, h.broker = h, h
	return h
}

func (h *heldDelivery) Message() Message { return h.message }

func (h *heldDelivery) Try(ctx context.Context) {
	payload := h.message.Payload
	if h.message.needsTurn() { // it is needed again if the handler changes it and fails
		h.message.Payload = bytes.Clone(payload)
	}
	h.consumer.handle(ctx, h.delivery)
	h.message.Payload = payload
}

func (h *heldDelivery) CountTry() { h.message.ReceiveCount = max(h.message.ReceiveCount, 1) + 1 }

func (h *heldDelivery) SetDeadline(deadline time.Time) { h.message.Deadline = deadline }

func (h *heldDelivery) MustStay(ctx context.Context, isOutage bool) bool {
	return h.consumer.recorder.mustStay(ctx, h, isOutage)
}

func (h *heldDelivery) IsNextUntried() bool { return h.consumer.recorder.isNextUntried(h) }

func (h *heldDelivery) Retire(ctx context.Context, reason string) error {
	return h.consumer.retire(h.withLabel(ctx), h, Exhausted, reason)
}

func (h *heldDelivery) StoreCopy(ctx context.Context) error {
	return h.consumer.recorder.storeCopy(h.withLabel(ctx), h)
}

func (h *heldDelivery) ID() string { return keys.Identity(h.message.ID) }

func (h *heldDelivery) Subject() countersign.Subject { return h.consumer.subjectOf(h.message) }
