package postgres_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var typedShipment = occurrence.Define[int]("typed-ship", occurrence.JobOptions{})

// recordResults is telemetry that keeps the results of recording jobs.
type recordResults struct {
	mu      sync.Mutex
	begun   int
	results []countersign.Result
}

func (r *recordResults) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	if op.Name != countersign.RecordJobs {
		return ctx, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.begun++
	return ctx, func(result countersign.Result) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.results = append(r.results, result)
	}
}

func (*recordResults) Trace(context.Context) string { return "" }

// handle runs a handler that inserts a row and goes on with then.
func (s *countedStore) handle(t *testing.T, id string, then func(context.Context, *postgres.Tx) error) error {
	t.Helper()
	return errorOf(once.Do(t.Context(), s.Store, sale(id), func(ctx context.Context, tx *postgres.Tx) (int, error) {
		if _, err := tx.PGX.Exec(ctx, insertSaleOf, 1); err != nil {
			return 0, err
		}
		return 0, then(ctx, tx)
	}))
}

// docs/run/postgres.md lists these numbers. Telemetry changes none of them.
func TestRoundTripsOfTypedJobs(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	typed := func(ctx context.Context, tx *postgres.Tx, n int) error {
		return errorOf(typedShipment.Record(ctx, tx, n, nil))
	}
	for _, telemetry := range []countersign.Telemetry{nil, &recordResults{}} {
		s := openCountedOn(t, suiteDatabase(t, serverDSN(t)), postgres.Options{Telemetry: telemetry})
		for name, tt := range map[string]struct {
			record func(ctx context.Context, tx *postgres.Tx, n int) error
			want   int
		}{
			"typed": {typed, 3},
			"untyped": {func(ctx context.Context, tx *postgres.Tx, n int) error {
				return tx.Record(ctx, "ship", strconv.Itoa(n), n)
			}, 3},
			"with an id": {func(ctx context.Context, tx *postgres.Tx, n int) error {
				return errorOf(typedShipment.Record(ctx, tx, n, &occurrence.RecordOptions{ID: strconv.Itoa(n)}))
			}, 4},
			"with a read": {func(ctx context.Context, tx *postgres.Tx, n int) error {
				return errors.Join(tx.PGX.QueryRow(ctx, "SELECT $1::int", n).Scan(nil), typed(ctx, tx, n))
			}, 4},
		} {
			assert.Equal(t, tt.want, s.roundTrips(t, func(n int) error {
				return s.handle(t, name+strconv.Itoa(n), func(ctx context.Context, tx *postgres.Tx) error { return tt.record(ctx, tx, n) })
			}), name)
		}
		assert.Equal(t, 2, s.roundTrips(t, func(int) error { return s.handle(t, "typed0", nil) }), "a duplicate")
	}
}

func TestTelemetryLearnsTheOutcomeOfADeferredRecord(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	told := &recordResults{}
	s := openCountedOn(t, suiteDatabase(t, serverDSN(t)), postgres.Options{Telemetry: told})
	require.Equal(t, 3, s.roundTripsOfMessage(t))
	told.begun, told.results = 0, nil
	for i, job := range []string{"new", "new", "newer"} {
		require.NoError(t, s.handle(t, "message "+strconv.Itoa(i), func(ctx context.Context, tx *postgres.Tx) error {
			return tx.Record(ctx, "ship", job, 1)
		}))
	}
	require.Error(t, s.handle(t, "fails", func(ctx context.Context, tx *postgres.Tx) error {
		return errors.Join(tx.Record(ctx, "ship", "never sent", 1), assert.AnError)
	}))
	assert.Equal(t, []countersign.Result{{}, {Duplicate: true}, {}, {}}, told.results)
	assert.Equal(t, 4, told.begun)
}

func TestTypedJobWithAnIDKnowsWhetherItIsNew(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	s := openCounted(t, dsn, "")
	tenant := countersign.Namespace{EventStore: countersign.DefaultScope().EventStore, Name: "tenant"}
	messages := 0
	record := func(id string, payload int) (recorded occurrence.Recorded, refusal error) {
		messages++
		runs := 0
		require.NoError(t, s.handle(t, strconv.Itoa(messages), func(ctx context.Context, tx *postgres.Tx) error {
			runs++
			recorded, refusal = typedShipment.Record(ctx, tx, payload, &occurrence.RecordOptions{ID: id, Scope: tenant.Scope()})
			return nil
		}))
		assert.Equal(t, 1, runs)
		return recorded, refusal
	}
	for n, id := range []string{"a", "b", "c", "d", "a"} {
		recorded, err := record(id, 1)
		require.NoError(t, err)
		assert.Equal(t, n == 4, recorded.AlreadyRecorded)
	}
	_, err := record("a", 2)
	require.ErrorAs(t, err, new(*occurrence.IDConflictError))

	other := openApplication(t, dsn, postgres.Options{BusyTimeout: patience})
	require.NoError(t, errorOf(other.DropNamespace(t.Context(), tenant)))
	recorded, err := record("a", 2)
	require.NoError(t, err)
	assert.False(t, recorded.AlreadyRecorded, "its queue was erased")
	require.NoError(t, errorOf(s.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{Scope: tenant.Scope(), ID: recorded.ID})))
}
