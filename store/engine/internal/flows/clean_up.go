package flows

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A clean-up is an ordinary job that follows a flow which has failed or was cancelled. A cancellation can end a flow
// before any worker has seen it, so the store decides: a kind of flow needs clean-ups if their trigger is registered.
// A flow ends only once, under the lock of its row, so it gets one at most. Aborts and erasures don't end it here.

// newCleanUps returns the jobs for the flows that the batch has ended badly. It reads nothing if there are none.
func (b *batch) newCleanUps(ctx context.Context, tx driver.Tx) ([]jobqueue.NewJob, error) {
	wanted, err := withCleanUp(ctx, tx, b.givenUp)
	if err != nil || len(wanted) == 0 {
		return nil, err
	}
	rows := table.Find(schema.OccurrenceAt) // the locking read has left out the input
	found := table.Find(schema.LabelByKey)
	for _, f := range wanted {
		rows.Add(schema.OccurrenceRowAt(f.queue, f.job.Number))
		found.Add(schema.LabelRow{LabelledKey: schema.JobLabelKey(f.scope, f.job.Number)})
	}
	if err := tx.Read(ctx, &rows.Read, &found.Read); err != nil {
		return nil, err
	}
	inputs := map[jobqueue.JobKey][]byte{}
	for row := range rows.Each {
		inputs[jobqueue.KeyOf(row)] = row.Payload
	}
	labels := schema.LabelsByKey(found)
	jobs := make([]jobqueue.NewJob, len(wanted))
	for i, f := range wanted {
		jobs[i] = jobqueue.NewJob{
			Record: f.newCleanUp(inputs[jobqueue.JobKey{Queue: f.queue, Number: f.job.Number}]),
			Queue:  f.queue, Scope: f.scope, HasGeneratedID: true,
			Cause: countersign.NewSubject(countersign.JobSubject, f.id),
			Trace: f.job.Trace, Label: labels[schema.JobLabelKey(f.scope, f.job.Number)],
		}
	}
	return jobs, nil
}

// withCleanUp returns those of the flows whose kinds have declared a clean-up.
func withCleanUp(ctx context.Context, db driver.Reader, ended []*openFlow) ([]*openFlow, error) {
	if len(ended) == 0 {
		return nil, nil
	}
	keyOf := func(f *openFlow) jobqueue.TriggerKey {
		return jobqueue.TriggerKey{EventStore: f.scope.EventStore, ID: jobstep.CleanUpTrigger(f.job.Trigger)}
	}
	triggers := table.Find(jobqueue.NewestRevision)
	triggers.Limit = 1
	isDeclared := map[jobqueue.TriggerKey]bool{}
	for _, f := range ended {
		key := keyOf(f)
		if _, isAsked := isDeclared[key]; !isAsked {
			isDeclared[key] = false
			lookUp := schema.TriggerRow{EventStore: key.EventStore}
			lookUp.ID = key.ID
			triggers.Add(lookUp)
		}
	}
	if err := db.Read(ctx, &triggers.Read); err != nil {
		return nil, err
	}
	for row := range triggers.Each {
		isDeclared[jobqueue.TriggerKey{EventStore: row.EventStore, ID: row.ID}] = true
	}
	return slices.DeleteFunc(slices.Clone(ended), func(f *openFlow) bool { return !isDeclared[keyOf(f)] }), nil
}

// newCleanUp returns the record of a flow's clean-up. A refused payload would keep the flow from ending, so it leaves
// out what does not fit: first the input, which the handler then reads from the flow, and then the cause's names.
func (f *openFlow) newCleanUp(input []byte) occurrence.Record {
	record := occurrence.Record{
		Trigger: jobstep.CleanUpTrigger(f.job.Trigger), IdempotencyID: jobstep.CleanUpID(f.id, f.job.Number),
		Priority: f.job.Priority, Meta: f.job.Meta,
	}
	id, cause := f.job.IdempotencyID, *f.head.End.Failure
	for _, payload := range []flowstore.CleanUp{
		{FlowID: id, Cause: cause, Input: input},
		{FlowID: id, Cause: cause},
		{FlowID: id, Cause: flowstore.Failure{Text: cause.Text}},
	} {
		var err error
		if record.Payload, err = jsonvalue.Marshal(&payload); err == nil && record.Check() == nil {
			break
		}
	}
	return record
}

// FindCleanUps returns the clean-ups after some members that [Family.Find] has returned.
func (f Family) FindCleanUps(ctx context.Context, members []Member) (cleanUps []Member, err error) {
	for some := range slices.Chunk(members, table.PageRows) {
		numbers := table.Find(jobqueue.NumberByID)
		ids := map[[32]byte]string{}
		for _, m := range some {
			id := flowstore.CleanUpOf(occurrence.Occurrence{Scope: f.Scope, Trigger: m.Trigger, ID: m.ID, Number: m.Number})
			ids[schema.IDOf(id)] = id
			numbers.Add(schema.IDRow{Queue: f.Queue, ID: schema.IDOf(id)})
		}
		if err := f.DB.Read(ctx, &numbers.Read); err != nil {
			return nil, err
		}
		for row := range numbers.Each {
			cleanUps = append(cleanUps, Member{ID: ids[row.ID], Number: row.Number})
		}
	}
	slices.SortFunc(cleanUps, compareNumbers) // the order of locking
	return cleanUps, nil
}
