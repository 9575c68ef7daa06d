package tour

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// takeManyQueues claims and ticks in an event store that is polled through the wake indexes.
func takeManyQueues(t testing.TB, s store.Backend) {
	t.Helper()
	ctx := t.Context()
	all := countersign.Scope{EventStore: "tenants"}
	_, err := s.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: all.EventStore, Triggers: []trigger.Trigger{{ID: "t", Schema: []byte("true")}}})
	require.NoError(t, err)
	for i := range 33 {
		job := occurrence.Record{Trigger: "t", IdempotencyID: "1", Payload: []byte("1"), NotBefore: time.Now().AddDate(i, 0, -1)}
		scope := countersign.Namespace{EventStore: all.EventStore, Name: fmt.Sprint(i)}.Scope()
		_, err = s.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: scope, Records: []occurrence.Record{job}})
		require.NoError(t, err)
	}
	for range 2 {
		_, err = s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: all, Worker: "w"})
		require.NoError(t, err)
	}
	_, err = s.TickSchedules(ctx, all)
	require.NoError(t, err)
}

// takeTypedJobs uses unique keys and a rate limit, and gives up a job.
func takeTypedJobs(t testing.TB, s store.Backend) {
	t.Helper()
	ctx := t.Context()
	scope := countersign.Application("typed")
	job := occurrence.Define[int]("t", occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 100, Period: time.Second, Burst: 100}})
	w := occurrence.NewWorker(s, scope, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	job.Handle(w, func(context.Context, int, occurrence.Claimed) error { return occurrence.Never(errors.New("no")) })
	var recorded occurrence.Recorded
	var err error
	for n := range 3 {
		recorded, err = job.Record(ctx, s, n, &occurrence.RecordOptions{Scope: scope, UniqueKey: "k", Replace: true})
		require.NoError(t, err)
	}
	_, err = w.RunDue(ctx)
	require.NoError(t, err)
	job.OnGiveUp(w, func(context.Context, int, occurrence.Claimed, occurrence.Occurrence) error { return nil })
	_, err = w.RunDue(ctx)
	require.NoError(t, err)
	_, err = s.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: scope, ID: recorded.ID, Operator: "ann"})
	require.NoError(t, err)
	_, err = s.PruneOccurrences(ctx, occurrence.PruneOccurrences{Scope: scope, State: occurrence.Cancelled})
	require.NoError(t, err)
}
