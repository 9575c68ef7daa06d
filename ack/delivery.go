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

// A heldDelivery is a [Delivery] whose answers go through the loop that holds it. It implements [receiver.Handler].
type heldDelivery struct {
	receiver.Held
	consumer *consumer
	original Delivery // of the source
	message  Message  // of the current try

	handledAs string // the key that the handler of Once got
	failures  int    // of that handler, with this delivery
	errorText string // of its latest failure, for the dead letter
	isSpared  bool   // it is the replay of a letter to which the watermark of that handler does not apply

	dataSubject datasubject.Slot // see [withLabel]
	logContext  logging.Context  // the context that the handler of Once has in the current try

	wasAttempted  atomic.Bool // the handler of a gate has begun with this delivery
	hasTriedToEnd bool        // see [Gate.endsUntried]
}

// heldOf returns the delivery of a gate's task as the loop holds it, or nil.
func heldOf(d Delivery) *heldDelivery {
	if rekeyed, ok := d.(rekeyedDelivery); ok {
		return heldOf(rekeyed.Delivery)
	}
	h, _ := d.(*heldDelivery)
	return h
}

func (h *heldDelivery) Message() Message { return h.message }

func (h *heldDelivery) Try(ctx context.Context) {
	payload := h.message.Payload
	if h.message.needsTurn() { // it is needed again if the handler changes it and fails
		h.message.Payload = bytes.Clone(payload)
	}
	h.consumer.handle(ctx, h)
	h.message.Payload = payload
}

func (h *heldDelivery) CountTry() { h.message.ReceiveCount = max(h.message.ReceiveCount, 1) + 1 }

func (h *heldDelivery) SetDeadline(deadline time.Time) { h.message.Deadline = deadline }

func (h *heldDelivery) Retire(ctx context.Context, reason string) error {
	return h.consumer.retire(withLabel(ctx, h), h, Exhausted, reason)
}

func (h *heldDelivery) StoreCopy(ctx context.Context) error {
	return h.consumer.recorder.storeCopy(withLabel(ctx, h), h)
}

func (h *heldDelivery) ID() string { return keys.Identity(h.message.ID) }

func (h *heldDelivery) Subject() countersign.Subject { return h.consumer.subjectOf(h.message) }

// withOrigin returns the context for all functions of the user that are called for a delivery. What they record or send has this
// cause. If the delivery is a job, what they send belongs to its tenant, and has its metadata.
func withOrigin(ctx context.Context, cause countersign.Subject, d Delivery) context.Context {
	if j := jobOf(d); j != nil {
		ctx = datasubject.WithTenant(meta.With(ctx, j.Meta), j.Scope.EventStore, j.Scope.Namespace)
	}
	return countersign.WithCause(withLabel(ctx, d), cause)
}

// withLabel returns a context with the data subject that the handler has named for a delivery, or will name. A held delivery keeps
// that, because its dead letter can be stored after the try. Until then, a job has its own subject.
func withLabel(ctx context.Context, d Delivery) context.Context {
	label := datasubject.Of(ctx)
	if j := jobOf(d); j != nil {
		label = datasubject.LabelToPassOn(j.Label, j.Scope.EventStore, j.Scope.Namespace)
	}
	if h := heldOf(d); h != nil {
		return datasubject.WithSlot(ctx, label, &h.dataSubject)
	}
	return datasubject.WithSlot(ctx, label, new(datasubject.Slot))
}

// restoreSubject names the data subject that is stored with a delivery's evidence, because its handler may not run
// again. ctx must come from [withLabel].
func restoreSubject(ctx context.Context, admitted Admitted) {
	if stored := datasubject.Parse(admitted.Label); stored.Subject != "" {
		datasubject.SlotOf(ctx).Fill(datasubject.Label{Subject: stored.Subject, Tenant: datasubject.Of(ctx).Tenant})
	}
}

// withTenantOf returns the logger for lines about a delivery. If that is a job, they name its tenant.
func withTenantOf(log *slog.Logger, d Delivery) *slog.Logger {
	if j := jobOf(d); j != nil {
		return jobhost.WithTenant(log, j.Scope)
	}
	return log
}
