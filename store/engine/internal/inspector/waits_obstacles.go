package inspector

import (
	"context"
	"time"

	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A rate limit stays in effect while the next start has been possible only for a moment, because a worker needs time to notice. That
// moment is the time between two starts, within these limits. After it, an unused allowance means that no worker asks for it.
const (
	shortestRateGrace = 30 * time.Second
	longestRateGrace  = 5 * time.Minute
)

// obstacles are what can keep jobs from beginning although their time has come: pauses, limits and order keys. They follow
// [queuerules.DecideClaim], in which a compensation shares all three with the jobs that it compensates for.
type obstacles struct {
	now      time.Time
	triggers map[schema.QueueTriggerKey]schema.QueueTriggerRow
	running  map[schema.QueueTriggerKey]int // the leases that have not ended
	orders   map[schema.QueueTriggerKey]orderKeys

	// These are set by [obstacles.readLimits].
	limits     map[limitedJobs]limitObstacle
	justFilled map[limitedJobs]string    // the name of a limit: see [wasJustFilled]
	lastTurns  map[limitedJobs]time.Time // the last use of their key, or of that limit
}

func newObstacles(now time.Time) *obstacles {
	return &obstacles{
		now:      now,
		triggers: map[schema.QueueTriggerKey]schema.QueueTriggerRow{},
		running:  map[schema.QueueTriggerKey]int{},
		orders:   map[schema.QueueTriggerKey]orderKeys{},

		limits:     map[limitedJobs]limitObstacle{},
		justFilled: map[limitedJobs]string{},
		lastTurns:  map[limitedJobs]time.Time{},
	}
}

// addTrigger adds a trigger whose unfinished jobs the caller has read already.
func (o *obstacles) addTrigger(t schema.QueueTriggerRow, running int, orders orderKeys) {
	o.triggers[t.Key()] = t
	o.running[t.Key()] = running
	o.orders[t.Key()] = orders
}

// orderKeys has the order keys of a trigger's unfinished jobs.
type orderKeys map[string]orderKeyUse

type orderKeyUse struct {
	first     uint64 // the least number of a job with the key
	isRunning bool   // one of them has a lease that has not ended
	hasWaiter bool   // one of them is ready, and has never run
}

// add notes an unfinished job that has an order key.
func (k orderKeys) add(row *schema.OccurrenceRow, now time.Time) {
	use, isKnown := k[row.OrderKey]
	if !isKnown || row.Number < use.first {
		use.first = row.Number
	}
	use.isRunning = use.isRunning || (row.Phase == schema.Leased && row.At > now.UnixMicro())
	use.hasWaiter = use.hasWaiter || (row.Phase == schema.Ready && row.Epoch == 0)
	k[row.OrderKey] = use
}

// partnerOf returns the trigger that compensates for the jobs of another one, or the other way round.
func partnerOf(key schema.QueueTriggerKey) (partner schema.QueueTriggerKey, isCompensation bool) {
	if compensated := jobqueue.CompensatedKey(key); compensated != key {
		return compensated, true
	}
	return schema.QueueTriggerKey{Queue: key.Queue, Trigger: occurrence.GiveUpTrigger(key.Trigger)}, false
}

// isBehind reports whether another job must end before the one with this order key and number can begin.
func (o *obstacles) isBehind(trigger schema.QueueTriggerKey, orderKey string, number uint64) bool {
	if orderKey == "" {
		return false
	}
	if own, isKnown := o.orders[trigger][orderKey]; isKnown && (own.first < number || own.isRunning) {
		return true
	}
	partner, isCompensation := partnerOf(trigger)
	other, isKnown := o.orders[partner][orderKey]
	if isCompensation { // it goes before all waiting jobs of its key
		return other.isRunning
	}
	return isKnown
}

func (o *obstacles) isPaused(trigger schema.QueueTriggerKey) bool {
	own := o.triggers[trigger].OwnSettings()
	compensated := o.triggers[jobqueue.CompensatedKey(trigger)].OwnSettings()
	return !own.Paused.At.IsZero() || !compensated.Paused.At.IsZero()
}

// limiting returns the row whose rate limit holds for the jobs of a trigger.
func (o *obstacles) limiting(trigger schema.QueueTriggerKey) schema.QueueTriggerRow {
	if compensated := o.triggers[jobqueue.CompensatedKey(trigger)]; compensated.RateLimit.Count > 0 {
		return compensated
	}
	return o.triggers[trigger]
}

// hadNoAllowance reports whether the rate limit of a trigger lets no job begin now, and whether it has let none until a moment ago.
func (o *obstacles) hadNoAllowance(trigger schema.QueueTriggerKey) (now, lately bool) {
	t := o.limiting(trigger)
	if t.RateLimit.Count == 0 || t.RateAt.IsZero() || o.isPaused(trigger) {
		return false, false
	}
	grace := min(max(t.RateLimit.Period/time.Duration(t.RateLimit.Count), shortestRateGrace), longestRateGrace)
	_, wait := t.Bucket().Tokens(o.now.Add(-grace))
	return wait > grace, wait > 0
}

// isRateLimited reports whether it is the rate limit that keeps the due jobs of a trigger waiting.
func (o *obstacles) isRateLimited(trigger schema.QueueTriggerKey) bool {
	now, lately := o.hadNoAllowance(trigger)
	t := o.limiting(trigger)
	return now || (lately && o.hasRoom(t.Key())) // otherwise the concurrency leaves the allowance unused
}

// hasRoom reports whether the concurrency of a trigger lets another job begin.
func (o *obstacles) hasRoom(trigger schema.QueueTriggerKey) bool {
	return o.running[trigger] < queuerules.WithDefaults(o.triggers[trigger].Settings).LiveLeases
}

// readTriggers reads the rows of some triggers and of their partners. The keys can repeat.
func (o *obstacles) readTriggers(ctx context.Context, db driver.Reader, keys []schema.QueueTriggerKey) error {
	if len(keys) == 0 {
		return nil
	}
	read := table.Find(jobqueue.QueueTriggerByID)
	isAsked := map[schema.QueueTriggerKey]bool{}
	for _, key := range keys {
		if isAsked[key] {
			continue
		}
		partner, _ := partnerOf(key)
		for _, k := range []schema.QueueTriggerKey{key, partner} {
			isAsked[k] = true
			read.Add(schema.QueueTriggerRow{Queue: k.Queue, Trigger: k.Trigger})
		}
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return err
	}
	for row := range read.Each {
		o.triggers[row.Key()] = row
	}
	return nil
}

// readJobsAhead reads the other jobs that decide whether some due ones can begin. It follows readTriggers and readLimits.
func (o *obstacles) readJobsAhead(ctx context.Context, db driver.Reader, due []*schema.OccurrenceRow) error {
	heads := o.findHeads(due)
	leases := o.findLeases(due)
	if heads.LookUps.Len()+leases.LookUps.Len() == 0 {
		return nil
	}
	if err := db.Read(ctx, &heads.Read, &leases.Read); err != nil {
		return err
	}
	for row := range heads.Each {
		if o.orders[row.QueueTrigger()] == nil {
			o.orders[row.QueueTrigger()] = orderKeys{}
		}
		o.orders[row.QueueTrigger()].add(&row, o.now)
	}
	for row := range leases.Each {
		if row.At > o.now.UnixMicro() {
			o.running[row.QueueTrigger()]++
		}
	}
	return nil
}

// findHeads returns the read of the first job in each phase for the order keys of some jobs.
func (o *obstacles) findHeads(jobs []*schema.OccurrenceRow) *table.Read[schema.OccurrenceRow] {
	type keyInTrigger struct {
		trigger  schema.QueueTriggerKey
		orderKey string
	}
	heads := table.Find(jobqueue.FirstOfOrder)
	heads.Limit = 1
	isAsked := map[keyInTrigger]bool{}
	for _, job := range jobs {
		if job.OrderKey == "" {
			continue
		}
		partner, _ := partnerOf(job.QueueTrigger())
		for _, trigger := range []schema.QueueTriggerKey{job.QueueTrigger(), partner} {
			key := keyInTrigger{trigger, job.OrderKey}
			if row, exists := o.triggers[trigger]; exists && !isAsked[key] {
				isAsked[key] = true
				jobqueue.AddOrderKeys(heads, row, []string{job.OrderKey})
			}
		}
	}
	return heads
}

// findLeases returns the read of the leases on which it depends whether some jobs are rate-limited.
func (o *obstacles) findLeases(jobs []*schema.OccurrenceRow) *table.Read[schema.OccurrenceRow] {
	leases := table.Find(jobqueue.JobsInPhase)
	leases.Limit = occurrence.MaxCount
	isAsked := map[schema.QueueTriggerKey]bool{}
	for _, job := range jobs {
		t := o.limiting(job.QueueTrigger())
		if now, lately := o.hadNoAllowance(job.QueueTrigger()); lately && !now && !isAsked[t.Key()] {
			isAsked[t.Key()] = true
			leases.Add(t.In(schema.Leased))
		}
	}
	for jobs, obstacle := range o.limits {
		if t, exists := o.triggers[jobs.trigger]; exists && !obstacle.expectedEnd.After(o.now) && !isAsked[jobs.trigger] {
			isAsked[jobs.trigger] = true
			leases.Add(t.In(schema.Leased))
		}
	}
	return leases
}
