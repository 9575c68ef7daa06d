package claims

import (
	"context"
	"slices"
	"time"

	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// mostPasses is how often a claim picks again because others have locked its picks.
const mostPasses = 8

// A claim is a transaction that leases occurrences to a worker.
type claim struct {
	request       occurrence.ClaimOccurrences
	queueTriggers []*claimTrigger // in the order of their keys
	now           time.Time
	claimed       []occurrence.Claimed
	skipped       bool // other transactions have locked a trigger, or many of its occurrences
	blocked       int  // how many jobs it has blocked
	hasGivenUp    bool // so it has recorded a job

	link  *jobhost.Link // to the worker, or nil
	retry time.Duration // after which something that was passed over can be free without a notice
}

// A claimTrigger is what a claim knows about one trigger.
type claimTrigger struct {
	dueTrigger
	rule   queuerules.Lane
	window int                             // how many occurrences are read in each phase
	seen   map[uint64]schema.DueIndexEntry // the candidates, by number
	passed map[uint64]bool                 // candidates that another transaction has locked or changed
	stored int                             // the bound of the leases, as the trigger's row has it

	// firstWaiting has the number of the first waiting job with each order key of the candidates.
	firstWaiting map[string]uint64

	// cut has the last candidate of each phase that has filled the window.
	cut map[schema.Phase]queuerules.Candidate

	// These join a trigger and the one that compensates for its jobs, if the claim has both: see compensations.go.
	compensated, compensating *claimTrigger
}

// globalIDTag is a part of every [occurrence.Claimed].GlobalID, so it must never change.
const globalIDTag = "countersign/occurrence-global/v1"

// lease leases jobs of some triggers, which are in the order of their keys. It needs more than one transaction only to block a backlog.
func (cl *Claimer) lease(ctx context.Context, req occurrence.ClaimOccurrences, link *jobhost.Link, due []dueTrigger) (*claim, error) {
	storeID, err := cl.handle.Shared.StoreID(ctx, cl.handle.DB, cl.handle.Settlement != nil)
	if err != nil {
		return nil, err
	}
	for {
		asked := time.Now()
		var c *claim
		err := jobqueue.Change(ctx, cl.handle.DB, "claim", func(ctx context.Context, tx driver.Tx) error {
			c = newClaim(req, link, due)
			return c.execute(ctx, tx)
		})
		if err != nil {
			return nil, err
		}
		if c.hasGivenUp {
			cl.handle.Changed(jobqueue.Notice(req.Scope.EventStore))
		}
		for i := range c.claimed {
			c.claimed[i].AskedAt = asked
			c.claimed[i].GlobalID = digest.Of(globalIDTag, storeID, c.claimed[i].ID)
		}
		if len(c.claimed) > 0 || c.blocked < mostBlocked {
			return c, nil
		}
	}
}

func newClaim(req occurrence.ClaimOccurrences, link *jobhost.Link, queueTriggers []dueTrigger) *claim {
	c := &claim{request: req, link: link, retry: time.Hour}
	for _, due := range queueTriggers {
		c.queueTriggers = append(c.queueTriggers, c.newTrigger(due))
	}
	c.addCompensated()
	return c
}

func (c *claim) newTrigger(due dueTrigger) *claimTrigger {
	return &claimTrigger{dueTrigger: due, window: max(firstWindow, c.request.Max), passed: map[uint64]bool{}}
}

// queueTrigger returns the trigger of an occurrence, or nil if this claim has not locked it.
func (c *claim) queueTrigger(key schema.QueueTriggerKey) *claimTrigger {
	if i, ok := slices.BinarySearchFunc(c.queueTriggers, key, func(l *claimTrigger, key schema.QueueTriggerKey) int { return l.Key().Compare(key) }); ok {
		return c.queueTriggers[i]
	}
	return nil
}

func (c *claim) execute(ctx context.Context, tx driver.Tx) error {
	var after *queuerules.Candidate
	for first, passes := true, 0; len(c.claimed) < c.request.Max; first = false {
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		c.now = eventrules.Microseconds(now)
		if err := c.readCandidates(ctx, tx); err != nil {
			return err
		}
		if first && slices.ContainsFunc(c.queueTriggers, (*claimTrigger).hasManyDelayed) {
			if err := c.moveDelayed(ctx, tx); err != nil {
				return err
			}
			continue
		}
		var rules []*queuerules.Lane
		for _, l := range c.queueTriggers {
			rules = append(rules, &l.rule)
		}
		c.withdrawUnclaimed()
		picks := queuerules.DecideClaim(rules, c.request.Max-len(c.claimed), after)
		lookAgain, err := c.lookFurther(ctx, tx, picks)
		if err != nil {
			return err
		}
		if lookAgain {
			continue
		}
		before := len(c.claimed)
		passed, err := c.take(ctx, tx, picks)
		if err != nil || len(c.claimed)-before == len(picks) {
			return err
		}
		switch last := picks[len(picks)-1]; {
		case passed && passes == mostPasses:
			c.skipped = true
			return nil
		case passed:
			passes++
			if err := c.passOverLocked(ctx, tx); err != nil {
				return err
			}
		case last.Quarantine && last.OrderKey != "": // see DecideClaim
			after = &last.Candidate
		}
	}
	return nil
}
