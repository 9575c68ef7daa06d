package ack_test

import (
	"context"
	"log/slog"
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

func TestConsumerOfJobsThrottlesAStoredLimit(t *testing.T) {
	options := ack.Options{Logger: slog.New(slog.DiscardHandler)}
	for name, consume := range map[string]func(ctx context.Context, db *memory.Store, call func() error) error{
		"Once": func(ctx context.Context, db *memory.Store, call func() error) error {
			return ack.Once(ctx, ack.Jobs(db, countersign.Scope{}), db, "charge", func(context.Context, *memory.Tx, ack.Message) (int, error) {
				return 0, call()
			}, options)
		},
		"gate": func(ctx context.Context, db *memory.Store, call func() error) error {
			g, err := ack.NewGate(db, payments(), options)
			if err != nil {
				return err
			}
			return g.Run(ctx, ack.Jobs(db, countersign.Scope{}), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
				return ack.Evidence{ID: "charged"}, call()
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				bank := occurrence.NewLimit("bank", occurrence.LimitOptions{Concurrency: 1})
				charge := occurrence.Define[int]("charge", occurrence.JobOptions{Limits: []*occurrence.Limit{bank}})
				definer := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{})
				charge.Handle(definer, func(context.Context, int, occurrence.Claimed) error { return nil })
				for i := range 3 {
					_, err := charge.Record(t.Context(), db, i, nil)
					require.NoError(t, err)
					if i == 0 {
						_, err = definer.RunDue(t.Context())
						require.NoError(t, err)
					}
				}

				began := time.Now()
				var mu sync.Mutex
				var minutes []int
				ctx, stop := context.WithTimeout(t.Context(), 3*time.Minute)
				defer stop()
				err := consume(ctx, db, func() error {
					mu.Lock()
					defer mu.Unlock()
					minutes = append(minutes, int(time.Since(began).Minutes()))
					if len(minutes) == 1 {
						return bank.Throttled(2*time.Minute, nil)
					}
					return nil
				})
				require.ErrorIs(t, err, context.DeadlineExceeded)
				assert.Equal(t, []int{0, 2, 2}, minutes)
			})
		})
	}
}
