package console

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
)

func TestRowOfATenantShowsNothingOfOthers(t *testing.T) {
	h := &lastHour{scopes: map[countersign.Scope]bool{}}
	h.Counts = map[inspect.QueueTrigger]*inspect.OutcomeCounts{}
	addTenant := func(name string, counts inspect.OutcomeCounts) *group {
		scope := countersign.Namespace{EventStore: "shop", Name: name}.Scope()
		h.scopes[scope] = true
		h.Counts[inspect.QueueTrigger{Scope: scope, Trigger: "mail"}] = &counts
		return &group{Place: ops.Place{Kind: ops.TriggerPlace, Scope: scope, Name: "mail"}, scopes: []countersign.Scope{scope}}
	}
	estimate := func(jobs float64, counted int, isBorrowed bool) inspect.OutcomeSeries {
		return inspect.OutcomeSeries{Buckets: [inspect.OutcomeBuckets]float64{jobs}, Counted: counted, IsEstimate: true, IsBorrowed: isBorrowed}
	}
	labelsOf := func(g *group) []string {
		row := h.rowOf(g)
		return []string{row.Completed.Label(), row.Failed.Label(), row.Cancelled.Label()}
	}
	sampled := addTenant("sampled", inspect.OutcomeCounts{estimate(100, 60, false), estimate(20, 12, false)})
	healthy := addTenant("healthy", inspect.OutcomeCounts{estimate(100, 5, true), estimate(20, 0, true)})

	assert.Equal(t, []string{"~100", "~20", "0"}, labelsOf(sampled))
	assert.Equal(t, []string{"5+", "?", "0"}, labelsOf(healthy))
	assert.Equal(t, []string{"~200", "~40", "0"}, labelsOf(mergeTenants([]*group{sampled, healthy})))
}
