//go:build unix

package upgrade

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests are about a backfill that no migration has finished.

// A hookedDriver calls a function before each transaction, which can fail it.
type hookedDriver struct {
	driver.Driver
	before func() error
}

func (d hookedDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if err := d.before(); err != nil {
		return err
	}
	return d.Driver.Transact(ctx, body)
}

// unmigrated returns an aged store, and a new process on it.
func unmigrated(t *testing.T, beforeTransaction func() error) (*agedStore, engine.Store) {
	s := newAgedStore(t, memory.New().Store)
	s.age()
	return s, engine.New(hookedDriver{engine.DriverOf(s.Store), beforeTransaction}, engine.Options{BusyTimeout: time.Minute})
}

func (s *agedStore) isBackfilled() bool { return engine.Initialise(s.Context(), s.process(0)) == nil }

// repeatUntilBackfilled repeats what does a step of the backfill.
func (s *agedStore) repeatUntilBackfilled(step func()) {
	for steps := 0; !s.isBackfilled(); steps++ {
		require.Less(s, steps, 20)
		step()
	}
}

func goAhead() error { return nil }

// claimNothing makes a claim that changes no job.
func claimNothing(t *testing.T, db engine.Store) {
	claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Worker: "w", Triggers: []string{"unknown"}})
	assert.NoError(t, err)
	assert.Empty(t, claimed)
}

func TestLockedRowStopsOnlyWhoAsksForTheBackfill(t *testing.T) {
	var isFree atomic.Bool
	s, db := unmigrated(t, func() error {
		if isFree.Load() {
			return nil
		}
		return &store.BusyError{}
	})
	require.NoError(t, engine.Initialise(t.Context(), db), "the process starts")
	require.ErrorAs(t, port.Of(db).(port.Setup).FinishBackfill(t.Context()), new(*store.BusyError))

	isFree.Store(true)
	s.repeatUntilBackfilled(func() { claimNothing(t, db) })
	s.requireSound(db, "claims")
}

func TestClaimWaitsForTheBackfillOfAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		proceed := make(chan struct{})
		var hasBegun atomic.Bool
		_, db := unmigrated(t, func() error {
			if !hasBegun.Swap(true) {
				<-proceed
			}
			return nil
		})
		var returned atomic.Int32
		for range 2 {
			go func() {
				claimNothing(t, db)
				returned.Add(1)
			}()
			synctest.Wait()
		}
		assert.Zero(t, returned.Load(), "jobs are still hidden")
		close(proceed)
		synctest.Wait()
		assert.EqualValues(t, 2, returned.Load())
	})
}

func TestClaimDoesNotWaitForAllRecordsOfGates(t *testing.T) {
	s, db := unmigrated(t, goAhead)
	for i := range 1100 {
		terms := ack.Terms{Effect: ack.LocalAtomic, Lease: time.Minute}
		key := fmt.Sprint("pay:", i)
		_, err := s.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: key, Delivery: "d", Owner: "w", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: terms})
		require.NoError(t, err)
	}
	claimNothing(t, db)
	violations, err := storeadmin.Verify(t.Context(), db, nil)
	require.NoError(t, err)
	assert.NotContains(t, fmt.Sprint(violations), "occurrence_hidden")
	assert.False(t, s.isBackfilled())
	s.repeatUntilBackfilled(func() { claimNothing(t, db) })
}

func TestGateRunsTheBackfill(t *testing.T) {
	s, db := unmigrated(t, goAhead)
	gate, err := ack.NewGate(db, ack.Contract{
		Version: 1, OperationScope: "another", RequiredEffect: "none", Effect: ack.ExternalWithKey, EvidenceSource: "none",
		Retry: ack.RetryPolicy{AttemptLimit: 1}, Retention: ack.Retention{Redelivery: time.Hour},
		Lookup: func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{}, nil },
	}, ack.Options{})
	require.NoError(t, err)
	s.repeatUntilBackfilled(func() {
		_, err = gate.Reconcile(t.Context())
		require.NoError(t, err)
	})
	s.requireSound(db, "the rounds of a gate")
}

// An old job that sleeps is left out of such an action only if its reason is stored.
func TestActionOnManyRecordsFinishesTheBackfill(t *testing.T) {
	s, db := unmigrated(t, goAhead)
	gone := ops.Item{Subject: countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), "job", "gone")), Seen: "1"}
	_, err := ops.DoAll(t.Context(), &memory.Store{Store: db}, ops.Decision{Action: ops.Run, Operator: "ann", Reason: "test"}, []ops.Item{gone}, nil)
	require.NoError(t, err)
	s.requireSound(db, "the action")
}
