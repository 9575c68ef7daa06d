package ack

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/valid"
)

// A Handler does what a message asks for, and returns the evidence. It can't acknowledge. An error means:
//
//   - [NotDone], [NotReached]: this attempt has certainly had no effect. The message comes again, until no attempts are left.
//   - [Never]: the same, and no attempt can help.
//   - Any other error of an external effect: nobody knows. It is looked up, and never repeated blindly. Of the other
//     effects it is like NotDone.
//
// Mark an error with [Safe] to keep its text. A panic is an error, too. ctx ends with the reservation of the message. Evidence that the handler returns later is still stored,
// unless somebody else has reserved the message since, or the store is closed.
type Handler func(ctx context.Context, a *Attempt) (Evidence, error)

// Evidence says how an effect can be proved.
type Evidence struct {
	ID        string // under which the system that decides knows the effect: the id of a charge, of a row, of a commit
	Reference string // to a commit in your database that knows ID, if the handler has made one
	Handoff   string // instead of ID: what was committed to an outbox, as [EffectID] names it
}

// check returns an error unless the ledger can store the ID and the reference.
func (e Evidence) check() error {
	return errors.Join(countersign.CheckIdentity("evidence", e.ID), valid.Text("reference", e.Reference, countersign.MaxIdentityBytes))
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

// NotDone marks an error after which this call has certainly had no effect: the other system has refused it. That says nothing about
// an earlier call whose answer was lost: the effect then stays uncertain, and the idempotency key stays the same. NotDone(nil) is nil.
func NotDone(err error) error { return runner.NotDone(err) }

// NotReached marks an error after which this call has certainly not reached the other system: nobody has accepted the connection. If an
// earlier call may have, the effect stays uncertain. NotReached(nil) is nil.
func NotReached(err error) error { return NotDone(err) }

// Never marks an error after which the effect has certainly not happened, and no other attempt can help. Like [NotDone], it
// does not end the doubt about an earlier call. Never(nil) is nil.
func Never(err error) error { return runner.Never(err) }

// Safe marks an error whose text has no secret and no personal data. That text becomes the reason in the ledger, in a dead letter and in
// the log, without what is wrapped around it. Of other errors only the type is kept, unless the contract has Redact. Combine it with
// the other marks, as in Never(Safe(err)). Safe(nil) is nil.
func Safe(err error) error { return errtext.Safe(err) }

// redact returns the text of an error as it can be stored and logged.
func (c Contract) redact(err error) string {
	err = runner.WithoutMarks(err)
	if c.Redact != nil {
		return repeat.ErrorText(c.Redact(errtext.WithoutURLSecrets(err)), MaxReasonBytes)
	}
	text, _ := errtext.Describe(err)
	return repeat.ErrorText(text, MaxReasonBytes)
}

// maxErrorTextBytes limits the text of an error in a dead letter.
const maxErrorTextBytes = 4 << 10

// errorTextOf returns what a dead letter keeps of a handler's error: see [Options].StoreErrorText.
func (o Options) errorTextOf(err error, c Contract) string {
	if !o.StoreErrorText {
		return ""
	}
	text := errtext.WithoutURLSecrets(err)
	if c.Redact != nil {
		text = c.Redact(text)
	}
	return repeat.ErrorText(text, maxErrorTextBytes)
}
