package cost_test

import (
	"fmt"
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestLooksReadNoMoreOfMoreLimitKeys(t *testing.T) {
	const few = occurrence.MaxCount + 2_500 // enough to fill every sample
	const many = few + few/2
	db := openMetered(t, "memory")
	s := db.newProcess()
	registerTriggers(t, s, "hook")
	endpoint := occurrence.LimitDefinition{Name: "endpoint", LimitOptions: occurrence.LimitOptions{Concurrency: 1, PerKey: true}}
	_, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
		Scope: shop.Scope(), Worker: "w", Triggers: []string{"hook"}, Limits: map[string][]occurrence.LimitDefinition{"hook": {endpoint}},
	})
	require.NoError(t, err)
	addKeys := func(first, end int) {
		records := jobsOf("hook", first, end)
		for i := range records {
			records[i].LimitKey = fmt.Sprint(first + i)
			key := occurrence.ConfigureLimitKey{EventStore: shop.EventStore, Limit: "endpoint", Key: records[i].LimitKey, Concurrency: 2}
			require.NoError(t, s.ConfigureLimitKey(t.Context(), key))
		}
		require.NoError(t, record(t.Context(), s, shop.Scope(), records...))
	}
	looks := map[string]func(){
		"status": func() { require.NoError(t, errorOf(ops.Status(t.Context(), s))) },
		"list":   func() { require.NoError(t, errorOf(ops.List(t.Context(), s, ops.Filter{State: occurrence.Waiting}))) },
		"limits": func() {
			limits, err := ops.ReadNamedLimits(t.Context(), s, "")
			require.NoError(t, err)
			require.Len(t, limits, 1)
			assert.True(t, limits[0].AtLeast)
		},
	}
	addKeys(0, few)
	before := map[string]readCost{}
	for name, look := range looks {
		before[name] = db.costOf(look)
	}
	addKeys(few, many)
	for name, look := range looks {
		after := db.costOf(look)
		t.Logf("%s: %+v, then %+v", name, before[name], after)
		assert.LessOrEqual(t, after.statements, before[name].statements, name)
		assert.LessOrEqual(t, after.rows, before[name].rows, name)
	}
}
