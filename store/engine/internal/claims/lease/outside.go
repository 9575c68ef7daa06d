package lease

import (
	"slices"

	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
)

// outsideLanes returns a lane for each trigger outside the batch, with its head as the only candidate. So the rule itself tells
// whether the batch is enough: it picks none of these.
func (c *claim) outsideLanes() (lanes []*queuerules.Lane) {
	for _, t := range c.batch.Outside {
		settings := occurrence.Settings{AttemptLimit: 1, LiveLeases: 1}
		lanes = append(lanes, &queuerules.Lane{Queue: c.queueForRule(t.Key), Turn: t.LineTurn, KindTurn: t.KindTurn, Settings: settings, Candidates: []queuerules.Candidate{t.Head}})
	}
	return lanes
}

// keepInBatch returns the picks that the claim can take although its batch lacks some triggers.
func (c *claim) keepInBatch(picks []queuerules.Pick) []queuerules.Pick {
	if len(picks) > 0 {
		// The higher priority of a queue that was left out comes first. But the first pick stays, because that queue may have no room.
		least := min(c.batch.LeftOut, picks[0].Priority)
		if i := slices.IndexFunc(picks, func(p queuerules.Pick) bool { return p.Priority < least }); i >= 0 {
			picks = picks[:i]
		}
	}
	isOutside := func(p queuerules.Pick) bool { return p.Lane.Admit == nil } // the lanes of the batch all ask the worker
	first := slices.IndexFunc(picks, isOutside)
	if first < 0 {
		return picks
	}
	c.needsMoreTriggers = true
	// If an earlier round has written leases, the claim ends with fewer than it could have. So it does if it has used up a named limit,
	// because the triggers outside may all wait for that one, or if its own have more keys.
	if len(c.claimed) > 0 || c.hasUsedUpLimit() || slices.ContainsFunc(c.triggers, (*claimTrigger).hasMoreKeys) {
		return picks[:first]
	}
	return slices.DeleteFunc(picks[:first], func(p queuerules.Pick) bool { return !p.Quarantine })
}
