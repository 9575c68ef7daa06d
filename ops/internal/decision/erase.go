package ops

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
)

// eraseJob erases a job, the one that compensates for it, and what their handlers have stored under their ids.
func eraseJob(ctx context.Context, l *look, d Decision, names []string) error {
	eraser, ok := l.db.(occurrence.Eraser)
	if !ok {
		return unsupported(l.db, "EraseOccurrence")
	}
	place, err := l.requireJob(ctx, names[0])
	if err != nil {
		return err
	}
	_, err = eraser.EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: place.Scope, ID: place.ID, Operator: d.Operator, Reason: d.Reason, DryRun: d.dryRun()})
	if err != nil {
		return err
	}
	jobs, err := l.reader.FindJobsAt(ctx, []occurrence.ReadOccurrence{place})
	if err != nil {
		return err
	}
	if len(jobs) > 0 && !jobs[0].GivenUpAt.IsZero() {
		if err := eraseMessagesOfJob(ctx, l, d, giveUpOf(jobs[0]).ID); err != nil {
			return err
		}
	}
	return eraseMessagesOfJob(ctx, l, d, place.ID)
}

// eraseMessagesOfJob erases the answers, the failures and the deliveries that have the id of a job: see once.Do and ack.Jobs.
func eraseMessagesOfJob(ctx context.Context, l *look, d Decision, id string) error {
	items, err := l.findMessages(ctx, id)
	if err != nil {
		return err
	}
	letters, err := l.letters(ctx)
	if err != nil {
		return err
	}
	if letters != nil { // else nothing can erase them
		deliveries, err := l.findDeliveries(ctx, id)
		if err != nil {
			return err
		}
		items = append(items, deliveries...)
	}
	for _, i := range items {
		kind, names, err := i.Subject.Parse()
		if err != nil {
			return err
		}
		erase := eraseMessage
		if kind == countersign.DeliverySubject {
			erase = eraseDelivery
		}
		err = erase(ctx, l, d, names)
		if _, isGone := errors.AsType[*UnknownSubjectError](err); err != nil && !isGone {
			return err
		}
	}
	return nil
}

// eraseSchedule removes a schedule, and erases its jobs, which have copies of its payload. Only the schedule leads to them, so most
// are erased before it is removed, and an erasure that has failed can be repeated.
func eraseSchedule(ctx context.Context, l *look, d Decision, names []string) error {
	scope := scopeOf(names[0], names[1])
	act := d.erasure(scheduleSubject(scope, names[2]))
	if err := act.Check(); err != nil {
		return err
	}
	s, err := l.readSchedule(ctx, scope, names[2])
	if err != nil {
		return err
	}
	if err := eraseTicks(ctx, l, d, scope, s.Schedule); err != nil {
		return err
	}
	if err := l.db.RemoveSchedule(ctx, occurrence.RemoveSchedule{Scope: scope, ID: s.ID}); err != nil {
		return err
	}
	if err := l.db.RecordAct(ctx, act); err != nil {
		return err
	}
	return eraseTicks(ctx, l, d, scope, s.Schedule)
}

func eraseTicks(ctx context.Context, l *look, d Decision, scope countersign.Scope, s occurrence.Schedule) error {
	ids, _, err := l.reader.FindTicks(ctx, scope, s, inspect.AllJobs)
	if err != nil || d.DryRun { // they can be too many for one transaction
		return err
	}
	for _, id := range ids {
		l.places[id] = occurrence.ReadOccurrence{Scope: scope, ID: id}
		if err := eraseJob(ctx, l, d, []string{id}); err != nil {
			return err
		}
	}
	return nil
}

// erasePartition erases the errors of a partition, which can quote its events.
func erasePartition(ctx context.Context, l *look, d Decision, names []string) error {
	if l.port == nil {
		return unsupported(l.db, "the erasure of partitions")
	}
	key := observerOf(names)
	i, _, err := l.readPartition(ctx, key, names[4])
	if err != nil {
		return err
	}
	return l.port.ErasePartition(ctx, key, names[4], d.erasure(i.Subject))
}

// eraseEffect deletes one message of relay.Send, and leaves the others with its key.
func eraseEffect(ctx context.Context, l *look, d Decision, names []string) error {
	if !reserved.IsOwner(names[0]) {
		return &countersign.MalformedError{Field: "action", Reason: "is only possible for a message of relay.Send: erase the owner of this effect"}
	}
	if _, err := l.letters(ctx); err != nil { // the ledger can wait for the message's receipt, so they are in one store
		return err
	}
	if l.ledger == nil {
		return unsupported(l.db, "the erasure of single outbox messages")
	}
	return d.requireFound(l.ledger.EraseOutboxMessage(ctx, names[0], names[1], d.erasure(d.Subject)))
}

func (d Decision) erasure(s countersign.Subject) audit.Act {
	return audit.Act{Operator: d.Operator, Reason: d.Reason, Action: string(Erase), Subject: s}
}

func eraseMessage(ctx context.Context, l *look, d Decision, names []string) error {
	found, err := eraseAnswer(ctx, l.db, d, names[0], names[1])
	if err != nil || found {
		return err
	}
	letters, err := l.letters(ctx)
	if letters != nil {
		found, err = letters.DeleteFailure(ctx, deadletter.Message{Handler: names[0], ID: names[1]}, d.operator())
	}
	return d.requireFound(found, err)
}

// eraseDelivery erases the dead letters of a delivery, its refusals, and the reason in its evidence.
func eraseDelivery(ctx context.Context, l *look, d Decision, names []string) error {
	letters, err := l.requireLetters(ctx)
	if err != nil {
		return err
	}
	return d.requireFound(letters.EraseDelivery(ctx, names[0], d.operator()))
}

func (d Decision) operator() deadletter.Operator {
	return deadletter.Operator{Name: d.Operator, Reason: d.Reason, IsDryRun: d.DryRun}
}

// dryRun returns the flag for the requests that carry out the decision.
func (d Decision) dryRun() port.Flag { return port.FlagIf(d.DryRun) }

// requireFound returns the error of an erasure that has failed, or has found no record.
func (d Decision) requireFound(found bool, err error) error {
	if err == nil && !found {
		return &UnknownSubjectError{Subject: d.Subject}
	}
	return err
}

func eraseAnswer(ctx context.Context, db store.Backend, d Decision, handler, id string) (found bool, err error) {
	req := once.EraseAnswer{Handler: handler, ID: id, Operator: d.Operator, Reason: d.Reason}
	if err := req.Check(); err != nil {
		return false, err
	}
	if d.DryRun { // db is a transaction, which can't erase answers
		answer, err := db.ReadAnswer(ctx, handler, id)
		return answer != nil, err
	}
	eraser, ok := db.(once.Eraser)
	if !ok {
		return false, unsupported(db, "EraseAnswer")
	}
	return eraser.EraseAnswer(ctx, req)
}
