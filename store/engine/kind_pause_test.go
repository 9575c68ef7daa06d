package engine_test

import (
	"testing"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func (s *jobShop) pauseNewTenants(kind string) {
	pause := inspect.KindPause{EventStore: "shop", Trigger: kind, Operator: "ann", Reason: "outage"}
	require.NoError(s, port.Of(s.Store).(inspect.Port).BeginKindPause(s.Context(), pause))
}

// A transaction that has read the pause can commit its row after the resume.
func TestClaimClearsAnInheritedPauseThatHasEnded(t *testing.T) {
	for _, idleTenants := range []int{0, 600} {
		s := newJobShop(t)
		s.addIdleTenants(idleTenants)
		s.register("c")
		s.pauseNewTenants("c")
		s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "c"}))
		require.Empty(t, s.claim(wholeShop, 10))
		for _, name := range propertiesOf(t, s.base) {
			if name != "id" && name != "backfill" {
				damage(t, s.base, "store", map[string]any{"name": name}, nil)
			}
		}
		assert.Len(t, s.on(s.meter).claim(wholeShop, 10), 1)
	}
}

func TestResumeThatSparesOtherTenantsKeepsTheirPause(t *testing.T) {
	s := newJobShop(t)
	s.pauseNewTenants("a")
	s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a", LiveLeases: 5})
	for n := range 2 {
		s.record(tenant(n), jobs(1, occurrence.Record{Trigger: "a"}))
	}
	require.Empty(t, s.claim(wholeShop, 10))
	s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a", Resume: true, SparesOtherTenants: true})
	assert.Len(t, s.claim(tenant(0), 10), 1)
	assert.Empty(t, s.claim(wholeShop, 10))
}
