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

// A compensation has a kind of its own, but stands in for the job that it undoes. Call that job's kind the compensated
// one.
//
//   - A claim leases a compensation only while it has also locked the compensated kind. It needs room there, and uses
//     it up. So that kind's bound of leases and its rate limit cover both sorts of jobs.
//   - A compensation has its job's order key. While it is unfinished, no job of the compensated kind with that key is
//     claimed. It waits only for one that is running, which happens if it was recorded late or retried by an operator.
//
// A claim of the compensated kind alone needs no second lock, because no compensation can be leased meanwhile. The
// transaction that quarantines a job records its compensation. The claim reads jobs first and compensations afterwards,
// so it sees one of the two.

// addCompensated joins each kind of compensations with its compensated one. If that has nothing due, it is added for
// its limits.
func (c *claim) addCompensated() {
	var added []*claimKind
	for _, k := range c.kinds {
		if !search.Compensates(c.request, k.Key()) {
			continue
		}
		key := jobqueue.CompensatedKey(k.Key())
		k.compensated = c.kind(key)
		if k.compensated == nil {
			k.compensated = newClaimKind(search.DueKind{QueueTriggerRow: schema.QueueTriggerRow{Queue: key.Queue, Trigger: key.Trigger}, Scope: k.Scope}, k.window)
			added = append(added, k.compensated)
		}
		k.compensated.compensating = k
	}
	if added != nil {
		c.kinds = append(c.kinds, added...)
		slices.SortFunc(c.kinds, func(a, b *claimKind) int { return a.Key().Compare(b.Key()) })
	}
}

// findCompensated returns a read without locks, which tells a compensated kind that is missing from one that is locked.
func (c *claim) findCompensated() *table.Read[schema.QueueTriggerRow] {
	read := table.Find(jobqueue.QueueTriggerByID)
	for _, k := range c.kinds {
		if k.compensated != nil {
			read.Add(k.compensated.QueueTriggerRow)
		}
	}
	return read
}

// dropMissing forgets the compensated kinds that the queue does not have. Somebody has recorded such a compensation by
// hand.
func (c *claim) dropMissing(found *table.Read[schema.QueueTriggerRow]) {
	if found.Found.Len() == found.LookUps.Len() {
		return
	}
	exists := map[schema.QueueTriggerKey]bool{}
	for row := range found.Each {
		exists[row.Key()] = true
	}
	c.kinds = slices.DeleteFunc(c.kinds, func(k *claimKind) bool {
		isMissing := k.compensating != nil && !exists[k.Key()]
		if isMissing {
			k.compensating.compensated = nil
		}
		return isMissing
	})
}

// shareLimits tells the rules which lanes belong together.
func (c *claim) shareLimits() {
	for _, k := range c.kinds {
		if k.compensated != nil {
			k.lane.Compensated = &k.compensated.lane
		}
	}
}

// compensationReads find the compensations that take room or order keys from compensated kinds.
type compensationReads struct {
	leases, firsts, cancelled *table.Read[schema.OccurrenceRow]
}

func findCompensations() compensationReads {
	r := compensationReads{leases: table.Find(leasesAfter), firsts: table.Find(jobqueue.FirstOfOrder), cancelled: table.Find(jobqueue.StoppingOfTrigger)}
	r.firsts.Limit = 1
	return r
}

// add asks for the compensations of a kind. countsLeases says that its leases are counted. The order holds whatever the
// definition says, because during a deployment, workers with and without a handler for compensations replace it in
// turn.
func (r compensationReads) add(k *claimKind, countsLeases bool, keys []string, now time.Time) {
	own := jobqueue.GiveUpTriggerOf(k.QueueTriggerRow)
	jobqueue.AddOrderKeys(r.firsts, own, keys)
	if !k.Definition().GivesUp {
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

// countCompensations follows the count of the kinds' own jobs.
func (c *claim) countCompensations(r compensationReads, counted map[*claimKind]bool) {
	compensated := func(row schema.OccurrenceRow) *claimKind {
		return c.kind(jobqueue.CompensatedKey(row.QueueTrigger()))
	}
	for row := range r.leases.Each {
		c.countLease(compensated(row), row)
	}
	for row := range r.firsts.Each {
		compensated(row).lane.FirstOf[row.OrderKey] = row.Number
	}
	for row := range r.cancelled.Each {
		k := compensated(row)
		c.countCancelled(k, row, counted[k])
	}
}
