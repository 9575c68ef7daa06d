package ops

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
)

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

// sendNow ends the delay of an effect whose last attempt has failed. Like a job, one that is due already needs nothing.
func sendNow(ctx context.Context, l *look, d Decision, names []string) error {
	owner, id := names[0], names[1]
	subject := countersign.NewSubject(countersign.EffectSubject, owner, id) // the decision can spell it in another way
	p, err := inspect.ReachOutbox(ctx, l.db, owner, id)
	if port.IsHidden(err) {
		err = unsupported(l.db, "ending the delay of an outbox message")
	}
	if err != nil {
		return err
	}
	result, err := p.EndEffectDelay(ctx, owner, id, audit.Act{Operator: d.Operator, Reason: d.Reason, Action: string(Run), Subject: subject})
	switch {
	case err != nil || result.Outcome == inspect.DelayEnded:
		return err
	case result.Outcome == inspect.EffectIsUnknown:
		return &UnknownSubjectError{Subject: subject}
	case result.Outcome == inspect.EffectIsDue:
		return nil
	case d.Seen != "" && result.Outcome != inspect.EffectIsLeased: // it was retrying when the operator looked
		return &ChangedError{Subject: subject}
	}
	return &notOfferedError{Run, Item{Note: whyNotSentNow(owner, result)}}
}

// whyNotSentNow says why an effect has no delay that an operator could end.
func whyNotSentNow(owner string, result inspect.DelayResult) string {
	switch result.Outcome {
	case inspect.EffectIsLeased:
		return "A relay is sending it or an earlier message right now. Try again if that fails."
	case inspect.EffectIsBehind:
		first := countersign.NewSubject(countersign.EffectSubject, owner, result.First)
		return fmt.Sprintf("It waits behind %s, because their order is kept. Send that one now, and this one follows.", first)
	case inspect.EffectIsTimer:
		return "It is a timer whose time has not come, and a timer is never sent early."
	case inspect.EffectIsParked:
		return "It is parked: retry or skip it."
	default:
		return "It has been sent or rejected already."
	}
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
