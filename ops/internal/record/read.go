package ops

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
)

// stateNotAnswered is the state of a message of which the store has no record.
const stateNotAnswered = "not_answered"

// read returns a record as it is now, without its story. If there is none, the error is an [*UnknownSubjectError].
func (l *look) read(ctx context.Context, s countersign.Subject) (Item, error) {
	kind, names, err := s.Parse()
	if err != nil {
		return Item{}, err
	}
	switch kind {
	case countersign.JobSubject:
		return l.readJob(ctx, names[0])
	case countersign.MessageSubject:
		a, err := l.db.ReadAnswer(ctx, names[0], names[1])
		if err != nil {
			return Item{}, err
		}
		if a != nil {
			return messageItem(*a), nil
		}
		i, _, err := l.readUnanswered(ctx, names[0], names[1])
		return i, err
	case countersign.EffectSubject:
		e, err := l.readEffect(ctx, names[0], names[1])
		return effectItem(names[0], e), err
	case countersign.OwnerSubject:
		i, _, err := l.readOwner(ctx, names[0])
		return i, err
	case countersign.DeliverySubject:
		d, err := l.readDelivery(ctx, names[0])
		return d.item, err
	case countersign.PartitionSubject:
		i, _, err := l.readPartition(ctx, observerOf(names), names[4])
		return i, err
	case countersign.ScheduleSubject:
		scope := scopeOf(names[0], names[1])
		status, err := l.readSchedule(ctx, scope, names[2])
		return scheduleItem(scope, status), err
	}
	i, _, err := l.readTrigger(ctx, scopeOf(names[0], names[1]), names[2])
	return i, err
}

func (l *look) readJob(ctx context.Context, id string) (Item, error) {
	o, err := l.readJobHead(ctx, id)
	if err != nil {
		return Item{}, err
	}
	items, err := l.jobItems(ctx, []occurrence.Occurrence{o})
	if err != nil {
		return Item{}, err
	}
	return items[0], nil
}

// readJobHead returns a job without its payload and its receipts, or an [*UnknownSubjectError].
func (l *look) readJobHead(ctx context.Context, id string) (occurrence.Occurrence, error) {
	place, err := l.requireJob(ctx, id)
	if err != nil {
		return occurrence.Occurrence{}, err
	}
	jobs, err := l.reader.FindJobsAt(ctx, []occurrence.ReadOccurrence{place})
	if err != nil {
		return occurrence.Occurrence{}, err
	}
	if len(jobs) == 0 {
		return occurrence.Occurrence{}, &UnknownSubjectError{Subject: jobSubject(id)}
	}
	return jobs[0], nil
}

func messageItem(a once.Answered) Item {
	i := Item{Subject: countersign.NewSubject(countersign.MessageSubject, a.Handler, a.ID), State: "answered", Since: a.At, Name: a.Handler}
	if a.Refused {
		i.State = stateRefused
		i.Error = string(a.Answer)
	} else if len(a.Answer) == 0 {
		i.State = stateErased
	}
	return i
}

func ownerItem(head durable.Head, closing durable.Closing) Item {
	i := Item{Subject: ownerSubject(head.Owner), Title: fmt.Sprintf("%s at position %d", head.Mode, head.Position), State: "open", Actions: []Action{Close, Erase}}
	if reserved.IsOwner(head.Owner) {
		i.Title = "outbox messages " + withKey(head.Owner)
		i.Actions = []Action{Erase}
	}
	switch {
	case head.Erased:
		i.State = stateErased
		i.Since = closing.ErasedAt
		i.Actions = nil
	case head.Closed:
		i.State = "closed"
		i.Since = closing.At
		i.Actions = []Action{Erase}
	}
	return i
}

// An owner is what a story needs of an owner's own record.
type owner struct {
	durable.Head
	closing durable.Closing
}

func (l *look) readOwner(ctx context.Context, id string) (Item, owner, error) {
	img, err := l.db.LoadOwner(ctx, durable.LoadOwner{Owner: id, Parts: &durable.Parts{}})
	if _, isUnknown := errors.AsType[*durable.UnknownOwnerError](err); isUnknown {
		err = &UnknownSubjectError{Subject: ownerSubject(id)}
	}
	if err != nil {
		return Item{}, owner{}, err
	}
	o := owner{Head: img.Head}
	if o.Closed {
		o.closing, err = l.db.ReadClosing(ctx, id)
	}
	return ownerItem(o.Head, o.closing), o, err
}

// A delivery is what the ledger has under a key. The record's Key is empty if all deliveries were refused.
type delivery struct {
	item    Item
	record  ack.Record
	refused []ack.RefusedDelivery
	letters []deadletter.Head
}

func (l *look) readDelivery(ctx context.Context, key string) (d delivery, err error) {
	d.record, err = l.db.GetEvidence(ctx, key)
	if err != nil {
		return d, err
	}
	page, err := l.db.ListRefusedDeliveries(ctx, ack.ListRefusedDeliveries{Key: key})
	if err != nil {
		return d, err
	}
	d.refused = page.Deliveries
	d.letters, err = l.readLetters(ctx, key)
	switch {
	case err != nil:
		return d, err
	case d.record.Key != "":
		d.item = deliveryItem(d.record)
		if err := l.checkCall(ctx, &d.item); err != nil {
			return d, err
		}
	case len(d.refused) > 0:
		d.item = refusedItem(d.refused[0])
	case len(d.letters) > 0:
		d.item = letterItem(d.letters[0])
		return d, nil
	default:
		return d, &UnknownSubjectError{Subject: deliverySubject(key)}
	}
	if len(d.letters) > 0 {
		d.item.addLetter(letterItem(d.letters[0]))
	}
	return d, nil
}

// readPartition returns no partition if the observer has caught up after it has skipped an event.
func (l *look) readPartition(ctx context.Context, key eventlog.ObserverKey, source string) (Item, *eventlog.Partition, error) {
	subject := partitionSubject(key, source)
	if source == "" { // that would ask for all
		return Item{}, nil, &UnknownSubjectError{Subject: subject}
	}
	found, err := l.db.ReadPartitions(ctx, eventlog.ReadPartitions{Key: key, Source: source})
	if err != nil {
		return Item{}, nil, err
	}
	if len(found) > 0 {
		return partitionItem(key, found[0]), &found[0], nil
	}
	skipped, err := l.db.ReadPartitions(ctx, eventlog.ReadPartitions{Key: key, Source: source, Skipped: true, Limit: 1})
	if err == nil && len(skipped) == 0 {
		err = &UnknownSubjectError{Subject: subject}
	}
	return caughtUpItem(key, source), nil, err
}

func (l *look) readSchedule(ctx context.Context, scope countersign.Scope, id string) (occurrence.ScheduleStatus, error) {
	schedules, err := l.db.ListSchedules(ctx, scope)
	if err != nil {
		return occurrence.ScheduleStatus{}, err
	}
	for _, s := range schedules {
		if s.ID == id {
			return s, nil
		}
	}
	return occurrence.ScheduleStatus{}, &UnknownSubjectError{Subject: scheduleSubject(scope, id)}
}
