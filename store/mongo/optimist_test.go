package mongo_test

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/peer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/event"
)

// A rivalry is two pods and a job kind with a Concurrency of 16, of which one slot is taken. The payloads of its jobs count from 1.
type rivalry struct {
	optimist, other *pod
	recorded        int
}

const contestedKind = "contested"

func newRivalry(t *testing.T) *rivalry {
	t.Helper()
	o := podOptions(t)
	r := &rivalry{optimist: newPod(t, server(t), o), other: newPod(t, server(t), o), recorded: -1}
	r.record(t, 1, nil)
	require.Len(t, claimContested(t, r.other, 1), 1) // stores the definition
	return r
}

func (r *rivalry) record(t *testing.T, n int, edit func(*occurrence.Record)) {
	t.Helper()
	recordMany(t, r.other.Store, tenantQueue(0), contestedKind, n, func(job *occurrence.Record) {
		r.recorded++
		job.Payload = []byte(strconv.Itoa(r.recorded))
		if edit != nil {
			edit(job)
		}
	})
}

func contestedClaim(jobs int, wait time.Duration) occurrence.ClaimOccurrences {
	return occurrence.ClaimOccurrences{
		Scope: tenantQueue(0), Worker: "w", Max: jobs, Wait: wait, Lease: occurrence.MaxLease,
		Definitions: map[string]occurrence.Definition{contestedKind: {LiveLeases: 16}},
	}
}

func claimContested(t *testing.T, p *pod, jobs int) []occurrence.Claimed {
	t.Helper()
	claimed, err := p.ClaimOccurrences(t.Context(), contestedClaim(jobs, 0))
	assert.NoError(t, err)
	return claimed
}

// claimBesideRivals returns the payloads of the jobs that the optimist gets.
func (r *rivalry) claimBesideRivals(t *testing.T, jobs int, wait time.Duration) []string {
	t.Helper()
	mongo.SetRivals(r.optimist.Store, true)
	claimed, err := r.optimist.ClaimOccurrences(t.Context(), contestedClaim(jobs, wait))
	require.NoError(t, err)
	return peer.IDsOf(claimed)
}

// beforeFirst calls a function before the optimist first sends a command. The test fails if it never does.
func (r *rivalry) beforeFirst(t *testing.T, command string, f func()) {
	t.Helper()
	var wasSent atomic.Bool
	r.optimist.onCommand(func(e *event.CommandStartedEvent) {
		if e.CommandName == command && !wasSent.Swap(true) {
			f()
		}
	})
	t.Cleanup(func() { assert.True(t, wasSent.Load(), command) })
}

func TestTicketsKeepTheOrderOfJobs(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := newRivalry(t)
	r.record(t, 60, nil)
	r.record(t, 2, func(job *occurrence.Record) { job.Priority = 1 })
	r.beforeFirst(t, "findAndModify", func() {})
	assert.Equal(t, []string{"61", "62", "1"}, r.claimBesideRivals(t, 3, time.Second))
	assert.Equal(t, []string{"2", "3", "4", "5"}, r.claimBesideRivals(t, 4, time.Second))
}

func TestRivalsTakeDifferentJobsAtTheSameTime(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := newRivalry(t)
	r.record(t, 9, nil)
	r.beforeFirst(t, "commitTransaction", func() {
		mongo.SetRivals(r.other.Store, true)
		claimed, err := r.other.ClaimOccurrences(t.Context(), contestedClaim(3, time.Second))
		assert.NoError(t, err)
		assert.Equal(t, []string{"4", "5", "6"}, peer.IDsOf(claimed))
	})
	assert.Equal(t, []string{"1", "2", "3"}, r.claimBesideRivals(t, 3, time.Second))
}

func TestTicketsOfAFrozenPodExpire(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := newRivalry(t)
	r.record(t, 3, nil)
	r.beforeFirst(t, "bulkWrite", func() {
		mongo.SetRivals(r.other.Store, true)
		claimed, err := r.other.ClaimOccurrences(t.Context(), contestedClaim(3, 30*time.Second))
		assert.NoError(t, err)
		assert.Len(t, claimed, 3)
	})
	assert.Empty(t, r.claimBesideRivals(t, 3, time.Millisecond))
}

func pauseRequest(isPaused bool) occurrence.ConfigureTrigger {
	return occurrence.ConfigureTrigger{Scope: tenantQueue(0), Trigger: contestedKind, Pause: isPaused, Resume: !isPaused, Operator: "on call"}
}

func TestPauseStopsAClaimThatIsUnderWay(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := newRivalry(t)
	r.record(t, 3, nil)
	pause := func(isPaused bool) {
		assert.NoError(t, errorOf(r.other.ConfigureTrigger(t.Context(), pauseRequest(isPaused))))
	}
	r.beforeFirst(t, "commitTransaction", func() { pause(true) })
	assert.Empty(t, r.claimBesideRivals(t, 3, time.Millisecond))

	pause(false)
	claimed := claimContested(t, r.other, 3)
	assert.Equal(t, []string{"1", "2", "3"}, peer.IDsOf(claimed))
	for _, job := range claimed {
		assert.Equal(t, 1, job.Attempt, "a job that was given back has lost no attempt")
	}
}

func TestUniqueKeyOutlastsAClaimThatGetsNoSlot(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := newRivalry(t)
	r.record(t, 15, nil)
	unique := func(job *occurrence.Record) { job.UniqueKey = "key" }
	r.record(t, 1, unique)
	var running []occurrence.Claimed
	reads := 0
	r.optimist.onCommand(func(e *event.CommandStartedEvent) {
		if e.CommandName != "aggregate" {
			return
		}
		if reads++; reads == 2 { // the search has seen free slots, and the offers follow
			running = claimContested(t, r.other, 15)
		}
	})
	assert.Empty(t, r.claimBesideRivals(t, 3, time.Millisecond))
	require.Len(t, running, 15)

	r.record(t, 1, unique)
	for _, job := range running {
		require.NoError(t, errorOf(r.other.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: job.Scope, Lease: job.Lease})))
	}
	assert.Equal(t, []string{"16"}, peer.IDsOf(claimContested(t, r.other, 3)))
}

func TestUnconfirmedLeasesAreNoDamage(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := newRivalry(t)
	r.record(t, 3, nil)
	hasCommitted, hasVerified := false, false
	r.optimist.onCommand(func(e *event.CommandStartedEvent) {
		if hasCommitted && e.CommandName == "bulkWrite" {
			hasVerified = true
			findings, err := peer.Worker{DB: r.other.Store}.Do(t.Context(), peer.Verify)
			assert.NoError(t, err)
			assert.Empty(t, findings)
		}
		if e.CommandName == "commitTransaction" {
			hasCommitted = true
		}
	})
	assert.Len(t, r.claimBesideRivals(t, 3, time.Second), 3)
	assert.True(t, hasVerified)
}

func TestOptimistPassesOverAJobThatAUserHolds(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := newRivalry(t)
	r.record(t, 1, func(job *occurrence.Record) { job.IdempotencyID = "held" })
	r.record(t, 2, nil)
	tx, release := hold(t, r.other.Store)
	defer release()
	cancel := occurrence.CancelOccurrence{Scope: tenantQueue(0), ID: occurrence.ID(tenantQueue(0), contestedKind, "held"), Operator: "o", Reason: "r"}
	require.NoError(t, errorOf(tx.CancelOccurrence(t.Context(), cancel)))
	assert.Equal(t, []string{"2", "3"}, r.claimBesideRivals(t, 3, 30*time.Second))
}

func TestHeldKindDelaysOnlyOneClaimOfItsNeighbour(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	r := newRivalry(t)
	r.record(t, 9, nil)
	recordMany(t, r.other.Store, tenantQueue(0), "neighbour", 9, nil)
	request := contestedClaim(2, time.Second)
	request.Definitions["neighbour"] = occurrence.Definition{LiveLeases: 100}
	require.NoError(t, errorOf(r.other.ClaimOccurrences(t.Context(), request))) // stores the definition
	tx, release := hold(t, r.other.Store)
	require.NoError(t, errorOf(tx.ConfigureTrigger(t.Context(), pauseRequest(true))))
	var draws atomic.Int64
	r.optimist.onCommand(func(e *event.CommandStartedEvent) {
		if e.CommandName == "findAndModify" {
			draws.Add(1)
		}
	})
	claim := func() []occurrence.Claimed {
		mongo.SetRivals(r.optimist.Store, true)
		claimed, err := r.optimist.ClaimOccurrences(t.Context(), request)
		require.NoError(t, err)
		require.NotEmpty(t, claimed)
		return claimed
	}
	for range 3 {
		for _, job := range claim() {
			assert.Equal(t, "neighbour", job.Trigger)
		}
	}
	assert.EqualValues(t, 1, draws.Load(), "the later claims skip the kind")

	release()
	claim()
	claim()
	assert.EqualValues(t, 2, draws.Load(), "one claim has found the kind free")
}

// Under a rate limit, each claim locks the job kind.
func TestOperatorGetsThroughAmongBusyPods(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for name, rate := range map[string]occurrence.RateLimit{"side by side": {}, "one after another": {Count: 100_000, Period: time.Second, Burst: 1000}} {
		t.Run(name, func(t *testing.T) {
			o := podOptions(t)
			o.BusyTimeout = 0
			operator := newPod(t, server(t), o)
			for range 3 {
				recordMany(t, operator.Store, tenantQueue(0), contestedKind, 1000, nil)
			}
			kind := occurrence.Define[int](contestedKind, occurrence.JobOptions{Concurrency: 2000, RateLimit: rate})
			ctx, stop := context.WithCancel(t.Context())
			var workers sync.WaitGroup
			defer workers.Wait()
			defer stop()
			var handled atomic.Int64
			areBusy := make(chan struct{})
			for n := range 8 {
				worker := occurrence.NewWorker(newPod(t, server(t), o).Store, tenantQueue(0), occurrence.WorkerOptions{ID: fmt.Sprint(n), Concurrency: 4})
				kind.Handle(worker, func(context.Context, int, occurrence.Claimed) error {
					if handled.Add(1) == 200 {
						close(areBusy)
					}
					return nil
				})
				workers.Go(func() { _ = worker.Run(ctx) })
			}
			<-areBusy
			require.NoError(t, errorOf(operator.ConfigureTrigger(t.Context(), pauseRequest(true))))
			assert.Less(t, handled.Load(), int64(3000), "it has not waited for the end of the backlog")
		})
	}
}
