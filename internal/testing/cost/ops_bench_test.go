package cost_test

import (
	"context"
	"encoding/hex"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/require"
)

var (
	benchJobs    = flag.Int("jobs", 1_000_000, "completed jobs in BenchmarkOperations")
	benchTenants = flag.Int("tenants", 1_000, "tenants in BenchmarkOperations, with three triggers each")
)

// BenchmarkOperations measures the lists, searches and stories of package ops in a large store.
func BenchmarkOperations(b *testing.B) {
	for _, backend := range allBackends[1:] {
		b.Run(backend, func(b *testing.B) {
			ctx := b.Context()
			db := openMetered(b, backend)
			s := db.newProcess()
			job := fillCompleted(b, db, s)
			list := func(f ops.Filter) ops.Page {
				f.Limit = 50
				page, err := ops.List(ctx, wrapper{store.Wrap(s)}, f)
				require.NoError(b, err)
				return page
			}
			newest := ops.Filter{State: occurrence.Completed, Newest: true}
			second := newest
			second.After = list(newest).Next
			for _, look := range []struct {
				name string
				run  func()
			}{
				{"stuck", func() { list(ops.Filter{}) }},
				{"waiting", func() { require.NotEmpty(b, list(ops.Filter{State: occurrence.Waiting}).Items) }},
				{"newest", func() { require.Len(b, list(newest).Items, 50) }},
				{"second page", func() { require.Len(b, list(second).Items, 50) }},
				{"search", func() { require.Len(b, search(b, wrapper{store.Wrap(s)}, job.IdempotencyID), 1) }},
				{"prefix", func() { require.Len(b, search(b, wrapper{store.Wrap(s)}, job.ID[:12]), 1) }},
				{"story", func() { story(b, wrapper{store.Wrap(s)}, countersign.NewSubject(countersign.JobSubject, job.ID)) }},
			} {
				b.Run(look.name, func(b *testing.B) {
					var cost readCost
					for b.Loop() {
						cost = db.costOf(look.run)
					}
					b.ReportMetric(float64(cost.statements), "statements")
					b.ReportMetric(float64(cost.rows), "rows")
				})
			}
		})
	}
}

func tableNamed(name string) *driver.Table {
	tables := engine.Tables()
	return tables[slices.IndexFunc(tables, func(t *driver.Table) bool { return t.Name == name })]
}

// with returns a copy of a row that has other values in some columns.
func with(t *driver.Table, row []any, values map[string]any) []any {
	row = slices.Clone(row)
	for i, c := range t.Columns {
		if value, ok := values[c.Name]; ok {
			row[i] = value
		}
	}
	return row
}

// fillCompleted records a waiting job for each trigger and tenant, and writes completed copies of their rows, one for each millisecond.
// A worker would need much longer. It returns a job from the middle.
func fillCompleted(b *testing.B, db *meteredDB, s engine.Store) (middle occurrence.Occurrence) {
	ctx := b.Context()
	registerTriggers(b, s, "a", "b", "c")
	concurrently(b, 0, *benchTenants, func(i int) error {
		return record(ctx, s, tenant(i).Scope(), slices.Concat(jobsOf("a", 0, 1), jobsOf("b", 0, 1), jobsOf("c", 0, 1))...)
	})
	rowsOf := func(t *driver.Table) (all [][]any) {
		for row, err := range engine.Rows(ctx, s, t) {
			require.NoError(b, err)
			all = append(all, slices.Clone(row))
		}
		return all
	}
	scopes := map[any]countersign.Scope{}
	for _, queue := range rowsOf(tableNamed("queues")) {
		scopes[queue[0]] = countersign.Scope{EventStore: queue[1].(string), Namespace: queue[3].(string)}
	}
	jobs := &driver.Change{Kind: driver.Insert, Table: tableNamed("occurrences")}
	ids := &driver.Change{Kind: driver.Insert, Table: tableNamed("occurrence_ids")}
	waiting := rowsOf(jobs.Table)
	someID := rowsOf(ids.Table)[0]
	const batch, completed = 2_000, int64(4)
	for first := 0; first < *benchJobs; first += batch {
		writes := []driver.Write{{Change: jobs, Rows: driver.Rows{Width: len(jobs.Table.Columns)}}, {Change: ids, Rows: driver.Rows{Width: len(ids.Table.Columns)}}}
		for i := first; i < min(first+batch, *benchJobs); i++ {
			db.clock.Advance(time.Millisecond)
			now := db.clock.Now().UnixMicro()
			model := waiting[i*7%len(waiting)]
			job := occurrence.Occurrence{IdempotencyID: fmt.Sprint("order-", i)}
			job.ID = occurrence.ID(scopes[model[0]], model[2].(string), job.IdempotencyID)
			id, err := hex.DecodeString(job.ID)
			require.NoError(b, err)
			copy(writes[0].Add(), with(jobs.Table, model, map[string]any{
				"number": now << 10, "idempotency_id": job.IdempotencyID, "phase": completed, "at": now, "recorded_at": now, "ended_at": now,
				"attempt": int64(1), "epoch": int64(1), "event_store": nil, "wake_at": nil,
			}))
			copy(writes[1].Add(), with(ids.Table, someID, map[string]any{"queue_key": model[0], "occurrence_id": id, "number": now << 10}))
			if i == *benchJobs/2 {
				middle = job
			}
		}
		require.NoError(b, db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return tx.Write(ctx, writes...) }))
	}
	return middle
}
