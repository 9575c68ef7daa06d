package inspector

import (
	"context"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	jobNamesAfter      = table.NewQuery(schema.OccurrenceTable, "queue_key", "number", table.Show("queue_key number trigger_id order_key idempotency_id cause unique_key"))
	scheduleNamesAfter = table.NewQuery(schema.ScheduleTable, "queue_key", "schedule_id", table.Show("queue_key schedule_id"))
	answerNamesAfter   = table.NewQuery(schema.AnswerTable, "", "handler message_id", table.Show("handler message_id"))
	failureNamesAfter  = table.NewQuery(schema.FailureTable, "", "handler message_id", table.Show("handler message_id"))
	letterNamesAfter   = table.NewQuery(schema.LetterTable, "", "message_key", table.Show("message_key message_id"))
	ownerNamesAfter    = table.NewQuery(schema.OwnerTable, "", "owner_key", table.Show("owner_key owner_id moved"))
	effectNamesAfter   = table.NewQuery(schema.OutboxTable, "", "owner_key effect_id", table.Show("owner_key effect_id"))
)

// A nameScan collects the records that have an id in one of their names, and what they have caused.
type nameScan struct {
	db      driver.Reader
	id      string
	found   []countersign.Subject
	isFound map[countersign.Subject]bool
	places  map[countersign.Subject]occurrence.ReadOccurrence // of the jobs among them
	err     error
}

func (s *nameScan) add(subject countersign.Subject) {
	if !s.isFound[subject] {
		s.isFound[subject] = true
		s.found = append(s.found, subject)
	}
}

func (s *nameScan) hasID(name string) bool {
	return inspect.HasPart(name, s.id) || inspect.HasCaller(name, s.id)
}

// isRelated reports whether a name has the id as a part, or the id of a job that was found.
func (s *nameScan) isRelated(name string) bool {
	for part := range strings.FieldsFuncSeq(name, inspect.IsSeparator) {
		if len(part) == idDigits && s.isFound[countersign.NewSubject(countersign.JobSubject, part)] {
			return true
		}
	}
	return s.hasID(name)
}

// scanRows visits the rows that a query finds after a row, unless the scan has failed before.
func scanRows[R any](ctx context.Context, s *nameScan, q *table.Query[R], after R, visit func(R)) {
	if s.err != nil {
		return
	}
	s.err = table.EachPage(ctx, s.db, q, after, func(page *table.Read[R]) error {
		for row := range page.Each {
			visit(row)
		}
		return nil
	})
}

// scanNames adds those of the rows that have the id in one of their names.
func scanNames[R any](ctx context.Context, s *nameScan, q *table.Query[R], after R, namesOf func(R) []string, subjectOf func(R) countersign.Subject) {
	scanRows(ctx, s, q, after, func(row R) {
		if slices.ContainsFunc(namesOf(row), s.hasID) {
			s.add(subjectOf(row))
		}
	})
}

// Scan implements [inspect.Reader].
func (in *inspector) Scan(ctx context.Context, scopes []countersign.Scope, id string) ([]countersign.Subject, error) {
	s, err := in.scan(ctx, scopes, id)
	if err != nil {
		return nil, err
	}
	return s.found, nil
}

// ScanNames implements [inspect.ErasureReader].
func (in *inspector) ScanNames(ctx context.Context, scopes []countersign.Scope, id string) (jobs []occurrence.ReadOccurrence, others []countersign.Subject, err error) {
	s, err := in.scan(ctx, scopes, id)
	if err != nil {
		return nil, nil, err
	}
	for _, subject := range s.found {
		if place, isJob := s.places[subject]; isJob {
			jobs = append(jobs, place)
		} else {
			others = append(others, subject)
		}
	}
	return jobs, others, nil
}

// scan looks at causes before what they can have caused: messages and deliveries, then jobs, then the outbox. A job can be the cause
// of one in a queue that was read before, so the jobs are read until no more are found.
func (in *inspector) scan(ctx context.Context, scopes []countersign.Scope, id string) (*nameScan, error) {
	queues, err := in.keysOf(ctx, scopes)
	if err != nil {
		return nil, err
	}
	s := &nameScan{db: in.db, id: id, isFound: map[countersign.Subject]bool{}, places: map[countersign.Subject]occurrence.ReadOccurrence{}}
	s.messages(ctx)
	s.deliveries(ctx)
	for known := -1; known < len(s.found); {
		known = len(s.found)
		for _, queue := range queues {
			s.jobs(ctx, queue, in.scopes[queue])
		}
	}
	for _, queue := range queues {
		s.schedules(ctx, queue, in.scopes[queue])
	}
	s.owners(ctx)
	return s, s.err
}

func (s *nameScan) jobs(ctx context.Context, queue int64, scope countersign.Scope) {
	scanRows(ctx, s, jobNamesAfter, schema.OccurrenceRowAt(queue, 0), func(r schema.OccurrenceRow) {
		id := r.IdempotencyID
		if schedule, isTick := scheduleOfTick(id); isTick { // the parts of its time are nobody's id
			id = schedule
		}
		names := append(idsOfCause(r.Cause), id, r.UniqueKey, r.OrderKey)
		if s.isFound[r.Cause] || slices.ContainsFunc(names, s.isRelated) {
			place := occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, r.Trigger, r.IdempotencyID)}
			subject := countersign.NewSubject(countersign.JobSubject, place.ID)
			s.places[subject] = place
			s.add(subject)
		}
	})
}

func (s *nameScan) schedules(ctx context.Context, queue int64, scope countersign.Scope) {
	scanNames(ctx, s, scheduleNamesAfter, schema.ScheduleRow{Queue: queue},
		func(r schema.ScheduleRow) []string { return []string{r.ID} },
		func(r schema.ScheduleRow) countersign.Subject {
			return countersign.NewSubject(countersign.ScheduleSubject, scope.EventStore, scope.Namespace, r.ID)
		})
}

// idsOfCause returns the last name of a subject, and for an effect also its owner. An application can set any other text as a cause.
func idsOfCause(cause countersign.Subject) []string {
	if cause == "" {
		return nil
	}
	kind, names, err := cause.Parse()
	switch {
	case err != nil:
		return []string{string(cause)}
	case kind == countersign.EffectSubject:
		return names
	}
	return names[len(names)-1:]
}

// owners finds owners, and single outbox messages. The other messages with their keys can be those of other persons.
func (s *nameScan) owners(ctx context.Context) {
	messages := map[int64][]string{} // their ids, by owner
	scanRows(ctx, s, effectNamesAfter, schema.EffectRow{Owner: math.MinInt64}, func(r schema.EffectRow) {
		if s.isRelated(r.ID) {
			messages[r.Owner] = append(messages[r.Owner], r.ID)
		}
	})
	scanRows(ctx, s, ownerNamesAfter, schema.OwnerRow{Key: math.MinInt64}, func(r schema.OwnerRow) {
		isOutbox := r.IsReserved()
		switch {
		case s.hasID(r.ID), isOutbox && s.isRelated(r.ID):
			s.add(countersign.NewSubject(countersign.OwnerSubject, r.ID))
		case isOutbox:
			for _, id := range messages[r.Key] {
				s.add(countersign.NewSubject(countersign.EffectSubject, r.ID, id))
			}
		}
	})
}

func (s *nameScan) messages(ctx context.Context) {
	scanNames(ctx, s, answerNamesAfter, schema.AnswerRow{},
		func(r schema.AnswerRow) []string { return []string{r.ID} },
		func(r schema.AnswerRow) countersign.Subject {
			return countersign.NewSubject(countersign.MessageSubject, r.Handler, r.ID)
		})
	scanNames(ctx, s, failureNamesAfter, deadletter.Failure{},
		func(r deadletter.Failure) []string { return []string{r.ID} },
		func(r deadletter.Failure) countersign.Subject {
			return countersign.NewSubject(countersign.MessageSubject, r.Handler, r.ID)
		})
}

func (s *nameScan) deliveries(ctx context.Context) {
	withoutScope := func(key string) string { return key[strings.Index(key, ":")+1:] }
	subjectOf := func(key string) countersign.Subject { return countersign.NewSubject(countersign.DeliverySubject, key) }
	scanNames(ctx, s, keysAfter, schema.EvidenceRow{},
		func(r schema.EvidenceRow) []string { return []string{withoutScope(r.Key)} },
		func(r schema.EvidenceRow) countersign.Subject { return subjectOf(r.Key) })
	scanNames(ctx, s, refusedAfter, schema.RefusedRow{},
		func(r schema.RefusedRow) []string { return []string{withoutScope(r.Key)} },
		func(r schema.RefusedRow) countersign.Subject { return subjectOf(r.Key) })
	scanNames(ctx, s, letterNamesAfter, deadletter.Head{},
		func(r deadletter.Head) []string { return []string{r.MessageID} },
		func(r deadletter.Head) countersign.Subject { return subjectOf(r.Key) })
}
