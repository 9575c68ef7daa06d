package flow

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
)

// errContinues is what a handler returns to end its round.
var errContinues = errors.New("flow: this round is over; return this error from the handler")

// Continue ends the flow's current round, and begins the next one with a new input and an empty history. So a flow can loop for years:
//
//	return Subscription.Continue(f, state)
//
// Nothing of an ended round is undone later. Its children go on, and unread signals carry over. A round that has neither waited nor taken
// a signal lasts at least a second.
//
// Continue holds the flow if it would delete a non-zero field that this code doesn't know: one of the round's input, or
// of a signal or a result whose Go type the input contains. The flow goes on with a worker that knows the field.
func (d *Flow[In, Out]) Continue(f *Run, input In) (Out, error) {
	var none Out
	return none, d.untyped().continueWith(f, &input)
}

func (d untypedFlow) continueWith(f *Run, input any) error {
	if err := f.enter("Continue"); err != nil {
		return err
	}
	defer f.leave()
	if d.nameOrEmpty() != f.name {
		return f.holdForCode("it continues as flow %.80q: a flow can only continue as itself", d.nameOrEmpty())
	}
	text, err := encodeInput(input)
	if err == nil && len(text) > flowstore.MaxValueBytes {
		err = &countersign.LimitError{Field: "flow's input", Unit: "bytes", Limit: flowstore.MaxValueBytes, Actual: int64(len(text))}
	}
	if err != nil {
		return f.holdForCode("its next round can't begin: %v", err)
	}
	if err := f.checkLostFields(d.inputType); err != nil {
		return err
	}
	f.nextInput = text
	return errContinues
}

// isContinue reports whether an error is that of Continue, or wraps only that. One that is joined with it has gone unhandled.
func isContinue(err error) bool {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		inner := joined.Unwrap()
		return len(inner) == 1 && isContinue(inner[0])
	}
	return err == errContinues || (err != nil && isContinue(errors.Unwrap(err))) //nolint:errorlint // this walks the tree
}

// endRound follows a handler that has returned the error of Continue, and has asked for all stored steps.
func (f *Run) endRound() {
	if f.nextInput == nil {
		_ = f.holdForCode("its handler has returned the error of Continue from another run")
		return
	}
	if err := f.deletePreviousRound(); err != nil {
		_ = f.suspend(interrupted(fmt.Errorf("the previous round could not be deleted: %w", err)))
		return
	}
	f.reopenSignals()
	_ = f.suspend(verdict{Release: flowstore.Release{Continue: f.nextInput}})
}

func (f *Run) deletePreviousRound() error {
	if f.live == nil || !f.round.IsLater() {
		return nil
	}
	for cursor := ""; ; {
		var next string
		err := jobstep.Save(f.live.ctx, func(ctx context.Context) (err error) {
			next, err = f.live.store.Flows().DeletePreviousRound(ctx, f.ref, f.live.job.Lease, cursor)
			return err
		})
		if err != nil || next == "" {
			return err
		}
		cursor = next
	}
}
