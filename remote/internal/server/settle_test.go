package server

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/remote/internal/wire"
	"github.com/countersign/countersign/store"
)

// A rebuilding wrapper passes on neither the context nor the request.
type rebuilding struct {
	store.Wrapper
	ctx context.Context
}

func (w rebuilding) RenewLease(_ context.Context, r occurrence.RenewLease) (occurrence.Settled, error) {
	return w.Wrapper.RenewLease(w.ctx, occurrence.RenewLease{Scope: r.Scope, Lease: r.Lease}) //nolint:contextcheck // that is the test
}

func (w rebuilding) CompleteOccurrence(_ context.Context, r occurrence.CompleteOccurrence) (occurrence.Settled, error) {
	return w.Wrapper.CompleteOccurrence(w.ctx, occurrence.CompleteOccurrence{Scope: r.Scope, Lease: r.Lease}) //nolint:contextcheck // likewise
}

func (w rebuilding) FailOccurrence(_ context.Context, r occurrence.FailOccurrence) (occurrence.Settled, error) {
	return w.Wrapper.FailOccurrence(w.ctx, occurrence.FailOccurrence{Scope: r.Scope, Lease: r.Lease, Error: r.Error}) //nolint:contextcheck // likewise
}

func (w rebuilding) ReleaseOccurrence(_ context.Context, r occurrence.ReleaseOccurrence) (occurrence.Settled, error) {
	return w.Wrapper.ReleaseOccurrence(w.ctx, occurrence.ReleaseOccurrence{Scope: r.Scope, Lease: r.Lease}) //nolint:contextcheck // likewise
}

func (w rebuilding) RecordEffect(_ context.Context, r receipt.RecordEffect) (receipt.Result, error) {
	return w.Wrapper.RecordEffect(w.ctx, receipt.RecordEffect{Effect: r.Effect, Step: r.Step}) //nolint:contextcheck // likewise
}

func TestForgedLeaseDoesNotReachAFlowBehindAWrapper(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newStore(t)
		trigger := jobstep.FlowTrigger("checkout")
		_, err := occurrence.Define[int](trigger, occurrence.JobOptions{}).Record(t.Context(), db, 1, nil)
		require.NoError(t, err)
		claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: home, Worker: "w", Triggers: []string{trigger}})
		require.NoError(t, err)
		flow := claimed[0]
		before := readJob(t, db, home, flow.ID)

		c := serve(t, rebuilding{store.Wrap(db), t.Context()}).admin(overJSON)
		for _, method := range []string{"RenewOccurrenceLease", "CompleteOccurrence", "FailOccurrence", "ReleaseOccurrence"} {
			res, text := c.post(method, fmt.Sprintf(`{"lease":%q}`, wire.EncodeLease(home, flow.Lease)))
			assert.Equal(t, http.StatusBadRequest, res.StatusCode, method)
			assert.Contains(t, text, "only a worker with access to the database", method)
		}
		step, err := wire.EncodeRecordEffect(receipt.RecordEffect{
			Effect: receipt.Effect{Key: jobstep.Key(home, flow.ID, jobstep.Result, "step"), Epoch: flow.Epoch},
			Step:   receipt.Step{Worker: flow.Worker, Number: flow.Number},
		})
		require.NoError(t, err)
		_, err = c.RecordEffectReceipt(t.Context(), step)
		require.ErrorContains(t, err, "only a worker with access to the database")
		assert.Equal(t, before, readJob(t, db, home, flow.ID))
	})
}
