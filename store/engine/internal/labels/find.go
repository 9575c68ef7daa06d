package labels

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/inspector"
	"github.com/countersign/countersign/store/engine/internal/ledger"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	labelsOfSubject = table.NewQuery(schema.LabelTable, "subject_hash", "kind key_a key_b key_c")
	labelsOfTenant  = table.NewQuery(schema.LabelTable, "tenant_hash", "kind key_a key_b key_c")

	jobAt        = table.With(schema.OccurrenceAt, table.Show(inspector.LinkColumns))
	answerByID   = table.With(schema.AnswerByID, table.Show("handler message_id answered_at"))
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
		rows := page.Rows()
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
			record.LabelledKey = row.LabelledKey
			all = append(all, record)
		}
		return nil
	})
	return all, err
}

// records has those that need their labels, by the keys of these. The entry is zero for evidence that has no data, and
// only keeps its label for later deliveries: see [ledger.PassesOnLabel].
type records map[inspect.LabelledKey]inspect.Labelled

// readRecords reads what some labels lead to.
func readRecords(ctx context.Context, db driver.Reader, rows []schema.LabelRow) (records, error) {
	found := records{}
	for _, read := range []func(context.Context, driver.Reader, []schema.LabelRow) error{found.readJobs, found.readMessages, found.readReceived} {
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
		job := inspector.LinkedJobOf(scopes[row.Queue], row)
		found[schema.JobLabelKey(job.Scope, job.Number)] = inspect.Labelled{Record: countersign.NewSubject(countersign.JobSubject, job.ID()), Job: job}
	}
	return err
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
		m := inspect.SentMessage{Owner: e.OwnerRow.ID, ID: e.ID, IsPending: e.Phase != 0}
		found[schema.MessageLabelKey(m.Owner, e.EffectRow)] = inspect.Labelled{Record: m.Subject(), Message: m}
	}
	return err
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
