package mongo_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// An attempt that reads before it locks needs a longer gap than busy writers leave.
func TestSettlementTriesOnlyTheLockWhileItsOwnerIsHeld(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for name, settle := range map[string]func(context.Context, *mongo.Store, relay.SettleEffects) error{
		"of a relay": func(ctx context.Context, s *mongo.Store, req relay.SettleEffects) error {
			return errorOf(s.SettleEffects(ctx, req))
		},
		"in a transaction": func(ctx context.Context, s *mongo.Store, req relay.SettleEffects) error {
			return s.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error { return errorOf(tx.SettleEffects(ctx, req)) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, attemptsWithoutRead := countingAttempts(t)
			require.NoError(t, relay.Send(t.Context(), s, relay.Message{Kind: "prices", Key: "market", ID: "1"}))
			claimed, err := s.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Lease: relay.MaxLease})
			require.NoError(t, err)
			require.Len(t, claimed, 1)
			tx, release := hold(t, s)
			require.NoError(t, relay.Send(t.Context(), tx, relay.Message{Kind: "prices", Key: "market"}))

			done := make(chan error, 1)
			go func() {
				done <- settle(t.Context(), s, relay.SettleEffects{Lease: claimed[0].Lease, Results: []relay.Result{{EffectID: "1", Outcome: durable.Applied}}})
			}()
			backendtest.Await(t, "attempts that only lock", func() bool {
				require.Empty(t, done)
				return attemptsWithoutRead.Load() >= 10
			})
			release()
			require.NoError(t, <-done)
			pending, err := s.ReadPending(t.Context(), durable.ReadPending{Owner: claimed[0].Owner})
			require.NoError(t, err)
			assert.Empty(t, pending)
		})
	}
}

// Claims lock a limit all the time, so an attempt that reads first would hardly ever get it.
func TestChangesTryOnlyTheLockWhileTheirLimitIsHeld(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	options := occurrence.LimitOptions{Concurrency: 1, PerKey: true}
	endpoint := occurrence.NewLimit("endpoint", options)
	for name, change := range map[string]func(context.Context, *mongo.Store, occurrence.Claimed) error{
		"throttle": func(ctx context.Context, s *mongo.Store, job occurrence.Claimed) error {
			return errorOf(s.ReleaseOccurrence(ctx, occurrence.ReleaseOccurrence{Scope: job.Scope, Lease: job.Lease, Delay: time.Minute, Throttles: "endpoint"}))
		},
		"configure in a transaction": func(ctx context.Context, s *mongo.Store, _ occurrence.Claimed) error {
			return s.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error {
				return endpoint.Configure(ctx, tx, occurrence.ConfigureLimitKey{Key: "acme", Concurrency: 10})
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, attemptsWithoutRead := countingAttempts(t)
			require.NoError(t, errorOf(occurrence.Define[int]("hook", occurrence.JobOptions{}).Record(t.Context(), s, 1, nil)))
			claimed, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
				Scope: countersign.DefaultScope(), Worker: "w", Lease: occurrence.MaxLease,
				Limits: map[string][]occurrence.LimitDefinition{"hook": {{Name: "endpoint", LimitOptions: options}}},
			})
			require.NoError(t, err)
			require.Len(t, claimed, 1)
			tx, release := hold(t, s)
			require.NoError(t, endpoint.Configure(t.Context(), tx, occurrence.ConfigureLimitKey{Key: "other", Concurrency: 2}))

			done := make(chan error, 1)
			go func() { done <- change(t.Context(), s, claimed[0]) }()
			backendtest.Await(t, "attempts that only lock", func() bool {
				require.Empty(t, done)
				return attemptsWithoutRead.Load() >= 10
			})
			release()
			require.NoError(t, <-done)
		})
	}
}

// countingAttempts returns a store, and how many of its transactions in a row have failed without a read.
func countingAttempts(t *testing.T) (*mongo.Store, *atomic.Int64) {
	var attemptsWithoutRead atomic.Int64
	monitor := &event.CommandMonitor{Started: func(_ context.Context, e *event.CommandStartedEvent) {
		switch e.CommandName {
		case "find", "aggregate":
			attemptsWithoutRead.Store(0)
		case "abortTransaction":
			attemptsWithoutRead.Add(1)
		}
	}}
	return made(t, &mongo.Options{PollOnly: true}, func(o *options.ClientOptions) { o.SetMonitor(monitor) }), &attemptsWithoutRead
}
