package lease

import (
	"slices"
	"time"

	"github.com/countersign/countersign/internal/isolation"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/claims/search"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// addObstacles notes the triggers that a claim has left without room, and the order keys of the due jobs that it has left.
func (c *claim) addObstacles(o *search.Obstacles) {
	for k := range c.allowances {
		if u := c.book.Use(k); u.Room(c.now) == 0 {
			o.NoteFull(jobhost.NamedLimits, u.Wait(c.now))
		}
	}
	for _, t := range c.triggers {
		for _, job := range t.lane.Candidates {
			if _, isLeft := t.entries[job.Number]; isLeft && job.OrderKey != "" {
				o.NoteFull(jobhost.Limit{Scope: t.Scope, OrderKey: job.OrderKey}, 0)
			}
		}
		if t.lane.HasRoom() {
			continue
		}
		var untilToken time.Duration
		if len(t.entries) > 0 || t.compensating != nil && len(t.compensating.entries) > 0 {
			_, untilToken = t.Bucket().Tokens(c.now)
		}
		o.NoteFull(jobhost.Limit{Scope: t.Scope, Trigger: t.Trigger}, untilToken)
		if t.Definition().GivesUp { // compensations take its places too
			o.NoteFull(jobhost.Limit{Scope: t.Scope, Trigger: occurrence.GiveUpTrigger(t.Trigger)}, 0)
		}
	}
}

// report describes a committed claim to its worker. hasMore says that the search has found due triggers that the claim did not have.
func (c *claim) report(found search.Obstacles, hasMore bool) *jobhost.Report {
	return &jobhost.Report{
		Leases:     len(c.claimed),
		Now:        c.now,
		HasMore:    hasMore || len(c.claimed) >= c.request.Max || len(c.batch.Outside) > 0 || c.isContended || c.hasUnseenKeys(),
		UntilToken: found.UntilToken,
		Full:       found.Full,
		Fragile:    c.fragile,
	}
}

func (c *claim) hasUnseenKeys() bool {
	return c.mustSearchAgain || slices.ContainsFunc(c.triggers, func(t *claimTrigger) bool { return t.hasMoreKeys() && t.lane.HasRoom() })
}

// noteIfFragile follows the lease of a job: see [jobhost.Report].
func (c *claim) noteIfFragile(t *claimTrigger, job queuerules.Candidate) {
	isLastAttempt := job.Attempt+1 >= t.lane.Settings.AttemptLimit
	if isLastAttempt || t.compensated != nil || t.riskOf(job) != isolation.Ordinary {
		txn.Put(&c.fragile, jobhost.Job{Scope: t.Scope, Number: job.Number}, true)
	}
}
