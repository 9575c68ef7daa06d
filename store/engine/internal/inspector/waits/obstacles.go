package waits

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

// Obstacles are what can keep jobs from beginning although their time has come: pauses, limits and order keys. They follow
// [queuerules.DecideClaim], in which a compensation shares all three with the jobs that it compensates for.
type Obstacles struct {
	now      time.Time
	triggers map[schema.QueueTriggerKey]schema.QueueTriggerRow
	running  map[schema.QueueTriggerKey]int // the leases that have not ended
	orders   map[schema.QueueTriggerKey]OrderKeys

	// These are set by [Obstacles.ReadLimits].
	limits     map[LimitedJobs]limitObstacle
	JustFilled map[LimitedJobs]string // the name of a limit: see [wasJustFilled]

	hasSharedLimit map[LimitedJobs]bool
	LastTurns      map[LimitedJobs]time.Time // the last use of their key, or of that limit
}

// NewObstacles returns obstacles without any trigger.
func NewObstacles(now time.Time) *Obstacles {
	return &Obstacles{
		now:      now,
		triggers: map[schema.QueueTriggerKey]schema.QueueTriggerRow{},
		running:  map[schema.QueueTriggerKey]int{},
		orders:   map[schema.QueueTriggerKey]OrderKeys{},

		limits:     map[LimitedJobs]limitObstacle{},
		JustFilled: map[LimitedJobs]string{},

		hasSharedLimit: map[LimitedJobs]bool{},
		LastTurns:      map[LimitedJobs]time.Time{},
	}
}

// AddTrigger adds a trigger whose unfinished jobs the caller has read already.
func (o *Obstacles) AddTrigger(t schema.QueueTriggerRow, running int, orders OrderKeys) {
	o.triggers[t.Key()] = t
	o.running[t.Key()] = running
	o.orders[t.Key()] = orders
}

// OrderKeys has the order keys of a trigger's unfinished jobs.
type OrderKeys map[string]orderKeyUse

type orderKeyUse struct {
	first     uint64 // the least number of a job with the key
	isRunning bool   // one of them has a lease that has not ended
	HasWaiter bool   // one of them is ready, and has never run
}

// Add notes an unfinished job that has an order key.
func (k OrderKeys) Add(row *schema.OccurrenceRow, now time.Time) {
	use, isKnown := k[row.OrderKey]
	if !isKnown || row.Number < use.first {
		use.first = row.Number
	}
	use.isRunning = use.isRunning || (row.Phase == schema.Leased && row.At > now.UnixMicro())
	use.HasWaiter = use.HasWaiter || (row.Phase == schema.Ready && row.Epoch == 0)
	k[row.OrderKey] = use
}

// PartnerOf returns the trigger that compensates for the jobs of another one, or the other way round.
func PartnerOf(key schema.QueueTriggerKey) (partner schema.QueueTriggerKey, isCompensation bool) {
	if compensated := jobqueue.CompensatedKey(key); compensated != key {
		return compensated, true
	}
	return schema.QueueTriggerKey{Queue: key.Queue, Trigger: occurrence.GiveUpTrigger(key.Trigger)}, false
}

// IsBehind reports whether another job must end before the one with this order key and number can begin.
func (o *Obstacles) IsBehind(trigger schema.QueueTriggerKey, orderKey string, number uint64) bool {
	if orderKey == "" {
		return false
	}
	if own, isKnown := o.orders[trigger][orderKey]; isKnown && (own.first < number || own.isRunning) {
		return true
	}
	partner, isCompensation := PartnerOf(trigger)
	other, isKnown := o.orders[partner][orderKey]
	if isCompensation { // it goes before all waiting jobs of its key
		return other.isRunning
	}
	return isKnown
}

func (o *Obstacles) isPaused(trigger schema.QueueTriggerKey) bool {
	own := o.triggers[trigger].Settings
	compensated := o.triggers[jobqueue.CompensatedKey(trigger)].Settings
	return !own.Paused.At.IsZero() || !compensated.Paused.At.IsZero()
}

// limiting returns the row whose rate limit holds for the jobs of a trigger.
func (o *Obstacles) limiting(trigger schema.QueueTriggerKey) schema.QueueTriggerRow {
	if compensated := o.triggers[jobqueue.CompensatedKey(trigger)]; compensated.RateLimit.Count > 0 {
		return compensated
	}
	return o.triggers[trigger]
}

// hadNoAllowance reports whether the rate limit of a trigger lets no job begin now, and whether it has let none until a moment ago.
func (o *Obstacles) hadNoAllowance(trigger schema.QueueTriggerKey) (now, lately bool) {
	t := o.limiting(trigger)
	if t.RateLimit.Count == 0 || t.RateAt.IsZero() || o.isPaused(trigger) {
		return false, false
	}
	grace := min(max(t.RateLimit.Period/time.Duration(t.RateLimit.Count), shortestRateGrace), longestRateGrace)
	_, wait := t.Bucket().Tokens(o.now.Add(-grace))
	return wait > grace, wait > 0
}

// IsRateLimited reports whether it is the rate limit that keeps the due jobs of a trigger waiting.
func (o *Obstacles) IsRateLimited(trigger schema.QueueTriggerKey) bool {
	now, lately := o.hadNoAllowance(trigger)
	t := o.limiting(trigger)
	return now || (lately && o.HasRoom(t.Key())) // otherwise the concurrency leaves the allowance unused
}

// HasRoom reports whether the concurrency of a trigger lets another job begin.
func (o *Obstacles) HasRoom(trigger schema.QueueTriggerKey) bool {
	return o.running[trigger] < queuerules.WithDefaults(o.triggers[trigger].Settings).LiveLeases
}

// readTriggers reads the rows of some triggers and of their partners. The keys can repeat.
func (o *Obstacles) readTriggers(ctx context.Context, db driver.Reader, keys []schema.QueueTriggerKey) error {
	if len(keys) == 0 {
		return nil
	}
	read := table.Find(jobqueue.QueueTriggerByID)
	isAsked := map[schema.QueueTriggerKey]bool{}
	for _, key := range keys {
		if isAsked[key] {
			continue
		}
		partner, _ := PartnerOf(key)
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

// readJobsAhead reads the other jobs that decide whether some due ones can begin. It follows readTriggers and ReadLimits.
func (o *Obstacles) readJobsAhead(ctx context.Context, db driver.Reader, due []*schema.OccurrenceRow) error {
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
			o.orders[row.QueueTrigger()] = OrderKeys{}
		}
		o.orders[row.QueueTrigger()].Add(&row, o.now)
	}
	for row := range leases.Each {
		if row.At > o.now.UnixMicro() {
			o.running[row.QueueTrigger()]++
		}
	}
	return nil
}

// findHeads returns the read of the first job in each phase for the order keys of some jobs.
func (o *Obstacles) findHeads(jobs []*schema.OccurrenceRow) *table.Read[schema.OccurrenceRow] {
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
		partner, _ := PartnerOf(job.QueueTrigger())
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
func (o *Obstacles) findLeases(jobs []*schema.OccurrenceRow) *table.Read[schema.OccurrenceRow] {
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
		if t, exists := o.triggers[jobs.Trigger]; exists && !obstacle.expectedEnd.After(o.now) && !isAsked[jobs.Trigger] {
			isAsked[jobs.Trigger] = true
			leases.Add(t.In(schema.Leased))
		}
	}
	return leases
}
