package ops

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/operator"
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
	// because these can change at any time.
	Seen string

	Evidence string // for [Found]: the id under which the other system knows the effect
	DryRun   bool   // do everything in a transaction, and roll it back
}

// Do carries out a decision, and returns how the record is after that. If the store refuses it, the error matches
// [countersign.ErrRefused], or one of the other kinds if it can succeed later.
func Do(ctx context.Context, db store.Backend, d Decision) (Item, error) {
	if err := check(ctx, db); err != nil {
		return Item{}, err
	}
	kind, names, err := d.Subject.Parse()
	if err != nil {
		return Item{}, err
	}
	act := acts[kind][d.Action]
	switch {
	case act == nil:
		return Item{}, &countersign.MalformedError{Field: "action", Reason: fmt.Sprintf("%.40q is not possible for %s", string(d.Action), d.Subject)}
	case d.Reason == "":
		return Item{}, &countersign.MalformedError{Field: "reason", Reason: "is empty"}
	case !d.DryRun:
		return d.carryOut(ctx, db, act, names)
	}
	var item Item
	err = store.Atomically(operator.WithDryRun(ctx), db, func(ctx context.Context, tx store.Backend) (err error) {
		if item, err = d.carryOut(ctx, tx, act, names); err == nil {
			err = errDryRun
		}
		return err
	})
	if errors.Is(err, errDryRun) {
		return item, nil
	}
	return Item{}, err
}

var errDryRun = errors.New("ops: nothing is to be changed")

func (d Decision) carryOut(ctx context.Context, db store.Backend, act func(context.Context, store.Backend, Decision, []string) error, names []string) (Item, error) {
	if err := act(ctx, db, d, names); err != nil {
		return Item{}, err
	}
	t := newTeller(db, false)
	if _, err := t.tell(ctx, d.Subject); err != nil { // it is done all the same
		return Item{Subject: d.Subject}, nil //nolint:nilerr // see above
	}
	item := t.story.Items[0]
	if d.Action == Erase { // a job's own state does not say so
		item.State = stateErased
		item.Error = ""
	}
	return item, nil
}

// acts are all actions, by the kind of their subjects. names are those of the subject.
var acts = map[string]map[Action]func(ctx context.Context, db store.Backend, d Decision, names []string) error{
	countersign.JobSubject:       {Retry: settleJob, Cancel: settleJob, Erase: eraseJob},
	countersign.MessageSubject:   {Erase: eraseMessage},
	countersign.EffectSubject:    {Retry: resolveEffect, Skip: resolveEffect},
	countersign.PartitionSubject: {Retry: retryPartition, Skip: retryPartition},
	countersign.DeliverySubject:  {Found: resolveDelivery, Absent: resolveDelivery, GiveUp: resolveDelivery},
	countersign.TriggerSubject:   {Pause: configureTrigger, Resume: configureTrigger},
	countersign.OwnerSubject:     {Close: endOwner, Erase: endOwner},
}

func settleJob(ctx context.Context, db store.Backend, d Decision, names []string) error {
	found, err := db.FindOccurrences(ctx, occurrence.FindOccurrences{ID: names[0]})
	if err != nil {
		return err
	}
	if len(found) == 0 {
		return &UnknownSubjectError{Subject: d.Subject}
	}
	if d.Action == Retry {
		_, err = db.RetryQuarantined(ctx, occurrence.RetryQuarantined{Scope: found[0].Scope, ID: names[0], Operator: d.Operator, Reason: d.Reason})
	} else {
		_, err = db.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: found[0].Scope, ID: names[0], Operator: d.Operator, Reason: d.Reason})
	}
	return err
}

func resolveEffect(ctx context.Context, db store.Backend, d Decision, names []string) error {
	resolve := db.RetryParked
	if d.Action == Skip {
		resolve = db.SkipParked
	}
	_, err := resolve(ctx, relay.ResolveParked{Owner: names[0], EffectID: names[1], Operator: d.Operator, Reason: d.Reason})
	return err
}

func observerOf(names []string) eventlog.ObserverKey {
	return eventlog.ObserverKey{Sequence: eventlog.Sequence{Namespace: countersign.Namespace{EventStore: names[0], Name: names[1]}, Name: names[2]}, Name: names[3]}
}

var errNotSeen = &countersign.MalformedError{Field: "seen", Reason: "is missing: it says what you have looked at, as List and Show return it"}

func retryPartition(ctx context.Context, db store.Backend, d Decision, names []string) error {
	req := eventlog.RetryPartition{Key: observerOf(names), Source: names[4], Operator: d.Operator, Reason: d.Reason}
	if d.Action == Skip {
		event, err := strconv.ParseUint(d.Seen, 10, 64)
		if err != nil {
			return errNotSeen
		}
		req.Skip, req.Event = true, event
	}
	_, err := db.RetryPartition(ctx, req)
	return err
}

func resolveDelivery(ctx context.Context, db store.Backend, d Decision, names []string) error {
	if d.Seen == "" {
		return errNotSeen
	}
	r, err := db.GetEvidence(ctx, names[0])
	switch {
	case err != nil:
		return err
	case r.Key == "":
		return &UnknownSubjectError{Subject: d.Subject}
	case deliveryItem(r).Seen != d.Seen:
		return &ChangedError{Subject: d.Subject}
	case d.Action == Found && d.Evidence == "":
		return &countersign.MalformedError{Field: "evidence", Reason: "is missing: it is the id under which the other system knows the effect"}
	}
	resolution := ack.Resolution{Record: r, Operator: d.Operator, Reason: d.Reason, Absent: d.Action == Absent, GiveUp: d.Action == GiveUp}
	if d.Action == Found {
		resolution.Evidence = d.Evidence
	}
	_, err = ack.Resolve(ctx, db, resolution)
	return err
}

func configureTrigger(ctx context.Context, db store.Backend, d Decision, names []string) error {
	_, err := db.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{
		Scope: scopeOf(names[0], names[1]), Trigger: names[2], Pause: d.Action == Pause, Resume: d.Action == Resume, Operator: d.Operator, Reason: d.Reason,
	})
	return err
}

func endOwner(ctx context.Context, db store.Backend, d Decision, names []string) error {
	end := db.CloseOwner
	if d.Action == Erase {
		end = db.EraseOwner
	}
	closing, err := end(ctx, durable.EndOwner{Owner: names[0], Operator: d.Operator, Reason: d.Reason})
	by, reason := closing.Operator, closing.Reason
	if d.Action == Erase {
		by, reason = closing.ErasedBy, closing.EraseReason
	}
	if err == nil && (by != d.Operator || reason != d.Reason) { // somebody else has done it before
		return &durable.ClosedError{Owner: names[0], Closing: closing}
	}
	return err
}
