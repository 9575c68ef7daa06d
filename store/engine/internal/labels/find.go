package labels

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	labelsOfSubject = table.NewQuery(schema.LabelTable, "subject_hash", "kind key_a key_b key_c")
	labelsOfTenant  = table.NewQuery(schema.LabelTable, "tenant_hash", "kind key_a key_b key_c")

	jobAt        = table.With(schema.OccurrenceAt, table.Show(LinkColumns))
	answerByID   = table.With(schema.AnswerByID, table.Show("handler message_id answered_at"))
	scheduleByID = table.NewQuery(schema.ScheduleTable, "queue_key schedule_id", "", table.Show("queue_key schedule_id"))
	failureByID  = table.NewQuery(schema.FailureTable, "handler message_id", "")
	refusalByID  = table.NewQuery(schema.RefusedTable, "message_key delivery", "")
	evidenceByID = table.NewQuery(schema.EvidenceTable, "message_key", "")
)

// List implements [inspect.Labels].
func List(ctx context.Context, db driver.Reader, l datasubject.Label) (all []inspect.Labelled, err error) {
	query := labelsOfSubject
	if l.Subject == "" {
		query = labelsOfTenant
	}
	err = table.EachPage(ctx, db, query, schema.LabelRow{Label: l}, func(page *table.Read[schema.LabelRow]) error {
		rows, err := withoutDeclared(ctx, db, page.Rows(), l)
		if err != nil {
			return err
		}
		records, err := readRecords(ctx, db, rows)
		if err != nil {
			return err
		}
		for _, row := range rows {
			if !row.Kind.IsKnown() {
				return &store.UnusableError{Reason: fmt.Sprintf("a later release has given a data subject to a record of the kind %q: erase with that release", row.Kind)}
			}
			record, exists := records[row.LabelledKey]
			if exists && record.Record == "" {
				continue
			}
			record.LabelledKey, record.Subject = row.LabelledKey, row.Subject
			if exists && row.Kind == inspect.LabelledOwner && l.Subject != "" {
				if record.UnsentEffect, err = findUnsentEffect(ctx, db, row.A); err != nil {
					return err
				}
			}
			all = append(all, record)
		}
		return nil
	})
	return all, err
}

// withoutDeclared leaves out the labels of creators whose records belong to somebody: to a person if wanted has a
// subject, and else to a tenant.
func withoutDeclared(ctx context.Context, db driver.Reader, rows []schema.LabelRow, wanted datasubject.Label) ([]schema.LabelRow, error) {
	declaredKey := func(row schema.LabelRow) (key inspect.LabelledKey) {
		switch {
		case row.Kind == inspect.CreatedOwner && wanted.Subject != "":
			key = schema.OwnerSubjectKey(row.A)
		case row.Kind == inspect.CreatedOwner:
			key = schema.OwnerTenantKey(row.A)
		case row.Kind == inspect.CreatedSchedule && wanted.Subject != "":
			key = schema.ScheduleSubjectKey(scopeOf(row.LabelledKey), row.C)
		}
		return key
	}
	found := table.Find(schema.LabelByKey)
	for _, row := range rows {
		if key := declaredKey(row); key.Kind != "" {
			found.Add(schema.LabelRow{LabelledKey: key})
		}
	}
	err := db.Read(ctx, &found.Read)
	declared := schema.LabelsByKey(found)
	return slices.DeleteFunc(rows, func(row schema.LabelRow) bool { return declared[declaredKey(row)] != datasubject.Label{} }), err
}

// findUnsentEffect returns the id of an effect for which the erasure of an owner would be refused, or "".
func findUnsentEffect(ctx context.Context, db driver.Reader, id string) (string, error) {
	owner, err := schema.FindOwner(ctx, db, schema.OwnerByID, id)
	if err == nil {
		err = outbox.CheckErasable(ctx, db, owner)
	}
	if pending, isPending := errors.AsType[*durable.PendingEffectsError](err); isPending {
		return pending.EffectID, nil
	}
	return "", err
}

// records has those that need their labels, by the keys of these. The entry is zero for evidence that has no data, and
// only keeps its label for later deliveries: see [ledger.PassesOnLabel].
type records map[inspect.LabelledKey]inspect.Labelled

// readRecords reads what some labels lead to.
func readRecords(ctx context.Context, db driver.Reader, rows []schema.LabelRow) (records, error) {
	found := records{}
	for _, read := range []func(context.Context, driver.Reader, []schema.LabelRow) error{
		found.readJobs, found.readMessages, found.readReceived, found.readOwners, found.readSchedules,
	} {
		if err := read(ctx, db, rows); err != nil {
			return nil, err
		}
	}
	return found, nil
}

func scopeOf(key inspect.LabelledKey) countersign.Scope {
	return countersign.Scope{EventStore: key.A, Namespace: key.B, Application: key.B == ""}
}

func (found records) readJobs(ctx context.Context, db driver.Reader, rows []schema.LabelRow) error {
	queues := table.Find(schema.QueueByScope)
	numbers := map[countersign.Scope][]uint64{}
	for _, row := range rows {
		number, damage := strconv.ParseUint(row.C, 10, 64)
		if row.Kind != inspect.LabelledJob || damage != nil {
			continue
		}
		scope := scopeOf(row.LabelledKey)
		if numbers[scope] == nil {
			queues.Add(schema.QueueRow{Scope: scope})
		}
		numbers[scope] = append(numbers[scope], number)
	}
	if len(numbers) == 0 {
		return nil
	}
	if err := db.Read(ctx, &queues.Read); err != nil {
		return err
	}
	jobs := table.Find(jobAt)
	scopes := map[int64]countersign.Scope{}
	for queue := range queues.Each {
		scopes[queue.Key] = queue.Scope
		for _, number := range numbers[queue.Scope] {
			jobs.Add(schema.OccurrenceRowAt(queue.Key, number))
		}
	}
	err := db.Read(ctx, &jobs.Read)
	for row := range jobs.Each {
		job := LinkedJobOf(scopes[row.Queue], row)
		found[schema.JobLabelKey(job.Scope, job.Number)] = inspect.Labelled{Record: countersign.NewSubject(countersign.JobSubject, job.ID()), Job: job}
	}
	return err
}

// LinkColumns are the columns of a job that [LinkedJobOf] needs.
const LinkColumns = "queue_key number trigger_id phase at order_key idempotency_id recorded_at due_at ended_at cause unique_key limit_key"

// LinkedJobOf returns what an erasure needs to know of a job. The row must have the [LinkColumns].
func LinkedJobOf(scope countersign.Scope, r schema.OccurrenceRow) inspect.LinkedJob {
	unfinished := []schema.Phase{schema.Delayed, schema.Ready, schema.Leased, schema.Quarantined}
	job := inspect.LinkedJob{
		Scope: scope, Number: r.Number, Trigger: r.Trigger, IdempotencyID: r.IdempotencyID,
		UniqueKey: r.UniqueKey, OrderKey: r.OrderKey, LimitKey: r.LimitKey, Cause: r.Cause,
		RecordedAt: r.RecordedAt, DueAt: r.DueAt, HasEnded: !slices.Contains(unfinished, r.Phase), IsPruned: r.Phase > schema.Pruned,
	}
	if r.Phase == schema.Leased || r.IsStopping() {
		job.LeaseUntil = time.UnixMicro(r.At)
	}
	return job
}

func (found records) readMessages(ctx context.Context, db driver.Reader, rows []schema.LabelRow) error {
	var refs []inspect.EffectRef
	for _, row := range rows {
		if row.Kind == inspect.LabelledMessage {
			refs = append(refs, inspect.EffectRef{Owner: row.A, ID: row.C})
		}
	}
	messages, err := outbox.FindEffects(ctx, db, refs) // the erasure of an owner deletes its messages
	for _, e := range messages {
		m := inspect.SentMessage{Owner: e.OwnerRow.ID, ID: e.ID, NotBefore: e.NotBefore, IsPending: e.Phase != 0}
		found[schema.MessageLabelKey(m.Owner, e.EffectRow)] = inspect.Labelled{Record: m.Subject(), Message: m}
	}
	return err
}

// readOwners counts an erased owner as gone once all its rows are deleted, which can take several transactions.
func (found records) readOwners(ctx context.Context, db driver.Reader, rows []schema.LabelRow) error {
	owners := table.Find(schema.OwnerByID)
	keys := map[string][]inspect.LabelledKey{}
	for _, row := range rows {
		if row.Kind != inspect.LabelledOwner && row.Kind != inspect.CreatedOwner {
			continue
		}
		if keys[row.A] == nil {
			owners.Add(schema.OwnerRow{ID: row.A})
		}
		keys[row.A] = append(keys[row.A], row.LabelledKey)
	}
	if len(keys) == 0 {
		return nil
	}
	if err := db.Read(ctx, &owners.Read); err != nil {
		return err
	}
	unfinished, err := erasure.Unfinished(ctx, db)
	for owner := range owners.Each {
		if !owner.IsLive() && !slices.ContainsFunc(unfinished, func(e *erasure.Erasure) bool { return e.Owner == owner.ID }) {
			continue
		}
		for _, key := range keys[owner.ID] {
			found[key] = inspect.Labelled{Record: countersign.NewSubject(countersign.OwnerSubject, owner.ID), Position: owner.Position}
		}
	}
	return err
}

func (found records) readSchedules(ctx context.Context, db driver.Reader, rows []schema.LabelRow) error {
	queues := table.Find(schema.QueueByScope)
	keys := map[countersign.Scope]map[string][]inspect.LabelledKey{} // by queue and id
	for _, row := range rows {
		if row.Kind != inspect.LabelledSchedule && row.Kind != inspect.CreatedSchedule {
			continue
		}
		scope := scopeOf(row.LabelledKey)
		if keys[scope] == nil {
			keys[scope] = map[string][]inspect.LabelledKey{}
			queues.Add(schema.QueueRow{Scope: scope})
		}
		keys[scope][row.C] = append(keys[scope][row.C], row.LabelledKey)
	}
	if len(keys) == 0 {
		return nil
	}
	if err := db.Read(ctx, &queues.Read); err != nil {
		return err
	}
	schedules := table.Find(scheduleByID)
	scopes := map[int64]countersign.Scope{}
	for queue := range queues.Each {
		scopes[queue.Key] = queue.Scope
		for id := range keys[queue.Scope] {
			schedules.Add(scheduleAt(queue.Key, id))
		}
	}
	err := db.Read(ctx, &schedules.Read)
	for schedule := range schedules.Each {
		for _, key := range keys[scopes[schedule.Queue]][schedule.ID] {
			found[key] = inspect.Labelled{Record: countersign.NewSubject(countersign.ScheduleSubject, key.A, key.B, key.C)}
		}
	}
	return err
}

func scheduleAt(queue int64, id string) schema.ScheduleRow {
	row := schema.ScheduleRow{Queue: queue}
	row.ID = id
	return row
}

// readReceived reads what is stored about messages that have come in.
func (found records) readReceived(ctx context.Context, db driver.Reader, rows []schema.LabelRow) error {
	answers := table.Find(answerByID)
	failures := table.Find(failureByID)
	letters := table.Find(schema.LetterByID)
	refusals := table.Find(refusalByID)
	evidence := table.Find(evidenceByID)
	for _, row := range rows {
		switch row.Kind {
		case inspect.LabelledAnswer:
			answers.Add(schema.AnswerRow{Record: once.Record{Key: once.Key{Handler: row.A, ID: row.B}}})
		case inspect.LabelledFailure:
			failures.Add(failureOf(row.LabelledKey))
		case inspect.LabelledLetter:
			letters.Add(deadletter.Head{Origin: deadletter.Origin{Key: row.A}, ID: row.C})
		case inspect.LabelledRefusal:
			refusals.Add(refusalOf(row.LabelledKey))
		case inspect.LabelledEvidence:
			evidence.Add(schema.EvidenceRow{Key: row.A})
		default:
		}
	}
	if err := db.Read(ctx, &answers.Read, &failures.Read, &letters.Read, &refusals.Read, &evidence.Read); err != nil {
		return err
	}
	add := func(key inspect.LabelledKey, kind string, names ...string) {
		found[key] = inspect.Labelled{Record: countersign.NewSubject(kind, names...)}
	}
	for row := range answers.Each {
		add(schema.AnswerLabelKey(row), countersign.MessageSubject, row.Handler, row.ID)
	}
	for row := range failures.Each {
		add(schema.FailureLabelKey(row), countersign.MessageSubject, row.Handler, row.ID)
	}
	for row := range letters.Each {
		add(schema.LetterLabelKey(row), countersign.DeliverySubject, row.Key)
	}
	for row := range refusals.Each {
		add(schema.RefusalLabelKey(row), countersign.DeliverySubject, row.Key)
	}
	for row := range evidence.Each {
		record, err := row.Decode(time.Time{})
		if err != nil {
			return err
		}
		switch {
		case ledger.HasReason(record):
			add(schema.EvidenceLabelKey(record), countersign.DeliverySubject, row.Key)
		case ledger.PassesOnLabel(record):
			found[schema.EvidenceLabelKey(record)] = inspect.Labelled{}
		}
	}
	return nil
}

func failureOf(key inspect.LabelledKey) deadletter.Failure {
	return deadletter.Failure{Message: deadletter.Message{Handler: key.A, ID: key.B}}
}

func refusalOf(key inspect.LabelledKey) schema.RefusedRow {
	return schema.RefusedRow{RefusedDelivery: ack.RefusedDelivery{Key: key.A, Delivery: key.C}}
}
