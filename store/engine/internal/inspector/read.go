package inspector

import (
	"context"
	"maps"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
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
