package ops_test

import (
	"bytes"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	payoutTrigger = flow.Define[int, int]("payout", flow.Options{}).Trigger()
	acmesQueue    = countersign.Namespace{EventStore: "shop", Name: "acme"}.Scope()
	acmesFlow     = countersign.NewSubject(countersign.TriggerSubject, "shop", "acme", payoutTrigger)
)

// A seller has the flow payout in a tenant's queue.
type seller struct{ mailer }

func newSeller(t *testing.T) seller {
	s := seller{mailer{Database: countersigntest.Memory(t), t: t}}
	s.db = s.Open()
	return s
}

func (s seller) configure(req occurrence.ConfigureTrigger) {
	s.t.Helper()
	req.Scope = acmesQueue
	req.Trigger = payoutTrigger
	require.NoError(s.t, occurrence.Configure(s.t.Context(), s.db, req))
}

// deploy runs a flow with new options.
func (s seller) deploy(o flow.Options) {
	s.t.Helper()
	payout := flow.Define[int, int]("payout", o)
	worker := occurrence.NewWorker(s.Open(), acmesQueue, occurrence.WorkerOptions{})
	payout.Handle(worker, func(*flow.Run, int) (int, error) { return 0, nil })
	_, err := payout.Start(s.t.Context(), s.db, 0, &occurrence.RecordOptions{Scope: acmesQueue})
	require.NoError(s.t, err)
	countersigntest.Work(s.t, worker)
}

func (s seller) expect(want ops.Limits, concurrencyFrom, rateFrom ops.LimitSource) {
	s.t.Helper()
	kinds, err := ops.ReadLimits(s.t.Context(), s.db, ops.Filter{Trigger: acmesFlow})
	require.NoError(s.t, err)
	assert.Equal(s.t, want, kinds[0].Limits)
	assert.Equal(s.t, concurrencyFrom, kinds[0].ConcurrencyFrom)
	assert.Equal(s.t, rateFrom, kinds[0].RateLimitFrom)
}

func TestTenantsOwnLimitOutlastsAnOverrideUntilTheSecondReset(t *testing.T) {
	s := newSeller(t)
	s.configure(occurrence.ConfigureTrigger{LiveLeases: 4})
	s.deploy(flow.Options{Concurrency: 4})
	s.expect(ops.Limits{Concurrency: 4}, ops.FromConfigure, ops.FromCode)

	s.mustChange(ops.LimitsChange{Subject: acmesFlow, Concurrency: 1, RateLimit: perHour(50)})
	s.deploy(flow.Options{Concurrency: 8, RateLimit: perHour(90)})
	s.expect(ops.Limits{Concurrency: 1, RateLimit: perHour(50)}, ops.FromOverride, ops.FromOverride)

	own := ops.Limits{Concurrency: 4, RateLimit: perHour(90)}
	assert.Equal(t, own, s.mustChange(ops.LimitsChange{Subject: acmesFlow, Reset: true, DryRun: true}).Limits)
	s.mustChange(ops.LimitsChange{Subject: acmesFlow, Reset: true})
	s.expect(own, ops.FromConfigure, ops.FromCode)

	s.mustChange(ops.LimitsChange{Subject: acmesFlow, Reset: true})
	s.expect(ops.Limits{Concurrency: 8, RateLimit: perHour(90)}, ops.FromCode, ops.FromCode)
	s.deploy(flow.Options{Concurrency: 9})
	s.expect(ops.Limits{Concurrency: 9}, ops.FromCode, ops.FromCode)
}

func TestProgramsResetEndsAnOverrideOnlyInAnOperatorsName(t *testing.T) {
	s := newSeller(t)
	s.deploy(flow.Options{Concurrency: 8})
	s.configure(occurrence.ConfigureTrigger{LiveLeases: 4, RateLimit: perHour(50)})
	s.mustChange(ops.LimitsChange{Subject: acmesFlow, Concurrency: 1})
	s.configure(occurrence.ConfigureTrigger{Reset: true})
	s.expect(ops.Limits{Concurrency: 1}, ops.FromOverride, ops.FromCode)
	s.configure(occurrence.ConfigureTrigger{Reset: true, Operator: "ann"})
	s.expect(ops.Limits{Concurrency: 8}, ops.FromCode, ops.FromCode)
}

func TestTenantsOwnLimitSurvivesExportAndImport(t *testing.T) {
	s := newSeller(t)
	s.deploy(flow.Options{Concurrency: 4})
	s.configure(occurrence.ConfigureTrigger{LiveLeases: 4, NoRateLimit: true})
	var export bytes.Buffer
	require.NoError(t, storeadmin.Export(t.Context(), s.db.Store, &export))

	s = newSeller(t)
	require.NoError(t, storeadmin.Import(t.Context(), s.db.Store, &export))
	s.deploy(flow.Options{Concurrency: 8, RateLimit: perHour(90)})
	s.expect(ops.Limits{Concurrency: 4}, ops.FromConfigure, ops.FromConfigure)
	violations, err := storeadmin.Verify(t.Context(), s.db.Store, nil)
	require.NoError(t, err)
	assert.Empty(t, violations)
}
