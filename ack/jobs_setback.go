package ack

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign/ack/internal/receiver"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
)

// A consumer counts the attempts of a job itself, and gives it back to the queue after each. The queue would take that for a
// postponement, and operators would see no failure. So the release says what has happened.

// Reasons of a Nack that are no failures.
const (
	reasonInDoubt     = "nobody knows whether the effect has happened"
	reasonReserved    = "another worker has the message"
	reasonUnpublished = "the effect is not published yet"
	reasonThrottled   = "the other side has asked to slow down"
)

// noteJobFailure keeps the redacted error of a handler, if the delivery is a job. The reason of its Nack says only that it has failed.
func noteJobFailure(d Delivery, text string) {
	if j := jobOf(d); j != nil {
		j.failure = text
	}
}

// noteJobErrorText keeps what [Options].StoreErrorText allows of a handler's error, if the delivery is a job. A job never becomes a dead
// letter, so the text goes into its own error.
func noteJobErrorText(d Delivery, text string) {
	if j := jobOf(d); j != nil {
		j.errorText = text
	}
}

// keepJobErrorText says that [Options].StoreErrorText is set, if the delivery is a job.
func keepJobErrorText(d Delivery) {
	if j := jobOf(d); j != nil {
		j.keepsText = true
	}
}

// recallErrorText takes the error of an earlier delivery if this one has called no handler, as when a look-up ends the attempt. If
// the job can't be read, it only loses that text.
func (j *job) recallErrorText(ctx context.Context) {
	if !j.keepsText || j.errorText != "" {
		return
	}
	if stored, err := j.queue.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: j.Scope, ID: j.ID}); err == nil {
		j.errorText = stored.LastError
	}
}

// withErrorText returns the error that the job gets for a reason.
func (j *job) withErrorText(reason string) string {
	switch {
	case strings.Contains(reason, j.errorText): // there is none, or it is safe
		return reason
	case strings.HasPrefix(j.errorText, reason+": "): // it was recalled from a delivery with the same reason
		return j.errorText
	default:
		return reason + ": " + j.errorText
	}
}

// noteJobOutage says that the database has kept the handler from beginning, if the delivery is a job.
func noteJobOutage(d Delivery) {
	if j := jobOf(d); j != nil {
		j.isOutage.Store(true)
	}
}

// setbackOf returns what the arguments of a Nack mean for the job.
func (j *job) setbackOf(reason string, delay time.Duration) jobwait.Setback {
	switch reason {
	case reasonInDoubt:
		return jobwait.Setback{Wait: jobwait.InDoubt, Error: j.errorText}
	case "", reasonUnpublished, reasonReserved, reasonThrottled, receiver.ReasonStop:
		return jobwait.Setback{}
	}
	if delay == 0 && j.failure == "" { // it was not tried
		return jobwait.Setback{}
	}
	return jobwait.Setback{Wait: jobwait.Retrying, Error: j.withErrorText(cmp.Or(j.failure, reason)), IsOutage: reason == receiver.ReasonOutage || j.isOutage.Load()}
}
