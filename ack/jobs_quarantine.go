package ack

import (
	"context"
	"errors"

	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
)

// A message that its handler refuses is acknowledged, because its sender has to deal with that. A job has no sender, so a refused one
// is quarantined, as by a worker.

// withJobRefusal returns the error of a gate's handler, marked with [Never] if it refuses a job.
func withJobRefusal(d Delivery, err error) error {
	if isJob(d) && jobstep.IsHopeless(err) {
		return Never(err)
	}
	return err
}

// quarantineRefusedJob rejects a delivery if it is a job whose answer is a refusal, and reports whether it is.
func (c *onceConsumer[Answer, T]) quarantineRefusedJob(ctx context.Context, d *heldDelivery, outcome error) bool {
	refusal, isRefused := errors.AsType[*once.RefusedError](outcome)
	if !isRefused || !isJob(d) {
		return false
	}
	told := receiver.CallBroker(ctx, func(ctx context.Context) error { return d.Reject(ctx, refusal.Error()) })
	c.logger(d.message).WarnContext(ctx, "ack: a message has failed", "outcome", "rejected", "error", Contract{}.redact(refusal))
	c.logBrokerError(ctx, d.message, "rejected", told)
	return true
}

func isJob(d Delivery) bool { return jobOf(d) != nil }

// jobOf returns the job that a delivery is, or nil.
func jobOf(d Delivery) *job {
	if held := heldOf(d); held != nil {
		d = held.original
	}
	j, _ := d.(*job)
	return j
}

// logQuarantine logs if a request has quarantined the job. The consumer logs the reason, because it knows what to redact.
func (j *job) logQuarantine(result occurrence.Settled) {
	if result.State == occurrence.Quarantined {
		jobhost.Quarantine{Scope: j.Scope, ID: j.ID, Trigger: j.Trigger, IdempotencyID: j.IdempotencyID, Attempt: j.Attempt, Meta: j.Meta}.Log(j.log)
	}
}
