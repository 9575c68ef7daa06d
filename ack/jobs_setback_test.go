package ack_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// itemAfter lets a consumer try one job a few times, and returns its item. It needs a bubble.
func itemAfter(t *testing.T, consume func(ctx context.Context, db *memory.Store, o ack.Options) error) ops.Item {
	t.Helper()
	db := memory.New()
	_, err := occurrence.Define[int]("charge", occurrence.JobOptions{}).Record(t.Context(), db, 1, nil)
	require.NoError(t, err)
	ctx, stop := context.WithTimeout(t.Context(), 3500*time.Millisecond)
	defer stop()
	require.ErrorIs(t, consume(ctx, db, ack.Options{Logger: slog.New(slog.DiscardHandler)}), context.DeadlineExceeded)
	page, err := ops.List(t.Context(), db, ops.Filter{State: occurrence.Waiting})
	require.NoError(t, err)
	require.Len(t, page.Items, 1)
	return page.Items[0]
}

func gateThatReturns(failure error) func(context.Context, *memory.Store, ack.Options) error {
	return func(ctx context.Context, db *memory.Store, o ack.Options) error {
		contract := payments()
		contract.Effect = ack.ExternalWithoutLookup
		contract.Retry = ack.RetryPolicy{AttemptLimit: 10}
		contract.Reviewer = "ann"
		g, err := ack.NewGate(db, contract, o)
		if err != nil {
			return err
		}
		return g.Run(ctx, ack.Jobs(db, countersign.Scope{}), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{}, failure
		})
	}
}

func TestJobThatFailsInOnceIsRetryingWithItsRedactedError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		item := itemAfter(t, func(ctx context.Context, db *memory.Store, o ack.Options) error {
			return ack.Once(ctx, ack.Jobs(db, countersign.Scope{}), db, "charge", func(context.Context, *memory.Tx, ack.Message) (int, error) {
				return 0, errors.New("card 4242 is blocked")
			}, o)
		})
		assert.Equal(t, "retrying", item.Wait)
		assert.WithinDuration(t, began, item.Since, 0)
		assert.Contains(t, item.Error, "errorString")
		assert.NotContains(t, item.Error, "card 4242")
		assert.Zero(t, item.Attempts, "the consumer counts them")
	})
}

func TestJobThatFailsInAGateIsRetrying(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		item := itemAfter(t, gateThatReturns(ack.NotDone(ack.Safe(errors.New("the bank is closed")))))
		assert.Equal(t, "retrying", item.Wait)
		assert.Contains(t, item.Error, "the bank is closed")
	})
}

func TestJobWhoseEffectIsUnknownToAGateIsInDoubt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		assert.Equal(t, "in_doubt", itemAfter(t, gateThatReturns(errors.New("timeout"))).Wait)
	})
}
