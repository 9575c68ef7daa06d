package ack_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// consumeRefusedJob lets a consumer work for an hour on one job, and checks that it has quarantined the job after one call of refuse.
func consumeRefusedJob(t *testing.T, consume func(ctx context.Context, db *memory.Store, o ack.Options, refuse func() error) error) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		job := occurrence.Define[int]("charge", occurrence.JobOptions{})
		_, err := job.Record(t.Context(), db, 1, &occurrence.RecordOptions{ID: "a"})
		require.NoError(t, err)
		var log strings.Builder
		var calls atomic.Int32
		options := ack.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))}
		ctx, stop := context.WithTimeout(t.Context(), time.Hour)
		defer stop()
		var running sync.WaitGroup
		running.Go(func() {
			assert.ErrorIs(t, consume(ctx, db, options, func() error {
				calls.Add(1)
				return once.Refuse(errors.New("card 4242 is blocked"))
			}), context.DeadlineExceeded)
		})
		running.Wait()

		stored, err := job.Ref("a").Read(t.Context(), db)
		require.NoError(t, err)
		assert.Equal(t, occurrence.Quarantined, stored.State)
		assert.EqualValues(t, 1, calls.Load())
		assert.Equal(t, 1, strings.Count(log.String(), `level=ERROR msg="worker: a job is quarantined`), log.String())
		assert.NotContains(t, log.String(), "card 4242")
	})
}

func TestGateQuarantinesARefusedJob(t *testing.T) {
	consumeRefusedJob(t, func(ctx context.Context, db *memory.Store, o ack.Options, refuse func() error) error {
		g, err := ack.NewGate(db, payments(), o)
		if err != nil {
			return err
		}
		return g.Run(ctx, ack.Jobs(db, countersign.Scope{}), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{}, refuse()
		})
	})
}

func TestOnceQuarantinesARefusedJob(t *testing.T) {
	consumeRefusedJob(t, func(ctx context.Context, db *memory.Store, o ack.Options, refuse func() error) error {
		return ack.Once(ctx, ack.Jobs(db, countersign.Scope{}), db, "charge", func(context.Context, *memory.Tx, ack.Message) (int, error) {
			return 0, refuse()
		}, o)
	})
}
