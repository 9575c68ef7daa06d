package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/operating/selection"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

var (
	errNoReason   = &countersign.MalformedError{Field: "reason", Reason: "is empty"}
	errNoEvidence = &countersign.MalformedError{Field: "evidence", Reason: "is missing: it is the id under which the other system knows the effect"}
	errDryRun     = errors.New("ops: nothing is to be changed")
)

// act returns what carries out the decision, and the names of its subject.
func (d Decision) act() (act, []string, error) {
	kind, names, err := d.Subject.Parse()
	if err != nil {
		return nil, nil, err
	}
	carryOut := acts[kind][d.Action]
	switch {
	case carryOut == nil:
		return nil, nil, &countersign.MalformedError{Field: "action", Reason: fmt.Sprintf("%.40q is not possible for %s", string(d.Action), d.Subject)}
	case d.Reason == "":
		return nil, nil, errNoReason
	case d.Operator == reserved.Application: // its cancellations are not in the audit log
		return nil, nil, &countersign.MalformedError{Field: "operator", Reason: "is reserved for the application's own code: use your name"}
	}
	return carryOut, names, d.checkOutcome()
}

// checkSeen refuses a decision about a job or an effect that has changed. The acts of the other kinds do that themselves. One that has
// ended has no mark, and the store says what became of it.
func (l *look) checkSeen(ctx context.Context, d Decision) error {
	kind, _, _ := d.Subject.Parse()
	if d.Seen == "" || kind != countersign.JobSubject && kind != countersign.EffectSubject {
		return nil
	}
	now, err := l.read(ctx, d.Subject)
	if err == nil && now.Seen != "" && !selection.IsAsSeen(string(d.Action), d.Seen, now.Seen) {
		return &ChangedError{Subject: d.Subject}
	}
	return err
}

// do carries out a decision, and then calls after, which can be nil. In a dry run, after still sees the change.
func (l *look) do(ctx context.Context, d Decision, after func(context.Context, *look)) error {
	carryOut, names, err := d.act()
	if err != nil {
		return err
	}
	body := func(ctx context.Context, l *look) error {
		err := carryOut(ctx, l, d, names)
		if err == nil && after != nil {
			after(ctx, l)
		}
		return err
	}
	if !d.DryRun {
		return body(ctx, l)
	}
	err = store.Atomically(ctx, l.db, func(ctx context.Context, tx store.Backend) error {
		inTx, err := newLook(ctx, tx)
		if err != nil {
			return err
		}
		inTx.places = l.places
		return cmp.Or(body(ctx, inTx), errDryRun)
	})
	if errors.Is(err, errDryRun) {
		return nil
	}
	return err
}

// readAfter returns a record after a decision. If it can't be read, the decision is done all the same.
func (l *look) readAfter(ctx context.Context, d Decision) Item {
	now, err := l.reader.Now(ctx)
	if err != nil {
		return Item{Subject: d.Subject}
	}
	l.now = now
	item, err := l.read(ctx, d.Subject)
	if err != nil {
		item = Item{Subject: d.Subject}
	}
	if d.Action == Erase { // a job's own state does not say so
		item.State = stateErased
		item.Error = ""
	}
	return item
}

// checkForAll returns what would be wrong with the decision for each of n records.
func (d Decision) checkForAll(n int) error {
	isKnown := false
	for _, ofKind := range acts {
		isKnown = isKnown || ofKind[d.Action] != nil
	}
	switch {
	case !isKnown:
		return &countersign.MalformedError{Field: "action", Reason: fmt.Sprintf("%.40q is unknown", string(d.Action))}
	case d.Reason == "":
		return errNoReason
	case d.Action == Found && n > 1:
		return &countersign.MalformedError{Field: "action", Reason: "needs the evidence of each delivery: decide about them one by one"}
	case d.Action == Found && d.Evidence == "":
		return errNoEvidence
	}
	return cmp.Or(countersign.CheckIdentity("operator", d.Operator), countersign.CheckText("reason", d.Reason, occurrence.MaxErrorBytes), d.checkOutcome())
}

// isRefusal reports whether an error is about one record, so that others can still be done.
func isRefusal(err error) bool {
	_, isPending := errors.AsType[*durable.PendingEffectsError](err)
	_, isReserved := errors.AsType[*ack.ReservedError](err)
	return isPending || isReserved || errors.Is(err, countersign.ErrRefused) || errors.Is(err, countersign.ErrConflict)
}

// A notOfferedError says why a record does not offer an action.
type notOfferedError struct {
	action Action
	item   Item
}

func (e *notOfferedError) Error() string {
	if e.action == Cancel && slices.Contains(e.item.Actions, Abort) {
		return "It is a flow: undo it, or abort it to undo nothing."
	}
	return cmp.Or(e.item.Note, fmt.Sprintf("It is %s, and does not offer %s.", e.item.State, e.action))
}

func (e *notOfferedError) Is(target error) bool { return target == countersign.ErrRefused }
