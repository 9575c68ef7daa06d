package inspector

import (
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/inspector/history"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// ReadErrorsOfCalls implements [inspect.Reader].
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

// ReadDoubts implements [inspect.Reader]. The receipts after the notes can be large, so it reads the keys first.
func (in *inspector) ReadDoubts(ctx context.Context, jobs []occurrence.ReadOccurrence) (map[string]string, error) {
	starts := make([]receipt.Key, len(jobs))
	for i, job := range jobs {
		starts[i] = jobstep.Key(job.Scope, job.ID, jobstep.Call, "")
	}
	calls, err := history.ReadNames(ctx, in.db, jobstep.Call, starts, math.MaxInt)
	if err != nil {
		return nil, err
	}
	var notes []receipt.Receipt
	for _, job := range jobs {
		for _, name := range calls[job.ID] {
			notes = append(notes, receipt.Receipt{Key: jobstep.Key(job.Scope, job.ID, jobstep.Call, name)})
		}
	}
	return in.readErrorsInNotes(ctx, notes)
}

// readErrorsInNotes needs only the keys of the notes.
func (in *inspector) readErrorsInNotes(ctx context.Context, notes []receipt.Receipt) (map[string]string, error) {
	if len(notes) == 0 {
		return nil, nil
	}
	read := table.Find(jobqueue.ReceiptByKey, notes...)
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
