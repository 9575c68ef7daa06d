package occurrence_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// slowSnapshots is a store whose transactions take longer than a lease. As on MongoDB, one runs again if the lease was renewed meanwhile.
type slowSnapshots struct {
	*memory.Store
	renewals atomic.Int64
}

func (s *slowSnapshots) RenewLease(ctx context.Context, req occurrence.RenewLease) (occurrence.Settled, error) {
	s.renewals.Add(1)
	return s.Store.RenewLease(ctx, req)
}

func (s *slowSnapshots) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	conflict := &store.BusyError{}
	for range 10 {
		before := s.renewals.Load()
		time.Sleep(2 * occurrence.DefaultLease)
		others, err := s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "other"})
		if err != nil || len(others) > 0 {
			return countersign.ErrRefused
		}
		err = s.Store.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
			err := body(ctx, tx)
			if err == nil && s.renewals.Load() != before {
				return conflict
			}
			return err
		})
		if err != conflict { //nolint:errorlint // this very value
			return err
		}
	}
	return conflict
}

func TestLongTransactionDoesNotLoseToEachRenewal(t *testing.T) {
	for name, begin := range map[string]func(*testing.T, *occurrence.Worker, *slowSnapshots) error{
		"flow.Tx": func(t *testing.T, w *occurrence.Worker, db *slowSnapshots) error {
			slow := flow.Define[int, int]("slow", flow.Options{})
			slow.Handle(w, func(f *flow.Run, _ int) (int, error) {
				book := func(context.Context, *memory.Tx) (int, error) { return 1, nil }
				if _, err := flow.Tx(f, db, "slow", book, flow.Timeout(time.Hour)); err != nil {
					return 0, err
				}
				return flow.Step(f, "later", func(context.Context, string) (int, error) {
					before := db.renewals.Load()
					time.Sleep(occurrence.DefaultLease)
					assert.Greater(t, db.renewals.Load(), before, "renewals go on afterwards")
					return 1, nil
				}, flow.Timeout(time.Hour))
			})
			_, err := slow.Start(t.Context(), db, 1, nil)
			return err
		},
		"HandleTx": func(t *testing.T, w *occurrence.Worker, db *slowSnapshots) error {
			slow := occurrence.Define[int]("slow", occurrence.JobOptions{Timeout: time.Hour})
			occurrence.HandleTx(slow, w, db, func(context.Context, *memory.Tx, int, occurrence.Claimed) error { return nil })
			_, err := slow.Record(t.Context(), db, 1, nil)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := &slowSnapshots{Store: memory.New()}
				w := occurrence.NewWorker(db, countersign.DefaultScope(), quietWorker)
				require.NoError(t, begin(t, w, db))
				assert.Len(t, countersigntest.Work(t, w).Done, 1)
			})
		})
	}
}
