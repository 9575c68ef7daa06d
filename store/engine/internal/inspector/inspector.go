package inspector

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	allQueues   = table.NewQuery(schema.QueueTable, "", "queue_key")
	allTriggers = table.NewQuery(schema.QueueTriggerTable, "", "queue_key", table.Show("queue_key trigger_id"))
	triggersOf  = table.NewQuery(schema.QueueTriggerTable, "queue_key", "", table.Show("queue_key trigger_id"))
	jobHeads    = without(schema.OccurrenceAt, "payload")
)

// without returns a query that shows all columns but one.
func without[R any](q *table.Query[R], column string) *table.Query[R] {
	return table.With(q, func(c *driver.Query) {
		c.Columns = slices.DeleteFunc(slices.Clone(c.Table.All()), func(i int) bool { return c.Table.Columns[i].Name == column })
	})
}

// An inspector implements [inspect.Reader].
type inspector struct {
	db     driver.Driver
	sealer inspect.ReceiptOpener

	keys     map[countersign.Scope]int64 // of all queues; nil until they are read
	scopes   map[int64]countersign.Scope
	triggers []schema.QueueTriggerRow // of all queues; nil until they are read
	gaps     gaps
	outbox   *outboxSample // nil until it is read

	firstPages map[occurrence.State]firstPage // see [inspector.listForToken]
}

// New returns a reader for one look at a store.
func New(db driver.Driver, sealer inspect.ReceiptOpener) inspect.Reader {
	return &inspector{db: db, sealer: sealer}
}

// Now implements [inspect.Reader].
func (in *inspector) Now(ctx context.Context) (time.Time, error) { return in.db.Now(ctx) }

// ListQueues implements [inspect.Reader].
func (in *inspector) ListQueues(ctx context.Context) ([]countersign.Scope, error) {
	if _, err := in.keysOf(ctx, nil); err != nil { // it reads all queues
		return nil, err
	}
	all := make([]countersign.Scope, 0, len(in.scopes))
	for _, key := range slices.Sorted(maps.Keys(in.scopes)) {
		all = append(all, in.scopes[key])
	}
	return all, nil
}

// keysOf returns the keys of those queues that exist.
func (in *inspector) keysOf(ctx context.Context, scopes []countersign.Scope) ([]int64, error) {
	if in.keys == nil {
		read := table.Find(allQueues, schema.QueueRow{Key: math.MinInt64})
		if err := in.db.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		in.keys = map[countersign.Scope]int64{}
		in.scopes = map[int64]countersign.Scope{}
		for row := range read.Each {
			in.keys[row.Scope] = row.Key
			in.scopes[row.Key] = row.Scope
		}
	}
	var keys []int64
	for _, scope := range scopes {
		if key, ok := in.keys[scope]; ok {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return slices.Compact(keys), nil
}

// triggersIn returns the triggers of some queues.
func (in *inspector) triggersIn(ctx context.Context, scopes []countersign.Scope) ([]schema.QueueTriggerRow, error) {
	keys, err := in.keysOf(ctx, scopes)
	if err != nil || len(keys) == 0 {
		return nil, err
	}
	if len(keys) == 1 && in.triggers == nil {
		read := table.Find(triggersOf, schema.QueueTriggerRow{Queue: keys[0]})
		err := in.db.Read(ctx, &read.Read)
		return read.Rows(), err
	}
	if in.triggers == nil {
		read := table.Find(allTriggers, schema.QueueTriggerRow{Queue: math.MinInt64})
		if err := in.db.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		in.triggers = read.Rows()
	}
	return slices.DeleteFunc(slices.Clone(in.triggers), func(t schema.QueueTriggerRow) bool {
		_, isAsked := slices.BinarySearch(keys, t.Queue)
		return !isAsked
	}), nil
}

// readJobs reads the jobs at some places, in their order.
func (in *inspector) readJobs(ctx context.Context, query *table.Query[schema.OccurrenceRow], places []schema.OccurrenceRow) ([]occurrence.Occurrence, error) {
	if len(places) == 0 {
		return nil, nil
	}
	read := table.Find(query, places...)
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	var jobs []occurrence.Occurrence
	for row := range read.Each {
		job := row.ToItem(in.scopes[row.Queue]).Public()
		if row.Phase == schema.Completed+schema.Pruned && jobstep.IsFlow(job.Trigger) {
			job.LastError = cmp.Or(job.LastError, inspect.UnknownEnd)
		}
		jobs = append(jobs, job)
	}
	return jobs, nil
}
