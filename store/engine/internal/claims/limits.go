package claims

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/port/jobhost"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// readLimits reads what can keep a candidate from being claimed: the first occurrence of its order
// key, and the live leases of its trigger. The row of a trigger has an upper bound of its leases,
// which grows with every claim. Leases are counted only if that bound is near the limit.
// That read has no limit: ended leases that were passed over count too, and MongoDB then finds
// the cancelled jobs with the same query.
func (c *claim) readLimits(ctx context.Context, tx driver.Tx) error {
	leases := leasesBehind.Find()
	firsts := jobqueue.FirstOfOrder.Find()
	firsts.Limit = 1
	held := jobqueue.HeldOfTrigger.Find()
	compensations := findCompensations()
	counted := map[*claimTrigger]bool{}
	for _, l := range c.queueTriggers {
		if l.Leases+c.request.Max > l.rule.Settings.LiveLeases {
			l.Leases = 0
			l.rule.Live = 0
			leases.Add(l.floors.lookUp(l.QueueTriggerRow, schema.Leased))
			counted[l] = true
		}
		keys := l.orderKeys()
		jobqueue.AddOrderKeys(firsts, l.QueueTriggerRow, keys)
		if counted[l] || len(keys) > 0 {
			held.Add(l.HeldAt(c.now))
			compensations.add(l, counted[l], keys, c.now)
		}
	}
	reads := append([]*driver.Read{&leases.Read, &firsts.Read, &held.Read}, compensations.reads()...)
	if err := tx.Read(ctx, reads...); err != nil {
		return err
	}
	for row := range held.Each {
		l := c.queueTrigger(row.QueueTrigger())
		c.countCancelled(l, row, counted[l])
	}
	for row := range leases.Each {
		c.countLease(c.queueTrigger(row.QueueTrigger()), row)
	}
	for row := range firsts.Each {
		l := c.queueTrigger(row.QueueTrigger())
		if first, ok := l.firstWaiting[row.OrderKey]; row.Phase != schema.Leased && (!ok || row.Number < first) {
			l.firstWaiting[row.OrderKey] = row.Number
		}
		rule := &l.rule
		if first, ok := rule.FirstOf[row.OrderKey]; !ok || row.Number < first {
			rule.FirstOf[row.OrderKey] = row.Number
		}
		if row.Phase == schema.Leased && row.At > c.now.UnixMicro() {
			rule.LiveKeys[row.OrderKey] = true
		}
	}
	c.countCompensations(compensations, counted)
	return nil
}

// orderKeys returns the order keys of the trigger's candidates, and of those that compensate for its jobs.
func (l *claimTrigger) orderKeys() (keys []string) {
	candidates := l.rule.Candidates
	if l.compensating != nil {
		candidates = slices.Concat(candidates, l.compensating.rule.Candidates)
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

func (c *claim) countLease(l *claimTrigger, row schema.OccurrenceRow) {
	l.Leases++ // also a lease that has ended: it can be renewed
	end := time.UnixMicro(row.At)
	mayBeRenewed := l.passed[row.Number] && c.now.Sub(end) < renewalGrace
	if end.After(c.now) || mayBeRenewed {
		l.rule.Live++
	}
}

// renewalGrace is how long a lease that has ended still counts against its trigger's limit, while
// another transaction has locked it. That transaction may be renewing it.
const renewalGrace = time.Second

func (c *claim) countCancelled(l *claimTrigger, row schema.OccurrenceRow, counted bool) {
	if row.IsHeld() {
		l.addHeld(row, counted)
		c.retry = min(c.retry, time.UnixMicro(row.At).Sub(c.now))
	}
}

// addHeld counts a cancelled job whose handler may still run. counted says that the trigger's
// leases were just counted. Otherwise their upper bound includes this one.
func (l *claimTrigger) addHeld(row schema.OccurrenceRow, counted bool) {
	if counted {
		l.Leases++
		l.rule.Live++
	}
	l.rule.LiveKeys[row.OrderKey] = true
	if row.DecodeActs().KeyErased { // it can be any of them
		for _, key := range l.orderKeys() {
			l.rule.LiveKeys[key] = true
		}
	}
}

// admit asks whether a candidate may run beside the other jobs of the worker's process.
func (c *claim) admit(l *claimTrigger, candidate queuerules.Candidate) bool {
	risk := jobhost.Ordinary
	if l.seen[candidate.Number].Phase == schema.Leased {
		risk = jobhost.RiskOfTakeover(candidate.Attempt, l.rule.Settings.AttemptLimit)
	}
	admitted := c.link.Admit(jobhost.Job{Scope: l.scope, Number: candidate.Number}, risk, c.request.Lease)
	if !admitted {
		c.retry = min(c.retry, jobhost.AskAgain)
	}
	return admitted
}

// withdrawUnclaimed undoes admit for earlier picks that were not taken, or were rolled back.
func (c *claim) withdrawUnclaimed() {
	keep := map[jobhost.Job]bool{}
	for _, o := range c.claimed {
		keep[jobhost.Job{Scope: o.Scope, Number: o.Number}] = true
	}
	c.link.Withdraw(keep)
}
