package model

import (
	"slices"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// AskRivalClaim is [Model.Ask] for a claim that has overlapped another claim in time, and has taken these jobs. Such
// a claim can pass over waiting jobs that its rival was about to take, even if the rival does not get them in the end.
// All other rules hold, and a claim that has taken nothing is checked like any other.
func (m *Model) AskRivalClaim(req occurrence.ClaimOccurrences, taken []occurrence.Claimed) Answer {
	if len(taken) == 0 {
		return m.Ask(req)
	}
	dueTimes := map[string]time.Time{} // of the jobs that are hidden from the claim
	for _, q := range m.queuesOf(req.Scope) {
		for i, job := range q.items {
			isTaken := slices.ContainsFunc(taken, func(c occurrence.Claimed) bool { return c.ID == job.ID })
			if job.State == occurrence.Waiting && !isTaken {
				dueTimes[job.ID] = job.DueAt
				q.items[i].DueAt = m.Now().Add(time.Hour)
			}
		}
	}
	answer := m.Ask(req)
	for _, q := range m.queuesOf(req.Scope) {
		for i, job := range q.items {
			if due, isHidden := dueTimes[job.ID]; isHidden {
				q.items[i].DueAt = due
			}
		}
	}
	return answer
}
