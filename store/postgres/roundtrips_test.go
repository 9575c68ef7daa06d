package postgres_test

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const countedCalls = 12

// A countedStore counts the writes to its connections. pgx makes one for each round trip.
type countedStore struct {
	*postgres.Store
	writes atomic.Int64
}

func openCounted(t *testing.T, dsn string, level pgx.TxIsoLevel) *countedStore {
	t.Helper()
	return openCountedWith(t, dsn, level, nil)
}

func openCountedWith(t *testing.T, dsn string, level pgx.TxIsoLevel, clock countersign.Clock) *countedStore {
	t.Helper()
	return openCountedOn(t, dsn, postgres.Options{Isolation: level, Clock: clock})
}

func openCountedOn(t *testing.T, dsn string, options postgres.Options) *countedStore {
	t.Helper()
	s := &countedStore{}
	w := &wire{before: func([]byte) bool {
		s.writes.Add(1)
		return false
	}}
	options.BusyTimeout = patience
	options.PollOnly = true // no caller waits for notices
	opened, err := openOn(t.Context(), w.pool(t, dsn), &options)
	require.NoError(t, err)
	t.Cleanup(func() { _ = opened.Close() })
	s.Store = opened.Store
	_, err = s.Pool().Exec(t.Context(), "CREATE TABLE countersign.sales (n int)")
	require.NoError(t, err)
	return s
}

// roundTrips returns the fewest that a call takes. The first calls prepare statements, and any call can
// meet the ping of an idle connection.
func (s *countedStore) roundTrips(t *testing.T, call func(n int) error) int {
	t.Helper()
	fewest := math.MaxInt
	for n := range countedCalls {
		s.writes.Store(0)
		require.NoError(t, call(n))
		fewest = min(fewest, int(s.writes.Load()))
	}
	return fewest
}

func (s *countedStore) roundTripsOfMessage(t *testing.T) int {
	t.Helper()
	return s.roundTrips(t, func(n int) error {
		id := strconv.Itoa(n)
		_, err := once.Do(t.Context(), s.Store, sale(id), func(ctx context.Context, tx *postgres.Tx) (int, error) {
			if _, err := tx.PGX.Exec(ctx, insertSale); err != nil {
				return 0, err
			}
			return n, tx.Record(ctx, "ship", id, n)
		})
		return err
	})
}

// docs/run/postgres.md lists these numbers.
func TestRoundTripsOfAMessage(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for level, want := range map[pgx.TxIsoLevel]int{pgx.ReadCommitted: 3, pgx.RepeatableRead: 6, pgx.Serializable: 5} {
		t.Run(string(level), func(t *testing.T) {
			s := openCounted(t, suiteDatabase(t, serverDSN(t)), level)
			assert.Equal(t, want, s.roundTripsOfMessage(t))
		})
	}
}

// A statementCounter is a tracer that counts the statements of batches.
type statementCounter struct{ n atomic.Int64 }

func (*statementCounter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	return ctx
}

func (c *statementCounter) TraceBatchStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	c.n.Add(int64(data.Batch.Len()))
	return ctx
}

func (*statementCounter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData)     {}
func (*statementCounter) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {}
func (*statementCounter) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData)     {}

// Each statement costs the server about as much as a look-up, also if it shares its round trip.
func TestStatementsOfAMessage(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	config, err := pgxpool.ParseConfig(suiteDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	var counter statementCounter
	config.ConnConfig.Tracer = &counter
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	s, err := postgres.New(t.Context(), pool, &postgres.Options{BusyTimeout: patience, PollOnly: true})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	for _, id := range []string{"creates the queue", "finds the queue", "finds its trigger", "counts"} {
		counter.n.Store(0)
		_, err := once.Do(t.Context(), s, sale(id), func(ctx context.Context, tx *postgres.Tx) (int, error) {
			if err := tx.PGX.QueryRow(ctx, "SELECT $1::int", 1).Scan(nil); err != nil { // it needs no guard
				return 0, err
			}
			tx.AgeState() // a quick transaction leaves out the state
			return 0, tx.Record(ctx, "ship", id, nil)
		})
		require.NoError(t, err)
	}
	assert.EqualValues(t, 8, counter.n.Load(), "BEGIN, opening, answer; planner, the job, the answer, state, COMMIT")

	fewest := int64(math.MaxInt64) // a slow run asks for the state again
	for n := range countedCalls {
		counter.n.Store(0)
		_, err := once.Do(t.Context(), s, sale("typed"+strconv.Itoa(n)), func(ctx context.Context, tx *postgres.Tx) (int, error) {
			tx.AgeState()
			return 0, errorOf(shipping.Record(ctx, tx, n, &occurrence.RecordOptions{ID: strconv.Itoa(n)}))
		})
		require.NoError(t, err)
		fewest = min(fewest, counter.n.Load())
	}
	assert.EqualValues(t, 7, fewest, "BEGIN, opening, answer; state with planner, the job; the answer, COMMIT")
}

func TestPgBouncerAddsNoRoundTrips(t *testing.T) {
	s := openCounted(t, pooledDatabase(t), "")
	assert.Equal(t, 3, s.roundTripsOfMessage(t))
}

func TestRoundTripsOfACompletion(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	s := openCountedWith(t, dsn, "", &dayClock{}) // it stands still, so no lease ends
	producer := openApplication(t, dsn, postgres.Options{BusyTimeout: patience, Clock: &dayClock{}})
	require.NoError(t, occurrence.Configure(t.Context(), producer, occurrence.ConfigureTrigger{Trigger: "ship", LiveLeases: countedCalls}))
	for n := range countedCalls {
		require.NoError(t, occurrence.RecordFollowUp(t.Context(), producer, "ship", strconv.Itoa(n), n))
	}
	jobs, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "w", Max: countedCalls})
	require.NoError(t, err)
	require.Len(t, jobs, countedCalls)
	assert.Equal(t, 4, s.roundTrips(t, func(n int) error {
		return s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
			if _, err := tx.PGX.Exec(ctx, insertSale); err != nil {
				return err
			}
			return jobs[n].Complete(ctx, tx)
		})
	}))
}

func TestRoundTripsOfAGate(t *testing.T) {
	parallel(t)
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), "")
	source := startSalesGate(t, s.Store, time.Hour, doNothing)
	assert.Equal(t, 3, s.roundTrips(t, func(n int) error {
		assert.Equal(t, "ack", source.deliver(strconv.Itoa(n), time.Now()))
		return nil
	}))
}

// A batchLog is a tracer that keeps the texts of the last batch whose context is marked with [isLogged].
type batchLog struct {
	statementCounter
	last []string
}

type isLogged struct{}

func (l *batchLog) TraceBatchStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceBatchStartData) context.Context {
	if ctx.Value(isLogged{}) != nil {
		l.last = nil
		for _, q := range data.Batch.QueuedQueries {
			l.last = append(l.last, q.SQL)
		}
	}
	return ctx
}

func openLogged(t *testing.T) (context.Context, *postgres.Store, *batchLog) {
	t.Helper()
	config, err := pgxpool.ParseConfig(suiteDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	log := &batchLog{}
	config.ConnConfig.Tracer = log
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	s, err := postgres.New(t.Context(), pool, &postgres.Options{BusyTimeout: patience, PollOnly: true})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return context.WithValue(t.Context(), isLogged{}, true), s, log
}

func TestStateReadsOnlyWhatItsOwnerCanHave(t *testing.T) {
	parallel(t)
	ctx, s, log := openLogged(t)
	for mode, needless := range map[durable.Mode]string{durable.EventHistory: ".snapshots", durable.Snapshot: ".history"} {
		owner := fmt.Sprint("of ", mode)
		require.NoError(t, errorOf(s.CreateOwner(ctx, durable.CreateOwner{Owner: owner, Mode: mode})))
		require.NoError(t, errorOf(s.LoadOwner(ctx, durable.LoadOwner{Owner: owner, Parts: &durable.Parts{State: true}})))
		require.Len(t, log.last, 2, "the state with the planner's settings, and the read")
		assert.NotContains(t, log.last[1], needless)
		assert.NotContains(t, log.last[1], "due_kind", "a column of the relays")
	}
}
