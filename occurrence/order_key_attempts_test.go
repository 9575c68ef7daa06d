package occurrence_test

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An orderedOutage is a job with an order key whose attempts all fail.
type orderedOutage struct {
	*countersigntest.Database[*memory.Store]
	t  *testing.T
	db *memory.Store
}

var orderedSync = occurrence.Define[int]("sync", occurrence.JobOptions{})

func newOrderedOutage(t *testing.T) orderedOutage {
	database := countersigntest.Memory(t)
	o := orderedOutage{database, t, database.Open()}
	_, err := orderedSync.Record(t.Context(), o.db, 1, &occurrence.RecordOptions{ID: "1", OrderKey: "account"})
	require.NoError(t, err)
	return o
}

// fail deploys a kind with these options, and lets so many of the longest delays pass.
func (o orderedOutage) fail(rounds int, options occurrence.JobOptions, prepare ...func(*occurrence.Job[int], *occurrence.Worker)) {
	w := occurrence.NewWorker(o.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	kind := occurrence.Define[int]("sync", options)
	kind.Handle(w, func(context.Context, int, occurrence.Claimed) error { return errors.New("status 503") })
	for _, f := range prepare {
		f(kind, w)
	}
	for range rounds {
		o.Advance(occurrence.LongestRetry)
		_, err := w.RunDue(o.t.Context())
		require.NoError(o.t, err)
	}
}

func (o orderedOutage) expect(state occurrence.State, attempts int) occurrence.Occurrence {
	o.t.Helper()
	job, err := orderedSync.Ref("1").Read(o.t.Context(), o.db)
	require.NoError(o.t, err)
	assert.Equal(o.t, state, job.State)
	assert.Equal(o.t, attempts, job.Attempt)
	return job.Occurrence
}

func TestOrderedJobRetriesUntilSomebodySetsALimit(t *testing.T) {
	o := newOrderedOutage(t)
	o.fail(30, occurrence.JobOptions{})
	job := o.expect(occurrence.Waiting, 30)
	assert.Equal(t, occurrence.LongestRetry, job.DueAt.Sub(o.Now()), "the delay has grown to its limit")
	assert.Equal(t, 30, job.UncountedAttempts, "so a claim that knows no such rule still runs it")

	var asked int
	o.fail(1, occurrence.JobOptions{Backoff: func(attempt int) time.Duration { asked = attempt; return time.Second }})
	assert.Equal(t, 31, asked)

	o.fail(5, occurrence.JobOptions{Attempts: 20})
	o.expect(occurrence.Quarantined, 32)
}

func TestOrderedJobWaitsAlthoughItsBackoffOverflows(t *testing.T) {
	o := newOrderedOutage(t)
	doubling := func(attempt int) time.Duration { return min(time.Second<<attempt, time.Minute) }
	for attempt := 1; attempt <= 70; attempt++ {
		o.fail(1, occurrence.JobOptions{Backoff: doubling})
		assert.GreaterOrEqual(t, o.expect(occurrence.Waiting, attempt).DueAt.Sub(o.Now()), 2*time.Second, attempt)
	}
}

func TestOrderedJobKeepsALimitThatIsSet(t *testing.T) {
	t.Run("the default, spelled out", func(t *testing.T) {
		o := newOrderedOutage(t)
		o.fail(15, occurrence.JobOptions{Attempts: occurrence.DefaultAttemptLimit})
		o.expect(occurrence.Quarantined, 10)
	})
	t.Run("the default, configured", func(t *testing.T) {
		o := newOrderedOutage(t)
		require.NoError(t, occurrence.Configure(t.Context(), o.db, occurrence.ConfigureTrigger{Trigger: "sync", AttemptLimit: 10}))
		o.fail(15, occurrence.JobOptions{})
		o.expect(occurrence.Quarantined, 10)
	})
	t.Run("a compensation", func(t *testing.T) {
		o, compensations := newOrderedOutage(t), 0
		o.fail(30, occurrence.JobOptions{}, func(kind *occurrence.Job[int], w *occurrence.Worker) {
			kind.OnGiveUp(w, func(context.Context, int, occurrence.Claimed, occurrence.Occurrence) error {
				compensations++
				return errors.New("status 503")
			})
		})
		o.expect(occurrence.Quarantined, 10)
		assert.Equal(t, 10, compensations)
	})
}

func TestOrderedJobLosesALimitThatTheCodeDrops(t *testing.T) {
	for _, attempts := range []int{5, occurrence.DefaultAttemptLimit, 20} {
		o := newOrderedOutage(t)
		o.fail(2, occurrence.JobOptions{Attempts: attempts})
		o.fail(28, occurrence.JobOptions{})
		o.expect(occurrence.Waiting, 30)
	}
}

func TestOrderedJobThatKeepsKillingItsProcessIsQuarantined(t *testing.T) {
	o := newOrderedOutage(t)
	o.fail(15, occurrence.JobOptions{})
	for range 15 {
		o.Advance(occurrence.LongestRetry)
		_, err := o.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "dies"})
		require.NoError(t, err)
	}
	o.expect(occurrence.Quarantined, 25)
}

func TestRemoteWorkerIsToldOfALastAttemptOnlyIfItIsOne(t *testing.T) {
	o := newOrderedOutage(t)
	failRemotely := func() occurrence.Claimed {
		o.Advance(occurrence.LongestRetry)
		req := occurrence.ClaimOccurrences{Worker: "w", Remote: &jobhost.RemoteClaim{MaxBytes: jobhost.RemoteClaimBytes}}
		claimed, err := o.db.ClaimOccurrences(t.Context(), req)
		require.NoError(t, err)
		require.Len(t, claimed, 1)
		settled, err := o.db.FailOccurrence(t.Context(), occurrence.FailOccurrence{Lease: claimed[0].Lease})
		require.NoError(t, err)
		job := claimed[0]
		assert.Equal(t, settled.State == occurrence.Quarantined, job.Attempt-job.UncountedAttempts >= job.AttemptLimit, job.Attempt)
		return job
	}
	for range 12 {
		assert.Equal(t, math.MaxInt32, failRemotely().AttemptLimit)
	}
	require.NoError(t, occurrence.Configure(t.Context(), o.db, occurrence.ConfigureTrigger{Trigger: "sync", AttemptLimit: 15}))
	for range 3 {
		failRemotely()
	}
	o.expect(occurrence.Quarantined, 15)
}
