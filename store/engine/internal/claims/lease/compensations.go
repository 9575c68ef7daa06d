package lease

import (
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A compensation has a trigger of its own, but stands in for the job that it undoes. Call that job's trigger the compensated one.
//
//   - A claim leases a compensation only while it has also locked the compensated trigger. It needs room there, and uses it up.
//     So that trigger's bound of leases and its rate limit cover both sorts of jobs.
//   - A compensation has its job's order key. While it is unfinished, no job of the compensated trigger with that key is claimed.
//     It waits only for one that is running, which happens if it was recorded late or retried by an operator.
//
// A claim of the compensated trigger alone needs no second lock, because no compensation can be leased meanwhile. The transaction
// that quarantines a job records its compensation. The claim reads jobs first and compensations afterwards, so it sees one of the two.

// addCompensated joins each trigger of compensations with its compensated one. If that has nothing due, it is added for its limits.
func (c *claim) addCompensated() {
	var added []*claimTrigger
	for _, t := range c.triggers {
		if !search.Compensates(c.request, t.Key()) {
			continue
		}
		key := jobqueue.CompensatedKey(t.Key())
		t.compensated = c.trigger(key)
		if t.compensated == nil {
			t.compensated = newClaimTrigger(search.DueTrigger{QueueTriggerRow: schema.QueueTriggerRow{Queue: key.Queue, Trigger: key.Trigger}, Scope: t.Scope}, t.window)
			added = append(added, t.compensated)
		}
		t.compensated.compensating = t
	}
	if added != nil {
		c.triggers = append(c.triggers, added...)
		slices.SortFunc(c.triggers, func(a, b *claimTrigger) int { return a.Key().Compare(b.Key()) })
	}
}

// findCompensated returns a read without locks, which tells a compensated trigger that is missing from one that is locked.
func (c *claim) findCompensated() *table.Read[schema.QueueTriggerRow] {
	read := table.Find(jobqueue.QueueTriggerByID)
	for _, t := range c.triggers {
		if t.compensated != nil {
			read.Add(t.compensated.QueueTriggerRow)
		}
	}
	return read
}

// dropMissing forgets the compensated triggers that the queue does not have. Somebody has recorded such a compensation by hand.
func (c *claim) dropMissing(found *table.Read[schema.QueueTriggerRow]) {
	if found.Found.Len() == found.LookUps.Len() {
		return
	}
	exists := map[schema.QueueTriggerKey]bool{}
	for row := range found.Each {
		exists[row.Key()] = true
	}
	c.triggers = slices.DeleteFunc(c.triggers, func(t *claimTrigger) bool {
		isMissing := t.compensating != nil && !exists[t.Key()]
		if isMissing {
			t.compensating.compensated = nil
		}
		return isMissing
	})
}

// shareLimits tells the rules which lanes belong together.
func (c *claim) shareLimits() {
	for _, t := range c.triggers {
		if t.compensated != nil {
			t.lane.Compensated = &t.compensated.lane
		}
	}
}

// compensationReads find the compensations that take room or order keys from compensated triggers.
type compensationReads struct {
	leases, firsts, cancelled *table.Read[schema.OccurrenceRow]
}

func findCompensations() compensationReads {
	r := compensationReads{leases: table.Find(leasesAfter), firsts: table.Find(jobqueue.FirstOfOrder), cancelled: table.Find(jobqueue.StoppingOfTrigger)}
	r.firsts.Limit = 1
	return r
}

// add asks for the compensations of a trigger. countsLeases says that its leases are counted. The order holds whatever the
// definition says, because during a deployment, workers with and without a handler for compensations replace it in turn.
func (r compensationReads) add(t *claimTrigger, countsLeases bool, keys []string, now time.Time) {
	own := jobqueue.GiveUpTriggerOf(t.QueueTriggerRow)
	jobqueue.AddOrderKeys(r.firsts, own, keys)
	if !t.Definition().GivesUp {
		return
	}
	if countsLeases {
		r.leases.Add(search.LowerBounds(nil).LookUp(own, schema.LeasedSection))
	}
	r.cancelled.Add(own.StoppingAt(now))
}

func (r compensationReads) reads() []*driver.Read {
	return []*driver.Read{&r.leases.Read, &r.firsts.Read, &r.cancelled.Read}
}

// countCompensations follows the count of the triggers' own jobs.
func (c *claim) countCompensations(r compensationReads, counted map[*claimTrigger]bool) {
	compensated := func(row schema.OccurrenceRow) *claimTrigger {
		return c.trigger(jobqueue.CompensatedKey(row.QueueTrigger()))
	}
	for row := range r.leases.Each {
		c.countLease(compensated(row), row)
	}
	for row := range r.firsts.Each {
		compensated(row).lane.FirstOf[row.OrderKey] = row.Number
	}
	for row := range r.cancelled.Each {
		t := compensated(row)
		c.countCancelled(t, row, counted[t])
	}
}
