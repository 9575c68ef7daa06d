package ack_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// cancelRunningJobs cancels two jobs in turn while consume handles them, and returns their ids. The handler must call wait.
func cancelRunningJobs(t *testing.T, db *memory.Store, consume func(ctx context.Context, s ack.Source, wait func(context.Context)) error) (ids []string) {
	t.Helper()
	scope := countersign.DefaultScope()
	require.NoError(t, occurrence.Configure(t.Context(), db, occurrence.ConfigureTrigger{Trigger: "charge", LiveLeases: 1}))
	causes := make(chan error, 2)
	wait := func(ctx context.Context) {
		<-ctx.Done()
		causes <- context.Cause(ctx)
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	running.Go(func() { assert.ErrorIs(t, consume(ctx, ack.Jobs(db, scope), wait), context.Canceled) })
	for _, name := range []string{"a", "b"} {
		_, err := occurrence.NewClient(db, scope).Record(ctx, occurrence.Record{Trigger: "charge", IdempotencyID: name, Payload: []byte("1")})
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		require.Empty(t, causes)
		id := occurrence.ID(scope, "charge", name)
		_, err = db.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: scope, ID: id, Operator: "ada"})
		require.NoError(t, err)
		synctest.Wait()
		require.Len(t, causes, 1)
		var lost *occurrence.LeaseLostError
		require.ErrorAs(t, <-causes, &lost)
		assert.Equal(t, occurrence.Cancelled, lost.State)
		ids = append(ids, id)
	}
	return ids
}

func TestGateTellsACancelledJobAndKeepsItsEvidence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		g, err := ack.NewGate(db, payments(), ack.Options{})
		require.NoError(t, err)
		ids := cancelRunningJobs(t, db, func(ctx context.Context, s ack.Source, wait func(context.Context)) error {
			return g.Run(ctx, s, func(ctx context.Context, _ *ack.Attempt) (ack.Evidence, error) {
				wait(ctx)
				time.Sleep(2 * time.Second)
				return ack.Evidence{ID: "charge"}, nil
			})
		})
		for _, id := range ids {
			record, err := db.GetEvidence(t.Context(), "shop/payments:"+id)
			require.NoError(t, err)
			assert.Equal(t, "charge", record.Evidence)
		}
	})
}

func TestOnceTellsACancelledJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		var log strings.Builder
		ids := cancelRunningJobs(t, db, func(ctx context.Context, s ack.Source, wait func(context.Context)) error {
			// The answers have a store of their own, because an open transaction would keep the operator waiting.
			return ack.Once(ctx, s, memory.New(), "h", func(ctx context.Context, _ *memory.Tx, _ ack.Message) (int, error) {
				wait(ctx)
				return 0, ctx.Err()
			}, ack.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		})
		assert.Equal(t, len(ids), strings.Count(log.String(), "\n"), log.String())
	})
}
