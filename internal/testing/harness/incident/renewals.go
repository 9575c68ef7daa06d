package incident

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/require"
)

var (
	renewal            = flow.Define[bool, bool]("renewal", flow.Options{})
	errRenewalDeclined = flow.NewError("renewal declined")
)

// Renewals ends flows of the kind "renewal" in the way that a test asks for, one in each second. The first has the id
// "renewal-1". The error of a failed one has its number and the [Secret].
type Renewals struct {
	Tenant string // of the next flows; empty is the default one

	t       testing.TB
	db      store.Backend
	advance func(time.Duration)
	worker  *occurrence.Worker
	count   int
}

// NewRenewals starts no flow yet. advance moves the store's clock.
func NewRenewals(t testing.TB, db store.Backend, advance func(time.Duration)) *Renewals {
	allTenants := countersign.Scope{EventStore: countersign.DefaultScope().EventStore}
	r := &Renewals{t: t, db: db, advance: advance}
	r.worker = occurrence.NewWorker(db, allTenants, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	renewal.Handle(r.worker, func(f *flow.Run, isDeclined bool) (bool, error) {
		return flow.Step(f, "charge", func(context.Context, string) (bool, error) {
			if isDeclined {
				return false, fmt.Errorf("invoice %d for card %s: %w", r.count, Secret, errRenewalDeclined)
			}
			return true, nil
		})
	})
	return r
}

// Complete lets n flows complete.
func (r *Renewals) Complete(n int) { r.run(n, false) }

// Fail lets n flows fail.
func (r *Renewals) Fail(n int) { r.run(n, true) }

// Cancel starts n flows, and cancels them.
func (r *Renewals) Cancel(n int) {
	for range n {
		require.NoError(r.t, r.start(false, 0).Cancel(r.t.Context(), r.db, "not needed"))
	}
}

// Postpone starts n flows that wait for a month, and returns the last one.
func (r *Renewals) Postpone(n int) (last flow.Ref[bool]) {
	for range n {
		last = r.start(false, 30*24*time.Hour)
	}
	return last
}

func (r *Renewals) run(n int, isDeclined bool) {
	for range n {
		r.start(isDeclined, 0)
		_, err := r.worker.RunDue(r.t.Context())
		require.NoError(r.t, err)
	}
}

func (r *Renewals) start(isDeclined bool, delay time.Duration) flow.Ref[bool] {
	r.advance(time.Second)
	r.count++
	scope := countersign.DefaultScope()
	if r.Tenant != "" {
		scope.Namespace = r.Tenant
	}
	options := &occurrence.RecordOptions{ID: fmt.Sprint("renewal-", r.count), Scope: scope, Delay: delay}
	ref, err := renewal.Start(r.t.Context(), r.db, isDeclined, options)
	require.NoError(r.t, err)
	return ref
}
