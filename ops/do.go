package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/operating/selection"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

// A Decision is what an operator wants to be done.
type Decision struct {
	Action   Action
	Subject  countersign.Subject
	Operator string // who decides; the caller must have authenticated them
	Reason   string // required

	// Seen is that of the [Item] that the operator has looked at. It is required to skip an event of a partition and to decide about a delivery,
	// because these can change at any time. For a job or an effect it is optional.
	//
	// A job or an effect that was retrying is still as it was seen after further failures: for [Run] whatever their errors are, and for
	// [Cancel], [Undo] and [Abort] if its error is in the same group and no attempt is under way. A stored step, a sleep or a
	// postponement is always a change.
	Seen string

	Evidence string // for [Found]: the id under which the other system knows the effect
	DryRun   bool   // do everything in a transaction, and roll it back

	// These are for [GiveOutcome]. Step is the name of a step: see [Story].OpenSteps. It gets either a result or a final error, which
	// says that it has had no effect. With neither, the decision says that the undo of the step was done by hand.
	Step    string
	Result  string // as JSON
	Failure string // the name that flow.NewError has got, so that errors.Is finds it in the handler
}

var (
	errNoReason   = &countersign.MalformedError{Field: "reason", Reason: "is empty"}
	errNoEvidence = &countersign.MalformedError{Field: "evidence", Reason: "is missing: it is the id under which the other system knows the effect"}
	errDryRun     = errors.New("ops: nothing is to be changed")
)

// Do carries out a decision, and returns how the record is after that. If the store refuses it, the error matches
// [countersign.ErrRefused], or one of the other kinds if it can succeed later. If the record is not as it was seen, the error is a
// [*ChangedError]. [Cancel] is refused for a flow, because it would undo nothing: choose [Undo] or [Abort].
func Do(ctx context.Context, db store.Backend, d Decision) (Item, error) {
	if err := check(ctx, db); err != nil {
		return Item{}, err
	}
	if _, _, err := d.act(); err != nil {
		return Item{}, err
	}
	l, err := newLook(ctx, db)
	if err != nil {
		return Item{}, err
	}
	if err := l.checkSeen(ctx, d); err != nil {
		return Item{}, err
	}
	if err := l.checkCancel(ctx, d); err != nil {
		return Item{}, err
	}
	var item Item
	err = l.do(ctx, d, func(ctx context.Context, l *look) { item = l.readAfter(ctx, d) })
	if err != nil {
		return Item{}, err
	}
	return item, nil
}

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

// An act carries out a decision. names are those of its subject.
type act func(ctx context.Context, l *look, d Decision, names []string) error

// acts are all actions, by the kind of their subjects.
var acts = map[string]map[Action]act{
	countersign.JobSubject: {
		Retry: settleJob, Cancel: settleJob, Run: runJob, Erase: eraseJob,
		Undo: undoFlow, Abort: settleJob, GiveOutcome: giveOutcome, Dismiss: dismissSignals,
	},
	countersign.MessageSubject:   {Erase: eraseMessage},
	countersign.EffectSubject:    {Retry: resolveEffect, Skip: resolveEffect, Run: sendNow, Erase: eraseEffect},
	countersign.PartitionSubject: {Retry: retryPartition, Skip: retryPartition, Erase: erasePartition},
	countersign.ScheduleSubject:  {Erase: eraseSchedule},
	countersign.DeliverySubject:  {Found: resolveDelivery, Absent: resolveDelivery, GiveUp: resolveDelivery, Erase: eraseDelivery},
	countersign.TriggerSubject:   {Pause: configureTrigger, Resume: configureTrigger},
	countersign.OwnerSubject:     {Close: endOwner, Erase: endOwner},
}

func settleJob(ctx context.Context, l *look, d Decision, names []string) error {
	job, err := l.requireJob(ctx, names[0])
	if err != nil {
		return err
	}
	if d.Action == Retry {
		_, err = l.db.RetryQuarantined(ctx, occurrence.RetryQuarantined{Scope: job.Scope, ID: job.ID, Operator: d.Operator, Reason: d.Reason, DryRun: d.dryRun()})
	} else {
		_, err = l.db.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: job.Scope, ID: job.ID, Operator: d.Operator, Reason: d.Reason, DryRun: d.dryRun()})
	}
	return err
}

func runJob(ctx context.Context, l *look, d Decision, names []string) error {
	waker, ok := l.db.(occurrence.Waker)
	if !ok {
		return unsupported(l.db, "WakeOccurrence")
	}
	job, err := l.requireJob(ctx, names[0])
	if err != nil {
		return err
	}
	_, err = waker.WakeOccurrence(ctx, occurrence.WakeOccurrence{Scope: job.Scope, ID: job.ID, Operator: d.Operator, Reason: d.Reason, DryRun: d.dryRun()})
	return err
}

func resolveEffect(ctx context.Context, l *look, d Decision, names []string) error {
	resolve := l.db.RetryParked
	if d.Action == Skip {
		resolve = l.db.SkipParked
	}
	_, err := resolve(ctx, relay.ResolveParked{Owner: names[0], EffectID: names[1], Operator: d.Operator, Reason: d.Reason})
	if _, isNotParked := errors.AsType[*relay.NotParkedError](err); !isNotParked || d.Action != Retry {
		return err
	}
	if e, readErr := l.readEffect(ctx, names[0], names[1]); readErr == nil && e.IsDelayed {
		return fmt.Errorf("%w: it is tried again by itself; to send it now, use the action run", err)
	}
	return err
}

var errNotSeen = &countersign.MalformedError{Field: "seen", Reason: "is missing: it says what you have looked at, as List and Show return it"}

func retryPartition(ctx context.Context, l *look, d Decision, names []string) error {
	req := eventlog.RetryPartition{Key: observerOf(names), Source: names[4], Operator: d.Operator, Reason: d.Reason}
	if d.Action == Skip {
		event, err := strconv.ParseUint(d.Seen, 10, 64)
		if err != nil {
			return errNotSeen
		}
		req.Skip, req.Event = true, event
	}
	_, err := l.db.RetryPartition(ctx, req)
	return err
}

func resolveDelivery(ctx context.Context, l *look, d Decision, names []string) error {
	if d.Seen == "" {
		return errNotSeen
	}
	r, err := l.db.GetEvidence(ctx, names[0])
	switch {
	case err != nil:
		return err
	case r.Key == "":
		return &UnknownSubjectError{Subject: d.Subject}
	case deliveryItem(r).Seen != d.Seen:
		return &ChangedError{Subject: d.Subject}
	case d.Action == Found && d.Evidence == "":
		return errNoEvidence
	}
	resolution := ack.Resolution{Record: r, Operator: d.Operator, Reason: d.Reason, Absent: d.Action == Absent, GiveUp: d.Action == GiveUp}
	if d.Action == Found {
		resolution.Evidence = d.Evidence
	}
	_, err = ack.Resolve(ctx, l.db, resolution)
	return err
}

func configureTrigger(ctx context.Context, l *look, d Decision, names []string) error {
	_, err := l.db.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{
		Scope: scopeOf(names[0], names[1]), Trigger: names[2], Pause: d.Action == Pause, Resume: d.Action == Resume, Operator: d.Operator, Reason: d.Reason,
	})
	return err
}

func endOwner(ctx context.Context, l *look, d Decision, names []string) error {
	end := l.db.CloseOwner
	if d.Action == Erase {
		end = l.db.EraseOwner
	}
	closing, err := end(ctx, durable.EndOwner{Owner: names[0], Operator: d.Operator, Reason: d.Reason, DryRun: d.dryRun()})
	by, reason := closing.Operator, closing.Reason
	if d.Action == Erase {
		by, reason = closing.ErasedBy, closing.EraseReason
	}
	if err == nil && (by != d.Operator || reason != d.Reason) { // somebody else has done it before
		return &durable.ClosedError{Owner: names[0], Closing: closing}
	}
	return err
}
