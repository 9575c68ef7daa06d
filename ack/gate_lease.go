package ack

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/runner"
)

// keepRenewing keeps the message reserved until stopRenewing is called. t.ctx then ends with the reservation.
func (t *task) keepRenewing() {
	t.ctx, t.lease = runner.Hold(t.stopped, t.asked, runner.Terms{
		Length:  t.c.lease(),
		Renew:   t.renew,
		Expired: func(err error) error { return &LeaseExpiredError{Key: t.key, Err: err} },
	})
}

// stopRenewing undoes keepRenewing, if that was called. It leaves the record as it is.
func (t *task) stopRenewing() {
	if t.lease != nil {
		t.lease.Close()
		t.ctx, t.lease = t.stopped, nil
	}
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
	if err := t.delivery.broker.Extend(ctx); err != nil {
		t.log.WarnContext(ctx, "ack: the broker did not extend a delivery", "error", t.c.redact(err))
	}
	return nil
}
