package claims

import (
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A compensation has a trigger of its own, but takes the place of the job that it undoes. Call that job's trigger the compensated one.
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
	for _, l := range c.queueTriggers {
		key := jobqueue.CompensatedKey(l.Key())
		if key == l.Key() || !c.request.Definitions[key.Trigger].GivesUp {
			continue
		}
		l.compensated = c.queueTrigger(key)
		if l.compensated == nil {
			l.compensated = c.newTrigger(dueTrigger{QueueTriggerRow: schema.QueueTriggerRow{Queue: key.Queue, Trigger: key.Trigger}, scope: l.scope})
			added = append(added, l.compensated)
		}
		l.compensated.compensating = l
	}
	if added != nil {
		c.queueTriggers = append(c.queueTriggers, added...)
		slices.SortFunc(c.queueTriggers, func(a, b *claimTrigger) int { return a.Key().Compare(b.Key()) })
	}
}

// findCompensated returns a read without locks, which tells a compensated trigger that is missing from one that is locked.
func (c *claim) findCompensated() *table.Read[schema.QueueTriggerRow] {
	read := jobqueue.QueueTriggerByID.Find()
	for _, l := range c.queueTriggers {
		if l.compensated != nil {
			read.Add(l.compensated.QueueTriggerRow)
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
	c.queueTriggers = slices.DeleteFunc(c.queueTriggers, func(l *claimTrigger) bool {
		isMissing := l.compensating != nil && !exists[l.Key()]
		if isMissing {
			l.compensating.compensated = nil
		}
		return isMissing
	})
}

// shareLimits tells the rules which lanes belong together.
func (c *claim) shareLimits() {
	for _, l := range c.queueTriggers {
		if l.compensated != nil {
			l.rule.Compensated = &l.compensated.rule
		}
	}
}

// compensationReads find the compensations that take room or order keys from compensated triggers.
type compensationReads struct {
	leases, firsts, cancelled *table.Read[schema.OccurrenceRow]
}

func findCompensations() compensationReads {
	r := compensationReads{leases: leasesBehind.Find(), firsts: jobqueue.FirstOfOrder.Find(), cancelled: jobqueue.HeldOfTrigger.Find()}
	r.firsts.Limit = 1
	return r
}

// add asks for the compensations of a trigger. countsLeases says that its leases are counted. The order holds whatever the
// definition says, because during a deployment, workers with and without a handler for compensations replace it in turn.
func (r compensationReads) add(l *claimTrigger, countsLeases bool, keys []string, now time.Time) {
	t := jobqueue.GiveUpTriggerOf(l.QueueTriggerRow)
	jobqueue.AddOrderKeys(r.firsts, t, keys)
	if !l.Definition().GivesUp {
		return
	}
	if countsLeases {
		r.leases.Add(floors(nil).lookUp(t, schema.Leased))
	}
	r.cancelled.Add(t.HeldAt(now))
}

func (r compensationReads) reads() []*driver.Read {
	return []*driver.Read{&r.leases.Read, &r.firsts.Read, &r.cancelled.Read}
}

// countCompensations follows the count of the triggers' own jobs.
func (c *claim) countCompensations(r compensationReads, counted map[*claimTrigger]bool) {
	compensated := func(row schema.OccurrenceRow) *claimTrigger {
		return c.queueTrigger(jobqueue.CompensatedKey(row.QueueTrigger()))
	}
	for row := range r.leases.Each {
		c.countLease(compensated(row), row)
	}
	for row := range r.firsts.Each {
		compensated(row).rule.FirstOf[row.OrderKey] = row.Number
	}
	for row := range r.cancelled.Each {
		l := compensated(row)
		c.countCancelled(l, row, counted[l])
	}
}
