package cost_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storereader"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// failFirst records a job, and lets its first attempt fail.
func failFirst(t *testing.T, s engine.Store, r occurrence.Record, backoff time.Duration) {
	t.Helper()
	require.NoError(t, record(t.Context(), s, shop.Scope(), r))
	claimed, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: shop.Scope(), Triggers: []string{r.Trigger}, Worker: "w"})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	require.NoError(t, errorOf(s.FailOccurrence(t.Context(), occurrence.FailOccurrence{Scope: shop.Scope(), Lease: claimed[0].Lease, Error: "no", Delay: backoff})))
}

func detailOf(t *testing.T, s engine.Store, trigger string) inspect.TriggerDetail {
	t.Helper()
	req := inspect.ReadBacklog{Triggers: true, Scopes: []countersign.Scope{shop.Scope()}}
	b, err := storereader.New(port.Of(s).(inspect.Port)).Backlog(t.Context(), req)
	require.NoError(t, err)
	for _, found := range b.Queues[0].Triggers {
		if found.Trigger == trigger {
			return found.Detail
		}
	}
	return inspect.TriggerDetail{}
}

func TestFailingJobsDoNotHideBehindScheduledOnes(t *testing.T) {
	db := openMetered(t, "memory")
	const scheduled = occurrence.MaxCount + 2_000
	s := db.newProcess()
	registerTriggers(t, s, "t")
	records := jobsOf("t", 0, 2+scheduled)
	failFirst(t, s, records[0], 5*time.Minute)
	failFirst(t, s, records[1], 24*time.Hour)
	for i := range records {
		records[i].Delay = time.Minute
	}
	require.NoError(t, record(t.Context(), s, shop.Scope(), records[2:]...))

	detail := detailOf(t, s, "t")
	assert.Equal(t, map[jobwait.Wait]int{jobwait.Retrying: 2, jobwait.Scheduled: occurrence.MaxCount - 2}, detail.ByWait)
	assert.Equal(t, 2, detail.Failing)
	assert.Equal(t, "no", detail.FailingError)
	assert.True(t, detail.IsCut)

	page, err := ops.List(t.Context(), s, ops.Filter{State: "retrying"})
	require.NoError(t, err)
	assert.Len(t, page.Items, 2)

	first := db.costOf(func() {
		require.NoError(t, errorOf(ops.List(t.Context(), s, ops.Filter{State: "scheduled", Limit: 50})))
	})
	assert.Less(t, first.rows, int64(500))
}

func TestReasonsTakeNoMoreStatementsForMoreJobKinds(t *testing.T) {
	db := openMetered(t, "memory")
	s := db.newProcess()
	add := func(first, end int) {
		for i := first; i < end; i++ {
			name := fmt.Sprint("t", i)
			registerTriggers(t, s, name)
			records := jobsOf(name, 0, 3)
			records[0].OrderKey = "k"
			records[1].OrderKey = "k"
			failFirst(t, s, records[0], time.Hour)
			require.NoError(t, record(t.Context(), s, shop.Scope(), records[1:]...))
		}
	}
	looks := map[string]func(engine.Store, int){
		"counts": func(s engine.Store, _ int) {
			assert.Equal(t, map[jobwait.Wait]int{jobwait.Retrying: 1, jobwait.Ordered: 1, jobwait.Due: 1}, detailOf(t, s, "t0").ByWait)
		},
	}
	for _, state := range []occurrence.State{"retrying", "behind_order_key", "due"} {
		looks[string(state)] = func(s engine.Store, kinds int) {
			page, err := ops.List(t.Context(), s, ops.Filter{State: state, Limit: 200})
			require.NoError(t, err)
			assert.Len(t, page.Items, kinds, state)
		}
	}
	requireFewMoreStatements(t, db, add, looks)
}
