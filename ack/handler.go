package ack

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/internal/runner"
)

// A Handler does what a message asks for, and returns the evidence. It can't acknowledge. An error means:
//
//   - [NotDone], [NotReached]: the effect has certainly not happened. The message comes again, until no attempts are left.
//   - [Never]: the same, and no attempt can help.
//   - Any other error of an external effect: nobody knows. It is looked up, and never repeated blindly. Of the other
//     effects it is like NotDone.
//
// A panic is an error, too. ctx ends with the reservation of the message.
type Handler func(ctx context.Context, a *Attempt) (Evidence, error)

// Evidence says how an effect can be proved.
type Evidence struct {
	ID        string // under which the system that decides knows the effect: the id of a charge, of a row, of a commit
	Reference string // to a commit in your database that knows ID, if the handler has made one
	Handoff   string // instead of ID: what was committed to an outbox, as [EffectID] names it
}

// An Attempt is a message that is to be handled.
type Attempt struct {
	Message
	Number        int    // 1 for the first one
	ProviderKey   string // the idempotency key to send along to another system, for ExternalWithKey. It is stored before the handler begins
	OutputVersion uint64 // of a reproducible effect: don't replace an output with a greater one

	task  *task
	first *AdmitDelivery // the admission that [Atomic] commits together with the effect; otherwise nil
}

// Progress reports that the handler is still making progress. The gate extends a reservation only after such a report.
func (a *Attempt) Progress() {
	if a != nil && a.task != nil {
		a.task.progress.Store(true)
	}
}

type notDone struct {
	err        error
	notReached bool
}

func (e *notDone) Error() string { return fmt.Sprint(e.err) }
func (e *notDone) Unwrap() error { return e.err }

// NotDone marks an error after which the effect has certainly not happened: the other system has refused the call. If that call was
// a repetition, the refusal also counts for the call before, because both have the same idempotency key. NotDone(nil) is nil.
func NotDone(err error) error {
	if err == nil {
		return nil
	}
	return &notDone{err: err}
}

// NotReached marks an error after which this call has certainly not reached the other system: nobody has accepted the connection. If an
// earlier call may have, the effect stays uncertain. NotReached(nil) is nil.
func NotReached(err error) error {
	if err == nil {
		return nil
	}
	return &notDone{err: err, notReached: true}
}

// Never marks an error after which the effect has certainly not happened, and no other attempt can help. Never(nil) is nil.
func Never(err error) error { return runner.Never(err) }
