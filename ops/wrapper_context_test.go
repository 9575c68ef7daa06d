package ops_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A detaching wrapper makes a new context for ConfigureTrigger, and passes on what edit makes of the request.
type detaching struct {
	store.Wrapper
	edit func(occurrence.ConfigureTrigger) occurrence.ConfigureTrigger
}

func (d detaching) ConfigureTrigger(_ context.Context, req occurrence.ConfigureTrigger) (occurrence.Settings, error) {
	return d.Wrapper.ConfigureTrigger(context.Background(), d.edit(req)) //nolint:contextcheck // that is the test
}

func (d detaching) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	return d.Wrapper.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		return body(ctx, detaching{store.Wrap(tx), d.edit})
	})
}

func TestOverrideHoldsBehindAWrapperWithANewContext(t *testing.T) {
	m := newMailer(t)
	db := detaching{store.Wrap(m.db), func(req occurrence.ConfigureTrigger) occurrence.ConfigureTrigger { return req }}
	changed, err := ops.ChangeLimits(t.Context(), db, signedByAnn(ops.LimitsChange{Concurrency: 3}))
	require.NoError(t, err)
	assert.Equal(t, ops.FromOverride, changed.ConcurrencyFrom)
	assert.Equal(t, 3, m.claim(occurrence.Definition{LiveLeases: 50}))

	changed, err = ops.ChangeLimits(t.Context(), db, signedByAnn(ops.LimitsChange{Reset: true}))
	require.NoError(t, err)
	assert.Equal(t, ops.FromCode, changed.ConcurrencyFrom)
}

func TestOverrideIsRefusedBehindAWrapperThatBuildsTheRequestAnew(t *testing.T) {
	m := newMailer(t)
	db := detaching{store.Wrap(m.db), func(r occurrence.ConfigureTrigger) occurrence.ConfigureTrigger {
		return occurrence.ConfigureTrigger{Scope: r.Scope, Trigger: r.Trigger, LiveLeases: r.LiveLeases, Operator: r.Operator, Reason: r.Reason}
	}}
	for _, db := range []store.Backend{db, store.Wrap(db)} {
		_, err := ops.ChangeLimits(t.Context(), db, signedByAnn(ops.LimitsChange{Concurrency: 3}))
		require.ErrorIs(t, err, countersign.ErrRefused)
		require.ErrorContains(t, err, "pass on the request")
	}
	assert.Empty(t, m.acts())
}

// A straying wrapper leads the calls of a transaction to the store, as one does that looks for the transaction in a lost context.
type straying struct{ store.Wrapper }

func (s straying) Atomically(_ context.Context, body func(context.Context, store.Backend) error) error {
	return body(context.Background(), s) //nolint:contextcheck // that is the test
}

func TestDryRunThatLeavesItsTransactionErasesNothing(t *testing.T) {
	m := newMailer(t)
	job, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(t.Context(), m.db, 7, nil)
	require.NoError(t, err)
	d := ops.Decision{Subject: countersign.NewSubject(countersign.JobSubject, job.ID), Action: ops.Erase, Operator: "ann", Reason: "asked", DryRun: true}
	_, err = ops.Do(t.Context(), straying{store.Wrap(m.db)}, d)
	require.ErrorIs(t, err, countersign.ErrRefused)
	require.ErrorContains(t, err, "has left its transaction")

	stored, err := m.db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{Scope: countersign.DefaultScope(), ID: job.ID})
	require.NoError(t, err)
	assert.Equal(t, "7", string(stored.Payload))
}
