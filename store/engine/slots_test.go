package engine_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Slots become free while a claim waits for a server. It fills those too, but no more.
func TestClaimCountsTheFreeSlotsAgain(t *testing.T) {
	s := newJobShop(t)
	s.fill(tenant(0), 1, 100, occurrence.Record{})
	s = s.processes(1, engine.Options{Remote: true})()
	link := jobhost.NewLink(func(jobhost.Cancellations) {})
	claim := func(free func() int) int {
		link.SetSlots(jobhost.Slots{Total: 32, Free: free})
		req := occurrence.ClaimOccurrences{Scope: wholeShop, Worker: "w", Max: 2, Wait: time.Minute, Link: link}
		claimed, err := s.ClaimOccurrences(t.Context(), req)
		require.NoError(t, err)
		return len(claimed)
	}
	assert.Equal(t, 10, claim(func() int { return 10 }))
	free := 3
	assert.Equal(t, 15, claim(func() int {
		defer func() { free = 15 }()
		return free
	}), "after the search")
	assert.Equal(t, 3, claim(func() int { return 3 }))
	assert.Equal(t, 2, claim(nil), "behind a wrapper")
}
