package once

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/valid"
)

// An Eraser erases single answers. Every store of this library implements it; their transactions don't.
type Eraser interface {
	// EraseAnswer removes the answer to a message, or the reason of its refusal, and reports whether
	// the message has a record. The handler's name, the id, the hash of the body and the times stay,
	// so the handler does not run again. [Do] then returns an [*UnreadableAnswerError] that matches
	// [ErrErased], or a [*RefusedError] without a reason.
	//
	// The erasure is listed in the audit log, once. You can repeat the request after any error.
	EraseAnswer(ctx context.Context, req EraseAnswer) (found bool, err error)
}

// EraseAnswer is the request of [Eraser.EraseAnswer].
type EraseAnswer struct {
	Handler  string
	ID       string // of the message
	Operator string // who erases the answer
	Reason   string // for the audit log; it can be empty
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a [*countersign.LimitError].
func (r EraseAnswer) Check() error {
	if err := (Key{Handler: r.Handler, ID: r.ID}).Check(); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("operator", r.Operator); err != nil {
		return err
	}
	return valid.Text("reason", r.Reason, audit.MaxReasonBytes)
}

// ErrErased is the cause of an [*UnreadableAnswerError] after [Eraser.EraseAnswer], or after retention has left only
// the id of a message. It matches [countersign.ErrRefused].
var ErrErased = fmt.Errorf("once: the answer was erased: %w", countersign.ErrRefused)
