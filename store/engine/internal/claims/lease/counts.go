package lease

import (
	"context"
	"slices"
	"time"

	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var leasesAfter = table.With(jobqueue.DueAfter, table.Show("queue_key number trigger_id phase at"))

// leaseReads find what can keep a candidate from being claimed: the first jobs of its order key, the leases of its trigger, and the
// cancelled jobs that may still run. The zero value has none.
//
// The read of the leases has no limit: ended leases that were skipped count too, and MongoDB then finds the cancelled jobs with the
// same query.
type leaseReads struct {
	leases, firsts, cancelled *table.Read[schema.OccurrenceRow]
	compensations             compensationReads
	counted                   map[*claimTrigger]bool // has each trigger, and says whether its leases are read
}

func (c *claim) findLeases(isCounted func(*claimTrigger) bool) leaseReads {
	r := leaseReads{
		leases:        table.Find(leasesAfter),
		firsts:        table.Find(jobqueue.FirstOfOrder),
		cancelled:     table.Find(jobqueue.StoppingOfTrigger),
		compensations: findCompensations(),
		counted:       map[*claimTrigger]bool{},
	}
	r.firsts.Limit = 1
	for _, t := range c.triggers {
		r.counted[t] = isCounted(t)
		if r.counted[t] {
			r.leases.Add(t.Bounds.LookUp(t.QueueTriggerRow, schema.LeasedSection))
		}
		keys := t.orderKeys()
		jobqueue.AddOrderKeys(r.firsts, t.QueueTriggerRow, keys)
		if r.counted[t] || len(keys) > 0 {
			r.cancelled.Add(t.StoppingAt(c.now))
			r.compensations.add(t, r.counted[t], keys, c.now)
		}
	}
	return r
}

func (r leaseReads) reads() []*driver.Read {
	return append([]*driver.Read{&r.leases.Read, &r.firsts.Read, &r.cancelled.Read}, r.compensations.reads()...)
}

// mustCount reports whether the claim could use up the room that a trigger's bound leaves. Otherwise the bound stands in for the count.
func (c *claim) mustCount(t *claimTrigger) bool {
	return !t.IsUnlimited() && t.Leases > 0 && t.Leases+c.mostPicks(t) >= t.lane.Settings.LiveLeases
}

// readLimits tells the lanes what holds their candidates back. It needs no round trip if r, which was read with the locks, is enough.
func (c *claim) readLimits(ctx context.Context, tx driver.Reader, r leaseReads) error {
	needsMore := func(t *claimTrigger) bool {
		return (c.mustCount(t) && !r.counted[t]) || len(t.orderKeys()) > 0 || t.Defined != t.searched.Defined
	}
	if r.counted == nil || len(r.counted) != len(c.triggers) || slices.ContainsFunc(c.triggers, needsMore) {
		r = c.findLeases(c.mustCount)
		if err := tx.Read(ctx, r.reads()...); err != nil {
			return err
		}
	}
	c.noteCounts(r)
	return nil
}

// noteCounts adds the results of the reads to the lanes, and replaces the bounds of the triggers that were counted.
func (c *claim) noteCounts(r leaseReads) {
	for _, t := range c.triggers {
		if r.counted[t] {
			t.Leases = 0
			t.lane.Live = 0
		}
	}
	for row := range r.cancelled.Each {
		t := c.trigger(row.QueueTrigger())
		c.countCancelled(t, row, r.counted[t])
	}
	for row := range r.leases.Each {
		c.countLease(c.trigger(row.QueueTrigger()), row)
	}
	for row := range r.firsts.Each {
		c.trigger(row.QueueTrigger()).addFirstOfKey(row, c.now)
	}
	c.countCompensations(r.compensations, r.counted)
}

// mostPicks returns how many of a trigger's places the round can take at most.
func (c *claim) mostPicks(t *claimTrigger) int {
	candidates := len(t.lane.Candidates)
	if t.compensating != nil {
		candidates += len(t.compensating.lane.Candidates)
	}
	return min(candidates, c.request.Max)
}

// addFirstOfKey takes the first job of an order key in one phase.
func (t *claimTrigger) addFirstOfKey(row schema.OccurrenceRow, now time.Time) {
	keepLeast(t.lane.FirstOf, row.OrderKey, row.Number)
	switch {
	case row.Phase != schema.Leased:
		keepLeast(t.firstWaiting, row.OrderKey, row.Number)
	case row.At > now.UnixMicro():
		t.lane.LiveKeys[row.OrderKey] = true
	}
}

func keepLeast(numbers map[string]uint64, key string, number uint64) {
	if least, ok := numbers[key]; !ok || number < least {
		numbers[key] = number
	}
}

// orderKeys returns the order keys of the trigger's candidates, and of those that compensate for its jobs.
func (t *claimTrigger) orderKeys() (keys []string) {
	candidates := t.lane.Candidates
	if t.compensating != nil {
		candidates = slices.Concat(candidates, t.compensating.lane.Candidates)
	}
	seen := map[string]bool{"": true}
	for _, candidate := range candidates {
		if !seen[candidate.OrderKey] {
			seen[candidate.OrderKey] = true
			keys = append(keys, candidate.OrderKey)
		}
	}
	return keys
}

// countLease counts a leased job or compensation in the trigger's bound, and in its lane if the lease is live.
func (c *claim) countLease(t *claimTrigger, row schema.OccurrenceRow) {
	t.Leases++ // also a lease that has ended: it can be renewed
	end := time.UnixMicro(row.At)
	isSkipped := t.skipped[row.Number] || (t.compensating != nil && t.compensating.skipped[row.Number])
	mayBeRenewed := isSkipped && c.now.Sub(end) < renewalGrace
	if end.After(c.now) || mayBeRenewed {
		t.lane.Live++
	}
}

// renewalGrace is how long a lease that has ended still counts against its trigger's limit, while
// another transaction has locked it. That transaction may be renewing it.
const renewalGrace = time.Second

// countCancelled counts a cancelled job if its handler may still run. No notice tells when its lease ends.
func (c *claim) countCancelled(t *claimTrigger, row schema.OccurrenceRow, counted bool) {
	if row.IsStopping() {
		t.addCancelled(row, counted)
		c.retryAfter = min(c.retryAfter, time.UnixMicro(row.At).Sub(c.now))
	}
}

// addCancelled counts a cancelled job whose handler may still run. counted says that the trigger's
// leases were just counted. Otherwise their upper bound includes this one.
func (t *claimTrigger) addCancelled(row schema.OccurrenceRow, counted bool) {
	if counted {
		t.Leases++
		t.lane.Live++
	}
	t.lane.LiveKeys[row.OrderKey] = true
	if row.DecodeActs().KeyErased { // it can be any of them
		for _, key := range t.orderKeys() {
			t.lane.LiveKeys[key] = true
		}
	}
}

func (t *claimTrigger) waitsForOrderKey(job queuerules.Candidate) bool {
	return job.OrderKey != "" && (t.lane.LiveKeys[job.OrderKey] || t.lane.FirstOf[job.OrderKey] != job.Number)
}
