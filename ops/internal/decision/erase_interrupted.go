package decision

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// ownerCheckTimeout limits the look at an owner after its erasure was interrupted.
const ownerCheckTimeout = 2 * time.Second

// explainInterruption corrects the error of an erasure whose context has ended. An erasure takes several requests, and
// the error of the last one can say that nothing was written.
func explainInterruption(ctx context.Context, v *record.View, d model.Decision, err error) error {
	if d.Action != model.Erase || ctx.Err() == nil || !errors.Is(err, ctx.Err()) {
		return err
	}
	interrupted := &interruptedError{subject: d.Subject, progress: "may have begun", cause: ctx.Err(), err: err}
	kind, names, _ := d.Subject.Parse() // the decision was checked
	if kind != countersign.OwnerSubject || reserved.IsOwner(names[0]) {
		return interrupted
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), ownerCheckTimeout)
	defer cancel()
	switch _, owner, readErr := v.ReadOwner(ctx, names[0]); {
	case readErr != nil:
	case owner.Closed:
		interrupted.progress = "has begun and has closed the owner for good"
	case !errors.Is(err, countersign.ErrUnknownOutcome): // closing is the first step
		return err
	}
	return interrupted
}

// An interruptedError replaces the text of the store's error, and keeps its kind.
type interruptedError struct {
	subject  countersign.Subject
	progress string
	cause    error // of the context
	err      error // of the store
}

func (e *interruptedError) Error() string {
	return fmt.Sprintf("the erasure of %s %s, but it was interrupted (%v): run it again, and the second run finishes it",
		e.subject, e.progress, e.cause)
}

func (e *interruptedError) Unwrap() error { return e.err }
