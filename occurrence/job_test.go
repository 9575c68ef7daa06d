package occurrence_test

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"math"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func newQuietWorker(q occurrence.Queue, scope countersign.Scope) *occurrence.Worker {
	return occurrence.NewWorker(q, scope, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
}

// runInBubble runs the worker until the test ends.
func runInBubble(t *testing.T, w *occurrence.Worker) {
	done := make(chan error)
	go func() { done <- w.Run(t.Context()) }()
	t.Cleanup(func() { assert.ErrorIs(t, <-done, context.Canceled) })
}

func newBubbleStore(t *testing.T) *memory.Store {
	db := memory.New()
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

func TestJobOptionsHoldInEachTenant(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newBubbleStore(t)
		job := occurrence.Define[int]("slow", occurrence.JobOptions{Concurrency: 3})
		var running atomic.Int32
		w := newQuietWorker(db, countersign.Scope{EventStore: "shop"})
		job.Handle(w, func(ctx context.Context, _ int, _ occurrence.Claimed) error {
			running.Add(1)
			<-ctx.Done()
			return nil
		})
		runInBubble(t, w)
		for _, tenant := range []string{"eu", "us"} {
			for n := range 5 {
				_, err := job.Record(t.Context(), db, n, &occurrence.RecordOptions{Scope: countersign.Namespace{EventStore: "shop", Name: tenant}.Scope()})
				require.NoError(t, err)
			}
		}
		time.Sleep(10 * time.Second)
		assert.EqualValues(t, 6, running.Load())
	})
}

func TestWorkersKeepTheRateAndReachIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newBubbleStore(t)
		job := occurrence.Define[int]("mail", occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 10, Period: time.Second}})
		for n := range 100 {
			_, err := job.Record(t.Context(), db, n, nil)
			require.NoError(t, err)
		}
		var sent atomic.Int32
		for range 3 {
			w := newQuietWorker(db, countersign.Scope{})
			job.Handle(w, func(context.Context, int, occurrence.Claimed) error {
				sent.Add(1)
				return nil
			})
			runInBubble(t, w)
		}
		time.Sleep(5*time.Second - time.Microsecond)
		assert.InDelta(t, 49, sent.Load(), 1)
	})
}

// The timeout exceeds DefaultTimeout, and the first delay exceeds LongestRetry.
func TestJobHasItsOwnTimeoutAndBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newBubbleStore(t)
		job := occurrence.Define[int]("hangs", occurrence.JobOptions{Attempts: 4, Timeout: 6 * time.Minute, Backoff: func(attempt int) time.Duration {
			return []time.Duration{20 * time.Minute, -1}[attempt-1] // panics in attempt 3
		}})
		recorded, err := job.Record(t.Context(), db, 0, nil)
		require.NoError(t, err)
		start := time.Now()
		began := make(chan time.Duration, 10)
		w := newQuietWorker(db, countersign.Scope{})
		job.Handle(w, func(ctx context.Context, _ int, _ occurrence.Claimed) error {
			began <- time.Since(start).Truncate(time.Second)
			<-ctx.Done()
			return ctx.Err()
		})
		runInBubble(t, w)
		for _, want := range []time.Duration{0, 26 * time.Minute, 32 * time.Minute, 38*time.Minute + 4*time.Second} {
			assert.Equal(t, want, <-began)
		}
		time.Sleep(7 * time.Minute)
		stored, err := db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: recorded.ID})
		require.NoError(t, err)
		assert.Equal(t, occurrence.Quarantined, stored.State)
	})
}

func TestRecordWithoutIDIsNewOnceAfterALostReply(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	job := occurrence.Define[int]("job", occurrence.JobOptions{})
	_, err := job.Record(t.Context(), db, 1, nil)
	require.NoError(t, err)
	test.FailCommits(countersigntest.LostReply)
	recorded, err := job.Record(t.Context(), db, 1, nil)
	require.NoError(t, err)
	assert.False(t, recorded.AlreadyRecorded)
	countersigntest.Jobs[int](t, db, "job", 2)
}

func TestHandleTxCommitsRowsOnce(t *testing.T) {
	test := sqlitetest.New(t)
	db := test.Open()
	_, err := db.DB().ExecContext(t.Context(), "CREATE TABLE invoices (id TEXT)")
	require.NoError(t, err)
	job := occurrence.Define[string]("invoice", occurrence.JobOptions{})
	w := newQuietWorker(db, countersign.Scope{})
	occurrence.HandleTx(job, w, db, func(ctx context.Context, tx *sqlite.Tx, id string, claimed occurrence.Claimed) error {
		if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO invoices VALUES (?)", id); err != nil {
			return err
		}
		switch id {
		case "fails":
			return errors.New("no address")
		case "completes itself":
			return claimed.Complete(ctx, tx)
		case "loses its lease":
			_, err := tx.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: claimed.Scope, ID: claimed.ID, Operator: "ann"})
			return err
		case "loses the reply":
			test.FailCommits(countersigntest.LostReply)
		}
		return nil
	})
	for _, id := range []string{"plain", "fails", "completes itself", "loses its lease", "loses the reply"} {
		_, err := job.Record(t.Context(), db, id, nil)
		require.NoError(t, err)
	}
	assert.Len(t, countersigntest.Work(t, w).Done, 3)
	test.Advance(time.Hour)
	assert.Empty(t, countersigntest.Work(t, w).Done)
	var rows string
	require.NoError(t, db.DB().QueryRowContext(t.Context(), "SELECT group_concat(id) FROM invoices").Scan(&rows))
	assert.Equal(t, "plain,completes itself,loses the reply", rows)
}

func TestGivingUpIsDerivedFromWhatIsStored(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	job := occurrence.Define[int]("checkout", occurrence.JobOptions{})
	fail := func(context.Context, int, occurrence.Claimed) error { return occurrence.Never(errors.New("sold out")) }
	const tenants = 70 // more than one step of the search looks at
	for n := range 3 * tenants {
		scope := countersign.Namespace{EventStore: "shop", Name: strconv.Itoa(n % tenants)}.Scope()
		if n >= tenants {
			scope = countersign.Namespace{EventStore: "shop", Name: "0"}.Scope()
		}
		_, err := job.Record(t.Context(), db, n, &occurrence.RecordOptions{Scope: scope})
		require.NoError(t, err)
	}
	w := newQuietWorker(db, countersign.Scope{EventStore: "shop"})
	job.Handle(w, fail)
	require.Len(t, countersigntest.Work(t, w).Failed, 3*tenants)

	released := map[int]int{}
	job.OnGiveUp(w, func(_ context.Context, n int, _ occurrence.Claimed, failed occurrence.Occurrence) error {
		assert.Equal(t, "sold out", failed.LastError)
		released[n]++
		return nil
	})
	assert.Len(t, countersigntest.Work(t, w).Done, 3*tenants)
	assert.Len(t, released, 3*tenants)
	assert.Empty(t, countersigntest.Work(t, w).Done)
}

func TestCancellingDoesNotSkipTheCompensation(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	ctx := t.Context()
	scope := countersign.DefaultScope()
	job := occurrence.Define[int]("checkout", occurrence.JobOptions{})
	w := newQuietWorker(db, scope)
	job.Handle(w, func(context.Context, int, occurrence.Claimed) error { return occurrence.Never(errors.New("sold out")) })
	givesUp := occurrence.ClaimOccurrences{Scope: scope, Worker: "w", Definitions: map[string]occurrence.Definition{"checkout": {GivesUp: true}}}
	_, err := db.ClaimOccurrences(ctx, givesUp) // the next look for quarantined jobs comes after a minute
	require.NoError(t, err)
	first, err := job.Record(ctx, db, 1, &occurrence.RecordOptions{ID: "1"})
	require.NoError(t, err)
	countersigntest.Work(t, w)

	// A new release stores its definition, and dies before it has looked for quarantined jobs.
	_, err = job.Record(ctx, db, 2, nil)
	require.NoError(t, err)
	_, err = db.ClaimOccurrences(ctx, givesUp)
	require.NoError(t, err)

	_, err = db.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: scope, ID: first.ID, Operator: "ann"})
	refusal, ok := errors.AsType[*occurrence.GivenUpError](err)
	require.True(t, ok, "%v", err)
	compensation := occurrence.ReadOccurrence{Scope: scope, ID: refusal.GiveUpID}
	stored, err := db.ReadOccurrence(ctx, compensation)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Waiting, stored.State)

	_, err = db.EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: scope, ID: first.ID, Operator: "ann"})
	require.NoError(t, err)
	stored, err = db.ReadOccurrence(ctx, compensation)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Cancelled, stored.State)
}

func TestHandlersGetWideIntegersExactly(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	type ids struct {
		Signed   int64
		Unsigned uint64
		Loose    any
	}
	job := occurrence.Define[ids]("ship", occurrence.JobOptions{})
	var got []ids
	w := newQuietWorker(db, countersign.Scope{})
	job.Handle(w, func(_ context.Context, p ids, _ occurrence.Claimed) error {
		got = append(got, p)
		return nil
	})
	for _, p := range []ids{{math.MinInt64 + 1, math.MaxUint64, int64(1871234567890123777)}, {Loose: 7}} {
		_, err := job.Record(t.Context(), db, p, nil)
		require.NoError(t, err)
	}
	countersigntest.Work(t, w)
	assert.Equal(t, []ids{{math.MinInt64 + 1, math.MaxUint64, json.Number("1871234567890123777")}, {Loose: 7.0}}, got)
}

func TestPayloadThatJSONWouldEmptyIsRefused(t *testing.T) {
	type order struct{ id string }
	db := countersigntest.Memory(t).Open()
	job := occurrence.Define[order]("job", occurrence.JobOptions{})
	_, err := job.Record(t.Context(), db, order{id: "7"}, nil)
	require.ErrorIs(t, err, countersign.ErrMalformed)
	require.ErrorContains(t, err, "order has no exported field")
	require.ErrorIs(t, job.Schedule(t.Context(), db, "@daily", order{id: "7"}), countersign.ErrMalformed)
}

func TestMalformedJobsAreRefused(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	handle := func(context.Context, int, occurrence.Claimed) error { return nil }
	giveUp := func(context.Context, int, occurrence.Claimed, occurrence.Occurrence) error { return nil }
	good := occurrence.Define[int]("job", occurrence.JobOptions{})
	for name, job := range map[string]*occurrence.Job[int]{
		"nil":            nil,
		"no name":        {},
		"concurrency":    occurrence.Define[int]("job", occurrence.JobOptions{Concurrency: -1}),
		"timeout":        occurrence.Define[int]("job", occurrence.JobOptions{Timeout: -1}),
		"rate, no count": occurrence.Define[int]("job", occurrence.JobOptions{RateLimit: occurrence.RateLimit{Period: time.Second}}),
		"rate, no unit":  occurrence.Define[int]("job", occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 5, Period: 60}}),
	} {
		_, err := job.Record(t.Context(), db, 0, nil)
		require.ErrorIs(t, err, countersign.ErrMalformed, name)
		w := newQuietWorker(db, countersign.Scope{})
		job.Handle(w, handle)
		require.ErrorIs(t, w.Run(t.Context()), countersign.ErrMalformed, name)
	}
	for _, o := range []occurrence.RecordOptions{{Replace: true}, {Delay: time.Hour, At: time.Now()}, {UniqueKey: "\x00"}, {Scope: countersign.Scope{EventStore: "shop"}}} {
		_, err := good.Record(t.Context(), db, 0, &o)
		require.ErrorIs(t, err, countersign.ErrMalformed, "%+v", o)
	}
	w := newQuietWorker(db, countersign.Scope{})
	good.OnGiveUp(w, giveUp)
	require.ErrorContains(t, w.Run(t.Context()), "lacks its Handle")

	long := occurrence.Define[int](strings.Repeat("a", countersign.MaxIdentityBytes), occurrence.JobOptions{})
	w = newQuietWorker(db, countersign.Scope{})
	long.Handle(w, handle)
	long.OnGiveUp(w, giveUp)
	require.ErrorIs(t, w.Run(t.Context()), countersign.ErrRefused)
}
