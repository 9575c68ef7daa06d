package inspector

import (
	"context"
	"encoding/hex"
	"maps"
	"math"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/inspector/history"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	receiptNamespaceAfter = table.NewQuery(schema.EffectReceiptTable, "event_store", "namespace", table.Show("event_store namespace"))
	sequencesIn           = table.NewQuery(schema.SequenceTable, "event_store", "", table.Show("event_store namespace"))
)

// mostWalkedNamespaces is how many namespaces with receipts are found one by one.
const mostWalkedNamespaces = 8

// ReadJob implements [inspect.Reader].
func (in *inspector) ReadJob(ctx context.Context, job occurrence.ReadOccurrence) (o occurrence.Occurrence, hasAllReceipts bool, err error) {
	places, err := in.placesByID(ctx, []countersign.Scope{job.Scope}, job.ID, 1)
	if err != nil {
		return o, false, err
	}
	jobs, err := in.readJobs(ctx, schema.OccurrenceAt, places)
	if err != nil {
		return o, false, err
	}
	if len(jobs) == 0 {
		return o, false, &occurrence.UnknownOccurrenceError{ID: job.ID}
	}
	namespaces, hasAllReceipts, err := in.receiptNamespaces(ctx, job.Scope)
	if err != nil {
		return o, false, err
	}
	read := table.Find(schema.EffectReceiptsOf)
	for _, name := range namespaces {
		read.Add(receipt.Receipt{Key: receipt.Key{Namespace: countersign.Namespace{EventStore: job.Scope.EventStore, Name: name}, Occurrence: job.ID}})
	}
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return o, false, err
	}
	o = jobs[0]
	o.Receipts = read.Rows()
	return o, hasAllReceipts, in.sealer.OpenReceipts(ctx, o.Receipts)
}

// receiptNamespaces returns the namespaces in which the jobs of a queue can have receipts. For the application's queue that is each
// one, and the store has no list of them. If there are many, it takes those with a queue or a sequence of events.
func (in *inspector) receiptNamespaces(ctx context.Context, scope countersign.Scope) (names []string, isAll bool, err error) {
	if !scope.Application {
		return []string{scope.Namespace}, true, nil
	}
	after := countersign.Namespace{EventStore: scope.EventStore}
	known := map[string]bool{jobstep.ApplicationNamespace: true}
	for range mostWalkedNamespaces {
		next := table.Find(receiptNamespaceAfter, receipt.Receipt{Key: receipt.Key{Namespace: after}})
		next.Limit = 1
		if err := in.db.Read(ctx, &next.Read); err != nil {
			return nil, false, err
		}
		if next.Found.Len() == 0 {
			return slices.Sorted(maps.Keys(known)), true, nil
		}
		after = next.Row(0).Key.Namespace
		known[after.Name] = true
	}
	var lookUp schema.SequenceRow
	lookUp.Namespace = after
	sequences := table.Find(sequencesIn, lookUp)
	if err := in.db.Read(ctx, &sequences.Read); err != nil {
		return nil, false, err
	}
	for row := range sequences.Each {
		known[row.Namespace.Name] = true
	}
	for other := range in.keys {
		if other.EventStore == scope.EventStore && !other.Application {
			known[other.Namespace] = true
		}
	}
	return slices.Sorted(maps.Keys(known)), false, nil
}

var failuresOfJob = table.With(schema.OccurrenceAt, table.Show("queue_key number phase acts"))

// ReadFailures implements [inspect.Reader].
func (in *inspector) ReadFailures(ctx context.Context, job occurrence.ReadOccurrence) ([]failurelog.Failure, error) {
	places, err := in.placesByID(ctx, []countersign.Scope{job.Scope}, job.ID, 1)
	if err != nil || len(places) == 0 {
		return nil, err
	}
	read := table.Find(failuresOfJob, places[0])
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		if row.Phase.KeepsFailures() {
			return row.DecodeActs().Failures.Failures(), nil
		}
	}
	return nil, nil
}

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

var numberAndSum = table.NewQuery(schema.IDTable, "queue_key occurrence_id", "", table.Show("queue_key occurrence_id number payload_sum"))

// NameJobs implements [inspect.Reader].
func (in *inspector) NameJobs(ctx context.Context, scopes []countersign.Scope, ids []string) (jobs []occurrence.Occurrence, erased []string, err error) {
	queues, err := in.keysOf(ctx, scopes)
	if err != nil {
		return nil, nil, err
	}
	numbers := table.Find(numberAndSum)
	for _, id := range ids {
		for _, queue := range queues {
			numbers.Add(schema.IDRow{Queue: queue, ID: schema.IDOf(id)})
		}
	}
	if err := in.db.Read(ctx, &numbers.Read); err != nil {
		return nil, nil, err
	}
	names := table.Find(schema.OccurrenceNames)
	for row := range numbers.Each {
		if row.Sum == [32]byte{} { // an erasure removes the hash of the payload, and pruning does not
			erased = append(erased, hex.EncodeToString(row.ID[:]))
			continue
		}
		names.Add(schema.OccurrenceRowAt(row.Queue, row.Number))
	}
	if err := in.db.Read(ctx, &names.Read); err != nil {
		return nil, nil, err
	}
	for row := range names.Each {
		id := occurrence.ID(in.scopes[row.Queue], row.Trigger, row.IdempotencyID)
		jobs = append(jobs, occurrence.Occurrence{ID: id, Trigger: row.Trigger, IdempotencyID: row.IdempotencyID})
	}
	return jobs, erased, nil
}
