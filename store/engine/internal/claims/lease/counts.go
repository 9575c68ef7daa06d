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

// A kind's row has only an upper bound of its leases. A claim that could reach the concurrency limit by that bound
// counts the leases, and so corrects it. The same round trip reads which jobs hold the order keys of the candidates.

var leasesAfter = table.With(jobqueue.DueAfter, table.Show("queue_key number trigger_id phase at"))

// leaseReads find what can keep a candidate from being claimed: the first jobs of its order key, the leases of its
// kind, and the cancelled jobs that may still run. The zero value has none.
//
// The read of the leases has no limit: ended leases that were skipped count too, and MongoDB then finds the cancelled
// jobs with the same query.
type leaseReads struct {
	leases, firsts, cancelled *table.Read[schema.OccurrenceRow]
	compensations             compensationReads
	counted                   map[*claimKind]bool // has each kind, and says whether its leases are read
}

func (c *claim) findLeases(isCounted func(*claimKind) bool) leaseReads {
	r := leaseReads{
		leases:        table.Find(leasesAfter),
		firsts:        table.Find(jobqueue.FirstOfOrder),
		cancelled:     table.Find(jobqueue.StoppingOfTrigger),
		compensations: findCompensations(),
		counted:       map[*claimKind]bool{},
	}
	r.firsts.Limit = 1
	for _, k := range c.kinds {
		r.counted[k] = isCounted(k)
		if r.counted[k] {
			r.leases.Add(k.Bounds.LookUp(k.QueueTriggerRow, schema.LeasedSection))
		}
		keys := k.orderKeys()
		jobqueue.AddOrderKeys(r.firsts, k.QueueTriggerRow, keys)
		if r.counted[k] || len(keys) > 0 {
			r.cancelled.Add(k.StoppingAt(c.now))
			r.compensations.add(k, r.counted[k], keys, c.now)
		}
	}
	return r
}

func (r leaseReads) reads() []*driver.Read {
	return append([]*driver.Read{&r.leases.Read, &r.firsts.Read, &r.cancelled.Read}, r.compensations.reads()...)
}

// mustCount reports whether the claim could use up the room that a kind's bound leaves. Otherwise the bound stands in
// for the count.
func (c *claim) mustCount(k *claimKind) bool {
	return !k.IsUnlimited() && k.Leases > 0 && k.Leases+c.maxPicks(k) >= k.lane.Settings.LiveLeases
}

// readCounts tells the lanes what holds their candidates back. It needs no round trip if r, which was read with the
// locks, is enough.
func (c *claim) readCounts(ctx context.Context, tx driver.Reader, r leaseReads) error {
	needsMore := func(k *claimKind) bool {
		return (c.mustCount(k) && !r.counted[k]) || len(k.orderKeys()) > 0 || k.Defined != k.searched.Defined
	}
	if r.counted == nil || len(r.counted) != len(c.kinds) || slices.ContainsFunc(c.kinds, needsMore) {
		r = c.findLeases(c.mustCount)
		if err := tx.Read(ctx, r.reads()...); err != nil {
			return err
		}
	}
	c.applyCounts(r)
	return nil
}

// applyCounts adds the results of the reads to the lanes, and replaces the bounds of the kinds that were counted.
func (c *claim) applyCounts(r leaseReads) {
	for _, k := range c.kinds {
		if r.counted[k] {
			k.Leases = 0
			k.lane.Live = 0
		}
	}
	for row := range r.cancelled.Each {
		k := c.kind(row.QueueTrigger())
		c.countCancelled(k, row, r.counted[k])
	}
	for row := range r.leases.Each {
		c.countLease(c.kind(row.QueueTrigger()), row)
	}
	for row := range r.firsts.Each {
		c.kind(row.QueueTrigger()).addFirstOfKey(row, c.now)
	}
	c.countCompensations(r.compensations, r.counted)
}

// maxPicks returns how many of a kind's places the round can take at most.
func (c *claim) maxPicks(k *claimKind) int {
	candidates := len(k.lane.Candidates)
	if k.compensating != nil {
		candidates += len(k.compensating.lane.Candidates)
	}
	return min(candidates, c.request.Max)
}

// addFirstOfKey takes the first job of an order key in one phase.
func (k *claimKind) addFirstOfKey(row schema.OccurrenceRow, now time.Time) {
	keepMin(k.lane.FirstOf, row.OrderKey, row.Number)
	switch {
	case row.Phase != schema.Leased:
		keepMin(k.firstWaiting, row.OrderKey, row.Number)
	case row.At > now.UnixMicro():
		k.lane.LiveKeys[row.OrderKey] = true
	}
}

func keepMin(numbers map[string]uint64, key string, number uint64) {
	if lowest, ok := numbers[key]; !ok || number < lowest {
		numbers[key] = number
	}
}

// orderKeys returns the order keys of the kind's candidates, and of those that compensate for its jobs.
func (k *claimKind) orderKeys() (keys []string) {
	candidates := k.lane.Candidates
	if k.compensating != nil {
		candidates = slices.Concat(candidates, k.compensating.lane.Candidates)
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

// countLease counts a leased job or compensation in the kind's bound, and in its lane if the lease is live.
func (c *claim) countLease(k *claimKind, row schema.OccurrenceRow) {
	k.Leases++ // also a lease that has ended: it can be renewed
	end := time.UnixMicro(row.At)
	isSkipped := k.skipped[row.Number] || (k.compensating != nil && k.compensating.skipped[row.Number])
	mayBeRenewed := isSkipped && c.now.Sub(end) < renewalGrace
	if end.After(c.now) || mayBeRenewed {
		k.lane.Live++
	}
}

// renewalGrace is how long a lease that has ended still counts against its kind's limit, while
// another transaction has locked it. That transaction may be renewing it.
const renewalGrace = time.Second

// countCancelled counts a cancelled job if its handler may still run. No notice tells when its lease ends.
func (c *claim) countCancelled(k *claimKind, row schema.OccurrenceRow, counted bool) {
	if row.IsStopping() {
		k.addCancelled(row, counted)
		c.retryAfter = min(c.retryAfter, time.UnixMicro(row.At).Sub(c.now))
	}
}

// addCancelled counts a cancelled job whose handler may still run. counted says that the kind's
// leases were just counted. Otherwise their upper bound includes this one.
func (k *claimKind) addCancelled(row schema.OccurrenceRow, counted bool) {
	if counted {
		k.Leases++
		k.lane.Live++
	}
	k.lane.LiveKeys[row.OrderKey] = true
	if row.DecodeActs().KeyErased { // it can be any of them
		for _, key := range k.orderKeys() {
			k.lane.LiveKeys[key] = true
		}
	}
}

func (k *claimKind) waitsForOrderKey(job queuerules.Candidate) bool {
	return job.OrderKey != "" && (k.lane.LiveKeys[job.OrderKey] || k.lane.FirstOf[job.OrderKey] != job.Number)
}
