package limits

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

// A deployment has the limits of each kind of job.
type deployment map[string][]occurrence.LimitDefinition

// A counter is what jobs compete for: a limit, or one of its keys.
type counter struct{ limit, key string }

// A job is what the books know about one.
type job struct {
	occurrence.Record
	name  string // unique in its world
	queue countersign.Scope

	dueAt      time.Time
	isFinished bool
	isClaimed  bool             // nobody has settled its last attempt
	lease      occurrence.Lease // of that attempt
	leaseUntil time.Time

	// took has the counters in which the attempt may have a place, although a deployment has taken the limit from its kind since.
	took []counter
	// mayBeVoided says that another job has started in one of them after the lease had ended.
	mayBeVoided bool
}

func (j *job) kind() string { return strings.TrimSuffix(j.Trigger, occurrence.GiveUpTrigger("")) }

func (j *job) id() string { return occurrence.ID(j.queue, j.Trigger, j.IdempotencyID) }

// isRunning is also true for a job that was cancelled, until its worker knows.
func (j *job) isRunning(now time.Time) bool { return j.isClaimed && j.leaseUntil.After(now) }

func (j *job) counterIn(limit occurrence.LimitDefinition) counter {
	if !limit.PerKey {
		return counter{limit: limit.Name}
	}
	return counter{limit.Name, cmp.Or(j.LimitKey, j.queue.Namespace)}
}

// books follow the requests of a case and their results.
type books struct {
	limits deployment
	jobs   []*job // in the order of their recording

	starts      map[counter][]time.Time
	pausedUntil map[counter]time.Time

	configured map[counter]int // the concurrency that the program has given to a key
	overrides  map[counter]int // an operator's. Without a key, it is for the whole limit

	// isTested has the counters in which a job has started since the limits were last changed. The others can be over their
	// concurrency, because it was greater when their jobs started.
	isTested map[counter]bool
}

func newBooks(limits deployment) *books {
	return &books{
		limits: limits, starts: map[counter][]time.Time{}, pausedUntil: map[counter]time.Time{},
		configured: map[counter]int{}, overrides: map[counter]int{}, isTested: map[counter]bool{},
	}
}

func (b *books) countersOf(j *job) (all []counter) {
	for _, limit := range b.limits[j.kind()] {
		all = append(all, j.counterIn(limit))
	}
	return all
}

// deploy changes the limits. A kind that gets a new one brings its running jobs along.
func (b *books) deploy(limits deployment) {
	b.limits = limits
	clear(b.isTested)
	for _, j := range b.jobs {
		j.took = append(j.took, b.countersOf(j)...)
	}
}

// concurrency returns 0 for any number.
func (b *books) concurrency(limit occurrence.LimitDefinition, c counter) int {
	return cmp.Or(b.overrides[c], b.configured[c], b.overrides[counter{limit: c.limit}], limit.Concurrency)
}

// A certainty says how to count the running jobs of a kind that has lost the limit since they started. A store may count them or not.
type certainty bool

const (
	surely   certainty = true
	possibly certainty = false
)

func (b *books) running(c counter, now time.Time, counts certainty) (names []string) {
	for _, j := range b.jobs {
		if j.isRunning(now) && slices.Contains(j.took, c) && (counts == possibly || slices.Contains(b.countersOf(j), c)) {
			names = append(names, j.name)
		}
	}
	return names
}

// exceedsRate reports whether one more start would be too many for any period that ends now.
func exceedsRate(rate occurrence.RateLimit, starts []time.Time, now time.Time) bool {
	if rate.Count == 0 {
		return false
	}
	interval := rate.Period / time.Duration(rate.Count)
	for i, at := range starts {
		if len(starts)-i >= max(rate.Burst, 1)+int(now.Sub(at)/interval) {
			return true
		}
	}
	return false
}

// obstacle says why a job can't start now, or returns "".
func (b *books) obstacle(j *job, now time.Time, counts certainty) string {
	switch {
	case j.isFinished:
		return "it has ended"
	case j.isRunning(now):
		return "it is running"
	case j.dueAt.After(now):
		return "it is not due"
	}
	if other := b.aheadInOrder(j, now); other != nil {
		return fmt.Sprintf("job %s has its order key", other.name)
	}
	for _, limit := range b.limits[j.kind()] {
		c := j.counterIn(limit)
		running := b.running(c, now, counts)
		switch most := b.concurrency(limit, c); {
		case most > 0 && len(running) >= most:
			return fmt.Sprintf("%+v has a concurrency of %d, and the jobs %v are running", c, most, running)
		case exceedsRate(limit.RateLimit, b.starts[c], now):
			return fmt.Sprintf("%+v has used up its rate of %+v", c, limit.RateLimit)
		case b.pausedUntil[c].After(now):
			return fmt.Sprintf("%+v is paused for another %v", c, b.pausedUntil[c].Sub(now))
		}
	}
	return ""
}

// aheadInOrder returns a job for which j must wait because of its order key, or nil.
func (b *books) aheadInOrder(j *job, now time.Time) *job {
	if j.OrderKey == "" {
		return nil
	}
	for _, other := range b.jobs[:slices.Index(b.jobs, j)] {
		isInLine := other.queue == j.queue && other.Trigger == j.Trigger && other.OrderKey == j.OrderKey
		if isInLine && (!other.isFinished || other.isRunning(now)) {
			return other
		}
	}
	return nil
}

// startable returns the jobs that a claim could take now.
func (b *books) startable(req occurrence.ClaimOccurrences, now time.Time) (all []*job) {
	for _, j := range b.jobs {
		isInScope := req.Scope == j.queue || req.Scope == countersign.Scope{EventStore: j.queue.EventStore}
		if isInScope && slices.Contains(req.Triggers, j.Trigger) && b.obstacle(j, now, possibly) == "" {
			all = append(all, j)
		}
	}
	return all
}

func (b *books) start(j *job, lease occurrence.Lease, until, now time.Time) {
	j.isClaimed = true
	j.lease = lease
	j.leaseUntil = until
	j.took = b.countersOf(j)
	j.mayBeVoided = false
	for _, c := range j.took {
		b.starts[c] = append(b.starts[c], now)
		b.isTested[c] = true
		for _, other := range b.jobs {
			if other.isClaimed && !other.isRunning(now) && slices.Contains(other.took, c) {
				other.mayBeVoided = true
			}
		}
	}
}

// excess says which limit of a job has too many running jobs after a renewal, or returns "".
func (b *books) excess(j *job, now time.Time) string {
	for _, limit := range b.limits[j.kind()] {
		c := j.counterIn(limit)
		running := b.running(c, now, surely)
		if most := b.concurrency(limit, c); b.isTested[c] && most > 0 && len(running) > most {
			return fmt.Sprintf("%+v has a concurrency of %d, and the jobs %v are running", c, most, running)
		}
	}
	return ""
}

func (b *books) pause(c counter, until time.Time) {
	if until.After(b.pausedUntil[c]) {
		b.pausedUntil[c] = until
	}
}
