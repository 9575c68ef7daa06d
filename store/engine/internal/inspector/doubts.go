package inspector

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	stepKeysOfJob = table.With(schema.EffectReceiptsOf, table.Show("event_store namespace occurrence effect"))
	noteByKey     = table.NewQuery(schema.EffectReceiptTable, "event_store namespace occurrence effect", "")
)

var _ inspect.DoubtReader = (*inspector)(nil)

// ReadErrorsOfCalls implements [inspect.DoubtReader].
func (in *inspector) ReadErrorsOfCalls(ctx context.Context, scopes []countersign.Scope, calls []ack.Record) (map[string]string, error) {
	queues, err := in.keysOf(ctx, scopes)
	if err != nil {
		return nil, err
	}
	var notes []receipt.Receipt
	for _, call := range calls {
		id, name, isCall := jobstep.ParseCallKey(call.Key)
		job, hasAddress := jobqueue.ParseAddress(call.Delivery)
		if _, isAsked := slices.BinarySearch(queues, job.Queue); isCall && hasAddress && isAsked {
			notes = append(notes, receipt.Receipt{Key: jobstep.Key(in.scopes[job.Queue], id, jobstep.Call, name)})
		}
	}
	return in.readErrorsInNotes(ctx, notes)
}

// ReadDoubts implements [inspect.DoubtReader]. The results of steps can be large, so it reads the keys first.
func (in *inspector) ReadDoubts(ctx context.Context, jobs []occurrence.ReadOccurrence) (map[string]string, error) {
	steps := table.Find(stepKeysOfJob)
	for _, job := range jobs {
		steps.Add(receipt.Receipt{Key: receipt.Key{Namespace: jobstep.Namespace(job.Scope), Occurrence: job.ID}})
	}
	if err := in.db.Read(ctx, &steps.Read); err != nil {
		return nil, err
	}
	var notes []receipt.Receipt
	for step := range steps.Each {
		if kind, _, _ := jobstep.Parse(step.Key.Effect); kind == jobstep.Call {
			notes = append(notes, step)
		}
	}
	return in.readErrorsInNotes(ctx, notes)
}

// readErrorsInNotes needs only the keys of the notes.
func (in *inspector) readErrorsInNotes(ctx context.Context, notes []receipt.Receipt) (map[string]string, error) {
	if len(notes) == 0 {
		return nil, nil
	}
	read := table.Find(noteByKey, notes...)
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	byCall := map[string]string{}
	for note := range read.Each {
		if call := jobstep.StepOf(note); call.Error != "" {
			byCall[call.Record] = call.Error
		}
	}
	return byCall, nil
}
