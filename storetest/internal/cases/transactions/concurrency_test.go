package transactions

import (
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/suite"
)

func TestOnlyOverlappingClaimsMayTakeJobsOutOfOrder(t *testing.T) {
	before, all := claimRivals("")
	req := all[0].(occurrence.ClaimOccurrences)
	start := model.New(suite.NewClock())
	room := occurrence.ConfigureTrigger{Scope: req.Scope, Trigger: "a", LiveLeases: 3}
	for _, one := range append(before, room, sample.WorkOf(req.Scope, "a", "3")) {
		require.NoError(t, start.Ask(one).Err)
	}
	forAll := req
	forAll.Max = 3
	jobs := start.Clone().Ask(forAll).Value.([]occurrence.Claimed)
	require.Len(t, jobs, 3)
	claim := func(from, to int64, taken ...occurrence.Claimed) porcupine.Operation {
		answer := model.Answer{Value: append([]occurrence.Claimed{}, taken...)}
		return porcupine.Operation{Input: req, Call: from, Return: to, Output: answer}
	}
	read := occurrence.ReadOccurrence{Scope: req.Scope, ID: jobs[0].ID}
	reading := porcupine.Operation{Input: read, Call: 0, Return: 9, Output: start.Clone().Ask(read)}
	accepts := func(ops ...porcupine.Operation) bool { return isLinearizable(start, ops) }

	assert.True(t, accepts(claim(0, 1, jobs[0]), claim(2, 3, jobs[1]), reading), "in order")
	assert.True(t, accepts(claim(0, 2, jobs[0]), claim(1, 3, jobs[2]), claim(4, 5, jobs[1])), "rivals")
	assert.False(t, accepts(claim(0, 1, jobs[0]), claim(2, 3, jobs[2])), "one after another")
	assert.False(t, accepts(claim(0, 1, jobs[1]), reading), "during another kind of request")
	assert.False(t, accepts(claim(0, 2, jobs[1]), claim(1, 3, jobs[1])), "the same job twice")
	assert.False(t, accepts(claim(0, 2, jobs[0]), claim(1, 3, jobs[1], jobs[2])), "more than Max")
	assert.False(t, accepts(claim(0, 2, jobs[0]), claim(1, 3)), "nothing, although jobs wait")
}
