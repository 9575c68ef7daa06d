package flow_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A crowdedStore refuses to begin some transactions.
type crowdedStore struct {
	*memory.Store
	refusals int
	err      error
}

func (c *crowdedStore) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	if c.refusals > 0 {
		c.refusals--
		return c.err
	}
	return c.Store.InTx(ctx, body)
}

func TestTxThatCannotBeginCostsNoAttempt(t *testing.T) {
	w := newWorld(t)
	w.start()
	db := &crowdedStore{Store: w.db, refusals: 8, err: &store.UnavailableError{Reason: "too many connections"}}
	worker := w.deploy(func(f *flow.Run, _ string) (string, error) {
		undo := flow.UndoTx(func(ctx context.Context, _ *memory.Tx, what string) error { return w.takeBack(ctx, "", what) })
		_, err := flow.Tx(f, db, "reserve", func(ctx context.Context, _ *memory.Tx) (string, error) {
			db.refusals = 3 // for the undo
			return w.book("reserve")(ctx, "")
		}, undo, flow.Attempts(1))
		if err != nil {
			return "", err
		}
		return "", errDeclined
	})
	require.Equal(t, 7, w.work(worker, times(6, time.Minute)...))
	assert.Contains(t, w.job().LastError, "too many connections")
	assert.Zero(t, w.work(worker, 2*time.Second), "the flow does not back off")

	w.work(worker, times(6, time.Minute)...)
	w.requireFailure(errDeclined)
	w.requireBooked("reserve", "-reserve")
}

var errDiskFull = &store.UnavailableError{Reason: "disk full"}

// An uncommittingStore refuses to commit some transactions.
type uncommittingStore struct {
	*memory.Store
	refusals int
	err      error
}

func (s *uncommittingStore) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	return s.Store.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		if err := body(ctx, tx); err != nil || s.refusals == 0 {
			return err
		}
		s.refusals--
		return s.err
	})
}

func TestOnlyACommitWithoutSpaceCostsATxNoAttempt(t *testing.T) {
	for name, test := range map[string]struct {
		returned error
		runs     int
		logged   string
	}{
		"the commit lacks space":   {runs: 6, logged: "no attempt counts"},
		"the function lacks space": {returned: errDiskFull, runs: 2, logged: "an attempt has failed"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			w.start()
			db := &uncommittingStore{Store: w.db, refusals: 5, err: errDiskFull}
			runs := 0
			worker, log := w.deployWithLog(func(f *flow.Run, _ string) (string, error) {
				return flow.Tx(f, db, "close", func(context.Context, *memory.Tx) (string, error) {
					runs++
					return "closed", test.returned
				}, flow.Attempts(2))
			})
			w.work(worker, times(8, time.Minute)...)
			assert.Equal(t, test.runs, runs)
			assert.Contains(t, log.String(), test.logged)
		})
	}
}

func TestTxGetsALongLeaseOnlyIfTheStoreWasBusyAfterItsFunctionBegan(t *testing.T) {
	errBusy := &store.BusyError{Err: errLost}
	leaseOfLastAttempt := func(w *world, db once.Database[*memory.Tx]) (lease time.Duration) {
		w.start()
		job := occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: w.job().ID}
		require.Equal(t, 2, w.work(w.deploy(func(f *flow.Run, _ string) (string, error) {
			return flow.Tx(f, db, "reserve", func(ctx context.Context, tx *memory.Tx) (string, error) {
				running, err := tx.ReadOccurrence(ctx, job)
				lease = running.LeaseUntil.Sub(w.Now())
				return "reserved", err
			})
		}), time.Minute))
		w.requireResult("reserved")
		return lease
	}

	w := newWorld(t)
	assert.Equal(t, occurrence.DefaultLease, leaseOfLastAttempt(w, &crowdedStore{Store: w.db, refusals: 1, err: errBusy}))
	w = newWorld(t)
	assert.Greater(t, leaseOfLastAttempt(w, &uncommittingStore{Store: w.db, refusals: 1, err: errBusy}), occurrence.DefaultTimeout)
}
