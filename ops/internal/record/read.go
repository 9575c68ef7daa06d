package record

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops/model"
)

// StateNotAnswered is the state of a message of which the store has no record.
const StateNotAnswered = "not_answered"

// Read returns a record as it is now, without its story. If there is none, the error is [ErrUnknown].
func (v *View) Read(ctx context.Context, s countersign.Subject) (model.Item, error) {
	kind, names, err := s.Parse()
	if err != nil {
		return model.Item{}, err
	}
	if err := v.RequireShown(ctx, s); err != nil {
		return model.Item{}, err
	}
	switch kind {
	case countersign.JobSubject:
		return v.readJob(ctx, names[0])
	case countersign.MessageSubject:
		a, err := v.DB.ReadAnswer(ctx, names[0], names[1])
		if err != nil {
			return model.Item{}, err
		}
		if a != nil {
			return MessageItem(*a), nil
		}
		i, _, err := v.ReadUnanswered(ctx, names[0], names[1])
		return i, err
	case countersign.EffectSubject:
		e, err := v.ReadEffect(ctx, names[0], names[1])
		return v.ItemOfEffect(names[0], e), err
	case countersign.OwnerSubject:
		i, _, err := v.ReadOwner(ctx, names[0])
		return i, err
	case countersign.DeliverySubject:
		d, err := v.ReadDelivery(ctx, names[0])
		return d.Item, err
	case countersign.PartitionSubject:
		i, _, err := v.ReadPartition(ctx, ObserverOf(names), names[4])
		return i, err
	case countersign.ScheduleSubject:
		scope := ScopeOf(names[0], names[1])
		status, err := v.ReadSchedule(ctx, scope, names[2])
		return ScheduleItem(scope, status), err
	}
	i, _, err := v.ReadTrigger(ctx, ScopeOf(names[0], names[1]), names[2])
	return i, err
}

func (v *View) readJob(ctx context.Context, id string) (model.Item, error) {
	o, err := v.ReadJobHead(ctx, id)
	if err != nil {
		return model.Item{}, err
	}
	items, err := v.JobItems(ctx, []occurrence.Occurrence{o})
	if err != nil {
		return model.Item{}, err
	}
	return items[0], nil
}

// ReadJobHead returns a job without its payload and its receipts, or [ErrUnknown].
func (v *View) ReadJobHead(ctx context.Context, id string) (occurrence.Occurrence, error) {
	place, err := v.RequireJob(ctx, id)
	if err != nil {
		return occurrence.Occurrence{}, err
	}
	jobs, err := v.Reader.FindJobsAt(ctx, []occurrence.ReadOccurrence{place})
	if err != nil {
		return occurrence.Occurrence{}, err
	}
	if len(jobs) == 0 {
		return occurrence.Occurrence{}, v.UnknownError(JobSubject(id))
	}
	return jobs[0], nil
}

// MessageItem returns the item of a message that has an answer.
func MessageItem(a once.Answered) model.Item {
	i := model.Item{Subject: countersign.NewSubject(countersign.MessageSubject, a.Handler, a.ID), State: "answered", Since: a.At, Name: a.Handler}
	if a.Refused {
		i.State = StateRefused
		i.Error = string(a.Answer)
	} else if len(a.Answer) == 0 {
		i.State = StateErased
	}
	return i
}

// The states of an owner that is not erased.
const (
	StateOpen   = "open"
	StateClosed = "closed"
)

// OwnerItem returns the item of an owner. closing can be zero, and then the item has no time.
func OwnerItem(head durable.Head, closing durable.Closing) model.Item {
	i := model.Item{Subject: OwnerSubject(head.Owner), Title: fmt.Sprintf("%s at position %d", head.Mode, head.Position), State: StateOpen, Actions: []model.Action{model.Close, model.Erase}}
	if reserved.IsOwner(head.Owner) {
		i.Title = "outbox messages " + WithKey(head.Owner)
		i.Actions = []model.Action{model.Erase}
	}
	switch {
	case head.Erased:
		i.State = StateErased
		i.Since = closing.ErasedAt
		i.Actions = nil
	case head.Closed:
		i.State = StateClosed
		i.Since = closing.At
		i.Actions = []model.Action{model.Erase}
	}
	return i
}

// An Owner is what a story needs of an owner's own record.
type Owner struct {
	durable.Head
	Closing durable.Closing
}

// ReadOwner returns an owner, or [ErrUnknown].
func (v *View) ReadOwner(ctx context.Context, id string) (model.Item, Owner, error) {
	img, err := v.DB.LoadOwner(ctx, durable.LoadOwner{Owner: id, Parts: &durable.Parts{}})
	if _, isUnknown := errors.AsType[*durable.UnknownOwnerError](err); isUnknown {
		err = v.UnknownError(OwnerSubject(id))
	}
	if err != nil {
		return model.Item{}, Owner{}, err
	}
	o := Owner{Head: img.Head}
	if o.Closed {
		o.Closing, err = v.DB.ReadClosing(ctx, id)
	}
	return OwnerItem(o.Head, o.Closing), o, err
}

// A Delivery is what the ledger has under a key. The record's Key is empty if all deliveries were refused.
type Delivery struct {
	Item    model.Item
	Record  ack.Record
	Refused []ack.RefusedDelivery
	Letters deadletter.Reviews
	NewJob  inspect.NewJob // zero unless it is a row of new_jobs
}

// ReadDelivery returns all that the ledger has under a key, or [ErrUnknown].
func (v *View) ReadDelivery(ctx context.Context, key string) (d Delivery, err error) {
	rows, err := v.readNewJobs(ctx, []string{key})
	if err != nil {
		return d, err
	}
	if row, isRow := rows[key]; isRow {
		return v.readNewJobDelivery(ctx, row)
	}
	d.Record, err = v.DB.GetEvidence(ctx, key)
	if err != nil {
		return d, err
	}
	page, err := v.DB.ListRefusedDeliveries(ctx, ack.ListRefusedDeliveries{Key: key})
	if err != nil {
		return d, err
	}
	d.Refused = page.Deliveries
	letters, err := v.ReviewLetters(ctx, key)
	d.Letters = letters[key]
	switch {
	case err != nil:
		return d, err
	case d.Record.Key != "":
		d.Item = DeliveryItem(d.Record)
		if err := v.CheckCall(ctx, &d.Item); err != nil {
			return d, err
		}
	case len(d.Refused) > 0:
		d.Item = refusalsItem(d.Refused)
	case len(d.Letters) > 0:
		d.Item = letterItem(d.Letters)
		return d, nil
	default:
		return d, v.UnknownError(DeliverySubject(key))
	}
	switch {
	case len(d.Letters) == 0:
		return d, nil
	case d.Record.Key != "":
		addLettersToRecord(&d.Item, d.Record, d.Letters)
	default:
		addLetter(&d.Item, letterItem(d.Letters))
	}
	showReplayError(&d.Item, d.Letters)
	return d, nil
}

// ReadPartition returns no partition if the observer has caught up after it has skipped an event.
func (v *View) ReadPartition(ctx context.Context, key eventlog.ObserverKey, source string) (model.Item, *eventlog.Partition, error) {
	subject := PartitionSubject(key, source)
	if source == "" { // that would ask for all
		return model.Item{}, nil, v.UnknownError(subject)
	}
	found, err := v.DB.ReadPartitions(ctx, eventlog.ReadPartitions{Key: key, Source: source})
	if err != nil {
		return model.Item{}, nil, err
	}
	if len(found) > 0 {
		return PartitionItem(key, found[0]), &found[0], nil
	}
	skipped, err := v.DB.ReadPartitions(ctx, eventlog.ReadPartitions{Key: key, Source: source, Skipped: true, Limit: 1})
	if err == nil && len(skipped) == 0 {
		err = v.UnknownError(subject)
	}
	return caughtUpItem(key, source), nil, err
}

// ReadSchedule returns a schedule, or [ErrUnknown].
func (v *View) ReadSchedule(ctx context.Context, scope countersign.Scope, id string) (occurrence.ScheduleStatus, error) {
	schedules, err := v.DB.ListSchedules(ctx, scope)
	if err != nil {
		return occurrence.ScheduleStatus{}, err
	}
	for _, s := range schedules {
		if s.ID == id {
			return s, nil
		}
	}
	return occurrence.ScheduleStatus{}, v.UnknownError(ScheduleSubject(scope, id))
}
