package flow_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestWaitEndsWithItsFlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		ref := w.start()
		worker := w.deploy(thenSleep(func(*flow.Run) {}))
		w.work(worker)
		_, hasEnded, err := ref.Result(t.Context(), w.db)
		require.NoError(t, err)
		require.False(t, hasEnded)

		ended := make(chan string, 2)
		for _, db := range []*memory.Store{w.db, w.Open()} {
			go func() {
				result, err := ref.Wait(t.Context(), db)
				assert.NoError(t, err)
				ended <- result
			}()
		}
		time.Sleep(time.Minute)
		require.Empty(t, ended)
		w.work(worker, day)
		synctest.Wait()
		require.NotEmpty(t, ended, "the worker's own process is told at once")
		require.Equal(t, "done", <-ended)
		require.Equal(t, "done", <-ended)
	})
}

func TestWaitEndsWithItsContextAndIsRefusedInATransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		ref := w.start()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := ref.Wait(ctx, w.db)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.False(t, flow.IsFinal(err))
		require.ErrorAs(t, err, new(*store.NotTakenError))
		const text = `flow: "checkout" with id "order" has not ended while Wait was waiting: context deadline exceeded`
		require.EqualError(t, err, text)
		require.ErrorIs(t, err, countersign.ErrRetryable)
		for cause := err; cause != nil; cause = errors.Unwrap(cause) {
			require.NotContains(t, cause.Error(), "database")
		}
		_, err = ref.Wait(ctx, w.db)
		require.EqualError(t, err, text)

		err = w.db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
			_, err := ref.Wait(ctx, tx)
			return err
		})
		require.ErrorIs(t, err, countersign.ErrRefused)
	})
}

func TestStartReturnsTheFlowThatRuns(t *testing.T) {
	w := newWorld(t)
	ctx := t.Context()
	tenant := countersign.Scope{EventStore: "shop", Namespace: "tenant"}
	first, err := checkout.Start(ctx, w.db, "", &occurrence.RecordOptions{Scope: tenant, UniqueKey: "cart"})
	require.NoError(t, err)
	second, err := checkout.Start(ctx, w.db, "", &occurrence.RecordOptions{Scope: tenant, UniqueKey: "cart"})
	require.NoError(t, err)
	require.Equal(t, first, second)
	require.Equal(t, first, checkout.Ref(first.ID()).In(tenant))

	_, err = checkout.Ref(first.ID()).Wait(ctx, w.db)
	require.ErrorAs(t, err, new(*flow.UnknownError))
}
