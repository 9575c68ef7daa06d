package memory_test

import (
	"context"
	"crypto/rand"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/guarded"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const callersParent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

var mail = occurrence.Define[int]("mail", occurrence.JobOptions{})

// ownTracing is the telemetry of a server. It keeps the last operation.
type ownTracing struct{ last countersign.Operation }

func (o *ownTracing) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	o.last = op
	return ctx, nil
}

func (*ownTracing) Trace(context.Context) string { return "the server's" }

func storedTrace(t *testing.T, db *memory.Store, stored, traceparent, tracestate string) string {
	t.Helper()
	_, err := mail.Record(t.Context(), db, 1, nil) // registers the kind
	require.NoError(t, err)
	ctx, trace := telemetry.ContinueTrace(t.Context(), stored, traceparent, tracestate)
	record := occurrence.Record{Trigger: mail.Trigger(), IdempotencyID: rand.Text(), Payload: []byte("1")}
	recorded, err := db.RecordOccurrences(ctx, occurrence.RecordOccurrences{Records: []occurrence.Record{record}, Trace: trace})
	require.NoError(t, err)
	job, err := db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{ID: recorded[0].ID})
	require.NoError(t, err)
	return job.Trace
}

func TestTraceOfTheCallerIsStored(t *testing.T) {
	db := memory.New()
	parent, state := telemetry.TraceHeaders(storedTrace(t, db, "", callersParent, "a=b"))
	assert.Equal(t, callersParent, parent)
	assert.Equal(t, "a=b", state)
	assert.Equal(t, "own format", storedTrace(t, db, "own format", callersParent, ""))
	tooLong := strings.Repeat("x", countersign.MaxTraceBytes+1)
	assert.Equal(t, callersParent, storedTrace(t, db, tooLong, callersParent, ""))
	assert.Empty(t, storedTrace(t, db, "\xff", "malformed", "a=b"))

	tracing := &ownTracing{}
	db = memory.OpenWith(memory.NewMedium(), &memory.Options{Telemetry: tracing})
	assert.Equal(t, "the server's", storedTrace(t, db, "", "", ""))
	assert.Equal(t, callersParent, storedTrace(t, db, "", callersParent, ""))
	assert.Equal(t, callersParent, tracing.last.Trace, "the server's span is a child of the caller's")
}

func TestSchedulesTickUntilTheStoreIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		require.NoError(t, mail.Schedule(t.Context(), db, "* * * * *", 1))
		done := make(chan struct{})
		go func() {
			defer close(done)
			runner.TickSchedules(t.Context(), db, countersign.DefaultScope(), slog.Default())
		}()
		time.Sleep(3*time.Minute + time.Second)
		page, err := db.ListOccurrences(t.Context(), occurrence.ListOccurrences{})
		require.NoError(t, err)
		assert.Len(t, page.Occurrences, 3)

		require.NoError(t, db.Close())
		time.Sleep(time.Minute)
		select {
		case <-done:
		default:
			t.Error("it still ticks")
		}
	})
}

func TestOnlyAStoreOfTheEngineHasWorkers(t *testing.T) {
	db := memory.New()
	_, ok := port.WorkersOf(store.Wrap(db))
	assert.True(t, ok)
	for _, other := range []any{nil, (*memory.Store)(nil), &memory.Store{}, struct{ hidden store.Backend }{db}} {
		_, ok := port.WorkersOf(other)
		assert.False(t, ok, "%T", other)
	}
}

func TestForgedLeaseDoesNotReachAFlow(t *testing.T) {
	db := memory.New()
	scope := countersign.Application("shop")
	begin := func(trigger string) occurrence.Claimed {
		_, err := occurrence.Define[int](trigger, occurrence.JobOptions{}).Record(t.Context(), db, 1, &occurrence.RecordOptions{Scope: scope})
		require.NoError(t, err)
		claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: scope, Worker: "w", Triggers: []string{trigger}})
		require.NoError(t, err)
		claimed[0].WithoutFlows = guarded.FlagIf(true)
		return claimed[0]
	}
	ctx := t.Context()

	flow := begin(jobstep.FlowTrigger("checkout"))
	require.True(t, jobstep.IsFlow(flow.Trigger))
	before, err := db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: scope, ID: flow.ID})
	require.NoError(t, err)
	for _, err := range []error{
		errorOf(db.RenewLease(ctx, occurrence.RenewLease{Scope: scope, Lease: flow.Lease})),
		errorOf(db.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: scope, Lease: flow.Lease})),
		errorOf(db.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: scope, Lease: flow.Lease, Error: "forged"})),
		errorOf(db.ReleaseOccurrence(ctx, occurrence.ReleaseOccurrence{Scope: scope, Lease: flow.Lease})),
	} {
		require.ErrorContains(t, err, "is a flow")
		require.ErrorIs(t, err, countersign.ErrMalformed)
	}
	after, err := db.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: scope, ID: flow.ID})
	require.NoError(t, err)
	assert.Equal(t, before, after)

	job := begin("mail")
	require.NoError(t, errorOf(db.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: scope, Lease: job.Lease})))
}

func errorOf[T any](_ T, err error) error { return err }
