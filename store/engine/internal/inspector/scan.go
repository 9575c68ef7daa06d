package inspector

import (
	"context"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	jobNamesAfter      = schema.OccurrenceTable.Query("queue_key", "number").Show("queue_key number trigger_id order_key idempotency_id cause unique_key")
	scheduleNamesAfter = schema.ScheduleTable.Query("queue_key", "schedule_id").Show("queue_key schedule_id")
	answerNamesAfter   = schema.AnswerTable.Query("", "handler message_id").Show("handler message_id")
	failureNamesAfter  = schema.FailureTable.Query("", "handler message_id").Show("handler message_id")
	letterNamesAfter   = schema.LetterTable.Query("", "message_key").Show("message_key message_id")
	ownerNamesAfter    = schema.OwnerTable.Query("", "owner_key").Show("owner_key owner_id")
)

// separators are what the library, and most users, put between the parts of a name.
const separators = ` "/:@?`

// hasPart reports whether id is a name, or one or several whole parts of it.
func hasPart(name, id string) bool {
	for from := 0; ; {
		at := strings.Index(name[from:], id)
		if at < 0 {
			return false
		}
		start := from + at
		end := start + len(id)
		beginsPart := start == 0 || strings.IndexByte(separators, name[start-1]) >= 0
		endsPart := end == len(name) || strings.IndexByte(separators, name[end]) >= 0
		if beginsPart && endsPart {
			return true
		}
		from = start + 1
	}
}

// A nameScan collects the records that have an id in one of their names.
type nameScan struct {
	db    driver.Reader
	id    string
	found []countersign.Subject
	err   error
}

// scanNames looks at the rows that a query finds after a row, unless the scan has failed before.
func scanNames[R any](ctx context.Context, s *nameScan, q *table.Query[R], after R, namesOf func(R) []string, subjectOf func(R) countersign.Subject) {
	if s.err != nil {
		return
	}
	s.err = table.EachPage(ctx, s.db, q, after, func(page *table.Read[R]) error {
		for row := range page.Each {
			if slices.ContainsFunc(namesOf(row), func(name string) bool { return hasPart(name, s.id) }) {
				s.found = append(s.found, subjectOf(row))
			}
		}
		return nil
	})
}

// Scan implements [inspect.Reader].
func (in *inspector) Scan(ctx context.Context, scopes []countersign.Scope, id string) ([]countersign.Subject, error) {
	queues, err := in.keysOf(ctx, scopes)
	if err != nil {
		return nil, err
	}
	s := &nameScan{db: in.db, id: id}
	for _, queue := range queues {
		s.queue(ctx, queue, in.scopes[queue])
	}
	s.messages(ctx)
	s.deliveries(ctx)
	scanNames(ctx, s, ownerNamesAfter, schema.OwnerRow{Key: math.MinInt64},
		func(r schema.OwnerRow) []string { return []string{r.ID} },
		func(r schema.OwnerRow) countersign.Subject {
			return countersign.NewSubject(countersign.OwnerSubject, r.ID)
		})
	return s.found, s.err
}

func (s *nameScan) queue(ctx context.Context, key int64, scope countersign.Scope) {
	scanNames(ctx, s, jobNamesAfter, schema.OccurrenceRowAt(key, 0),
		func(r schema.OccurrenceRow) []string {
			return []string{r.IdempotencyID, r.UniqueKey, r.OrderKey, idOfCause(r.Cause)}
		},
		func(r schema.OccurrenceRow) countersign.Subject {
			return countersign.NewSubject(countersign.JobSubject, occurrence.ID(scope, r.Trigger, r.IdempotencyID))
		})
	scanNames(ctx, s, scheduleNamesAfter, schema.ScheduleRow{Queue: key},
		func(r schema.ScheduleRow) []string { return []string{r.ID} },
		func(r schema.ScheduleRow) countersign.Subject {
			return countersign.NewSubject(countersign.ScheduleSubject, scope.EventStore, scope.Namespace, r.ID)
		})
}

// idOfCause returns the last name of a subject. An application can set any other text as a cause.
func idOfCause(cause countersign.Subject) string {
	if cause == "" {
		return ""
	}
	if _, names, err := cause.Parse(); err == nil {
		return names[len(names)-1]
	}
	return string(cause)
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
