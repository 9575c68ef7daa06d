package client_test

import (
	"context"
	"math"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store"
)

func TestLongWaitIsMadeOfPollsAndLeavesTheLeaseFresh(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		const lag = 300 * time.Millisecond
		w.net.lag.Store(int64(lag))
		time.AfterFunc(70*time.Second, func() { w.record(invoice, "1") })
		claimed, err := w.client.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "w", Wait: math.MaxInt64})
		require.NoError(t, err)
		require.Len(t, claimed, 1)
		assert.Equal(t, 3, w.server.count("ClaimOccurrences"))
		assert.GreaterOrEqual(t, time.Since(claimed[0].AskedAt), lag)
		assert.Less(t, time.Since(claimed[0].AskedAt), time.Second)
	})
}

func TestWaitEndsWithNoJobsOrWithItsContext(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		began := time.Now()
		claimed, err := w.client.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "w", Wait: 30 * time.Second})
		require.NoError(t, err)
		assert.Empty(t, claimed)
		assert.Equal(t, 30*time.Second, time.Since(began))

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err = w.client.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Worker: "w", Wait: time.Hour})
		assert.ErrorAs(t, err, new(*store.NotTakenError))
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Equal(t, 35*time.Second, time.Since(began))
	})
}

func TestPollsThatEndEarlyDoNotSpin(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.server.intercept("ClaimOccurrences", func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
			w.Header().Set("Content-Type", r.Header.Get("Content-Type"))
		})
		_, err := w.client.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "w", Wait: time.Second})
		require.NoError(t, err)
		assert.LessOrEqual(t, w.server.count("ClaimOccurrences"), 21)
	})
}

func TestIdleWorkerStopsAtOnce(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		stop := w.work(w.client, invoice, succeed)
		began := time.Now()
		require.ErrorIs(t, stop(), context.Canceled)
		assert.LessOrEqual(t, time.Since(began), 400*time.Millisecond, "it waits only for its claim, and for its last look")
	})
}

func TestWorkerThatStopsWhileAResponseIsUnderWayCostsNoAttempt(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		var h watch
		stop := w.work(w.client, invoice, h.handle)
		w.net.lag.Store(int64(100 * time.Millisecond))
		w.record(invoice, "1")
		pass(50 * time.Millisecond)
		require.Equal(t, occurrence.InProgress, w.read(invoice, "1").State)
		require.ErrorIs(t, stop(), context.Canceled)

		job := w.read(invoice, "1")
		assert.Equal(t, occurrence.Waiting, job.State)
		assert.Zero(t, job.Attempt)
		begun, _, _ := h.state()
		assert.Zero(t, begun)
	})
}

func TestOnlyAWorkerGetsSuspectJobsOneAtATime(t *testing.T) {
	withSuspects := func(test func(t *testing.T, w *world)) {
		inWorldWith(t, remote.ClientOptions{NoAttend: true}, func(t *testing.T, w *world) {
			w.claimMany(3)
			pass(2 * occurrence.DefaultLease)
			w.claimMany(3)
			pass(2 * occurrence.DefaultLease)
			test(t, w)
		})
	}
	withSuspects(func(t *testing.T, w *world) {
		claimed, err := w.client.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "plain", Max: 3})
		require.NoError(t, err)
		assert.Len(t, claimed, 3)
	})
	withSuspects(func(t *testing.T, w *world) {
		var h watch
		w.work(w.client, invoice, h.handle)
		begun, _, _ := h.state()
		assert.Equal(t, 1, begun)
	})
}

// claimMany records jobs, and returns the requests that complete them.
func (w *world) claimMany(count int) (all []occurrence.CompleteOccurrence) {
	for i := range count {
		w.record(invoice, strconv.Itoa(i))
	}
	definitions := map[string]occurrence.Definition{invoice.Trigger(): {LiveLeases: count}}
	for len(all) < count {
		claimed, err := w.db.ClaimOccurrences(w.t.Context(), occurrence.ClaimOccurrences{Worker: "w", Max: occurrence.MaxClaims, Definitions: definitions})
		require.NoError(w.t, err)
		require.NotEmpty(w.t, claimed)
		for _, job := range claimed {
			all = append(all, occurrence.CompleteOccurrence{Scope: job.Scope, Lease: job.Lease})
		}
	}
	return all
}

func (w *world) completeAll(ctx context.Context, all []occurrence.CompleteOccurrence) []error {
	errs := make([]error, len(all))
	var calls sync.WaitGroup
	for i, req := range all {
		calls.Go(func() { _, errs[i] = w.client.CompleteOccurrence(ctx, req) })
	}
	calls.Wait()
	return errs
}

func TestCompletionsShareCallsAndKeepTheirOwnResults(t *testing.T) {
	inWorlds(t, func(t *testing.T, w *world) {
		all := w.claimMany(1_100)
		began := time.Now()
		_, err := w.client.CompleteOccurrence(t.Context(), all[0])
		require.NoError(t, err)
		assert.Zero(t, time.Since(began), "a lone completion was delayed")

		for i := 7; i < len(all); i += 100 {
			all[i].Lease.Epoch++
		}
		w.net.lag.Store(int64(time.Millisecond))
		for i, err := range w.completeAll(t.Context(), all) {
			if i%100 != 7 {
				require.NoError(t, err)
				continue
			}
			var lost *occurrence.LeaseLostError
			require.ErrorAs(t, err, &lost)
			assert.Equal(t, all[i].Lease, lost.Lease)
		}
		assert.Equal(t, 2, w.server.count("CompleteOccurrence"))
		assert.Equal(t, 2, w.server.count("CompleteOccurrences"))
	})
}

func TestStuckCompletionDoesNotHoldUpOthers(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		all := w.claimMany(3)
		release := w.holdReplies("CompleteOccurrence")
		go w.completeAll(t.Context(), all[:1])
		pass(time.Millisecond)
		began := time.Now()
		assert.Equal(t, []error{nil, nil}, w.completeAll(t.Context(), all[1:]))
		assert.LessOrEqual(t, time.Since(began), 50*time.Millisecond)
		release()
	})
}

func TestSharedCallOutlastsTheContextOfOneCaller(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		all := w.claimMany(3)
		w.net.lag.Store(int64(10 * time.Millisecond))
		go w.completeAll(t.Context(), all[:1])
		pass(time.Millisecond)
		impatient, cancel := context.WithTimeout(t.Context(), 3*time.Millisecond)
		defer cancel()
		errs := make(chan []error)
		go func() { errs <- w.completeAll(impatient, all[1:2]) }()
		pass(time.Millisecond)
		assert.NoError(t, w.completeAll(t.Context(), all[2:])[0])
		err := (<-errs)[0]
		assert.ErrorIs(t, err, context.DeadlineExceeded)
		assert.ErrorIs(t, err, countersign.ErrUnknownOutcome)
	})
}

func TestLostReplyOfASharedCallIsUnknownToAll(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		all := w.claimMany(3)
		w.net.lag.Store(int64(time.Millisecond))
		w.server.intercept("CompleteOccurrence", loseReply)
		w.server.intercept("CompleteOccurrences", loseReply)
		for _, err := range w.completeAll(t.Context(), all) {
			assert.ErrorAs(t, err, new(*occurrence.UnknownOutcomeError))
		}
	})
}
