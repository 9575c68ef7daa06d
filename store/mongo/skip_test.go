package mongo_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// hold returns a transaction that stays open until release is called.
func hold(t *testing.T, s *mongo.Store) (tx *mongo.Tx, release func()) {
	t.Helper()
	ctx, session := session(t, s)
	require.NoError(t, session.StartTransaction(mongo.TransactionOptions()))
	return s.Tx(ctx), func() { require.NoError(t, session.AbortTransaction(ctx)) }
}

func TestLockedOwnersArePassedOver(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	const owners = 9
	locked := []string{"0", "4", "5"}
	// Each function returns for how many owners it has done its work.
	var nextMove uint64
	for name, work := range map[string]func(context.Context, *mongo.Store) (int, error){
		"relay": func(ctx context.Context, s *mongo.Store) (int, error) {
			claimed, err := s.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r", Owners: owners, Lease: relay.MaxLease})
			return len(claimed), err
		},
		"feed": func(ctx context.Context, s *mongo.Store) (int, error) {
			tail, err := s.ReadTail(ctx, eventlog.ReadTail{Sequence: projection.Feed()})
			listed := tail.Next - nextMove
			nextMove = tail.Next
			return int(listed), err
		},
		"pruning": func(ctx context.Context, s *mongo.Store) (int, error) {
			pruned, err := retention.PruneAll(ctx, s, retention.Policy{Inbox: time.Nanosecond}, nil)
			return pruned.Inbox, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			// The records are older than the policy, however far the store's time lags behind the server's.
			writer := made(t, &mongo.Options{Clock: fixedClock(time.Now().Add(-time.Minute))}, nil)
			s, err := mongo.New(t.Context(), writer.Client(), &mongo.Options{Database: writer.Database().Name(), BusyTimeout: patience})
			require.NoError(t, err)
			defer func() { assert.NoError(t, s.Close()) }()
			for n := range owners {
				c := commitTo(fmt.Sprint(n), 0)
				c.Create = true
				c.Inbox.PublishedAt = time.Now().Add(-time.Hour)
				_, err := writer.CommitOwner(t.Context(), c)
				require.NoError(t, err)
			}
			tx, release := hold(t, s)
			for _, owner := range locked {
				_, err := tx.AdvanceFence(t.Context(), durable.AdvanceFence{Owner: owner, Fence: 1})
				require.NoError(t, err)
			}
			done, err := work(t.Context(), s)
			require.NoError(t, err)
			assert.Equal(t, owners-len(locked), done)
			release()
			done, err = work(t.Context(), s)
			require.NoError(t, err)
			assert.Equal(t, len(locked), done)
		})
	}
}

func TestLockedJobsAndTriggersArePassedOver(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	ctx := t.Context()
	scope := countersign.DefaultScope()
	s := made(t, &mongo.Options{BusyTimeout: patience}, nil)
	require.NoError(t, s.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error { return tx.Record(ctx, "mail", "first", 1) }))
	client := occurrence.NewClient(s, scope)
	first, err := client.Record(ctx, occurrence.Record{Trigger: "mail", IdempotencyID: "first", Payload: []byte("1")})
	require.NoError(t, err)
	for _, trigger := range []string{"mail", "letter", "text"} {
		require.NoError(t, s.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error { return tx.Record(ctx, trigger, "next", 1) }))
	}

	tx, release := hold(t, s)
	defer release()
	_, err = tx.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: scope, ID: first.ID, Operator: "o", Reason: "r"})
	require.NoError(t, err)
	_, err = tx.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: scope, Worker: "frozen", Triggers: []string{"letter"}})
	require.NoError(t, err)

	claimed, err := s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: scope, Worker: "w", Max: 10, Wait: time.Minute})
	require.NoError(t, err)
	var got []string
	for _, job := range claimed {
		got = append(got, job.IdempotencyID+" "+job.Trigger)
	}
	slices.Sort(got)
	assert.Equal(t, []string{"next mail", "next text"}, got)
}
