package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// A counter is what jobs compete for: a limit, or one of its keys.
type counter struct{ limit, key string }

// A setting is a concurrency that replaces the one in the code.
type setting struct {
	counter
	isOverride bool // of an operator
}

// An attempt is a claim of a job, from its commit on.
type attempt struct {
	job         string // its idempotency id
	kind        string
	leaseUntil  time.Time
	isCancelled bool
}

// A throttle is what a handler has asked for.
type throttle struct {
	counter
	until time.Time
}

// limitBooks count the running jobs and the starts of each limit. They learn from the store only which jobs a commit has changed.
// Limits and keys come from the workload.
//
// While a deployment or a request is under way, nobody outside the store knows what holds. So the books have a list of what is
// possible. No limit is exceeded if the most generous entry is kept, and a job must start if the strictest one lets it.
type limitBooks struct {
	mu       sync.Mutex
	versions []*version
	settings map[setting][]int // 0 is none
	keys     map[string]string // of the jobs, by their idempotency ids

	jobs     map[string]occurrence.Occurrence // as they were committed last
	attempts map[string]*attempt              // by the id of the job, until it is settled
	handlers map[occurrence.Lease]bool        // that have begun and not returned
	asked    map[occurrence.Lease]throttle

	starts      map[counter][]time.Time
	allowed     map[counter]int       // the concurrency at the last start, which late renewals must keep too
	pausedUntil map[counter]time.Time // at least
	askedUntil  map[counter]time.Time // about the latest end of a pause

	postponed map[occurrence.Lease]bool    // attempts whose handlers have asked for a delay
	returnsAt map[string]time.Time         // by the id of the job, from the commit of such a delay to the next start
	passes    map[queueKind]map[string]int // the starts of each rival kind since a kind's own last one; nil while there are faults
}

func newLimitBooks(v *version) *limitBooks {
	return &limitBooks{
		versions: []*version{v}, settings: map[setting][]int{}, keys: map[string]string{},
		jobs: map[string]occurrence.Occurrence{}, attempts: map[string]*attempt{}, handlers: map[occurrence.Lease]bool{}, asked: map[occurrence.Lease]throttle{},
		starts: map[counter][]time.Time{}, allowed: map[counter]int{}, pausedUntil: map[counter]time.Time{}, askedUntil: map[counter]time.Time{},
		postponed: map[occurrence.Lease]bool{}, returnsAt: map[string]time.Time{},
	}
}

func (b *limitBooks) change(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

func kindOf(trigger string) string { return strings.TrimSuffix(trigger, occurrence.GiveUpTrigger("")) }

func (b *limitBooks) counterOf(limit, job string) counter {
	if limit != endpointLimit {
		return counter{limit: limit}
	}
	return counter{limit, b.keys[job]}
}

// binds reports whether a limit holds for a kind in all versions that are possible.
func (b *limitBooks) binds(limit, kind string) bool {
	return !slices.ContainsFunc(b.versions, func(v *version) bool { return !slices.Contains(v.kinds[kind], limit) })
}

// concurrencies returns the values that can hold for a counter. 0 is any number.
func (b *limitBooks) concurrencies(c counter) (possible []int) {
	for _, v := range b.versions {
		possible = append(possible, v.limits[c.limit].Concurrency)
	}
	for _, s := range []setting{{counter{limit: c.limit}, true}, {c, false}, {c, true}} { // each replaces those before it
		values := b.settings[s]
		if len(values) > 0 && !slices.Contains(values, 0) {
			possible = nil
		}
		for _, value := range values {
			if value > 0 {
				possible = append(possible, value)
			}
		}
	}
	return possible
}

// running returns the jobs that surely have a place in a counter.
func (b *limitBooks) running(c counter, now time.Time) (jobs []string) {
	for id, a := range b.attempts {
		isKnownToRun := !a.isCancelled || b.handlers[occurrence.Lease{ID: id, Epoch: b.jobs[id].Epoch - 1}]
		if isKnownToRun && a.leaseUntil.After(now) && b.binds(c.limit, a.kind) && b.counterOf(c.limit, a.job) == c {
			jobs = append(jobs, a.job)
		}
	}
	slices.Sort(jobs)
	return jobs
}

// exceedsRate reports whether one more start would be too many for any period that ends now.
func (b *limitBooks) exceedsRate(c counter, now time.Time) bool {
	rate := b.versions[0].limits[c.limit].RateLimit // it is the same in all
	for i, at := range b.starts[c] {
		if rate.Count > 0 && len(b.starts[c])-i >= rate.Burst+int(now.Sub(at)*time.Duration(rate.Count)/rate.Period) {
			return true
		}
	}
	return false
}

// commit takes all jobs as a commit has left them, and says what is wrong, or returns "".
func (b *limitBooks) commit(jobs []occurrence.Occurrence, now time.Time) (wrong string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	var started []occurrence.Occurrence
	for _, job := range jobs {
		if b.follow(job, now) {
			started = append(started, job)
		}
	}
	for _, job := range started {
		wrong = cmp.Or(wrong, b.start(job, now), b.checkReturn(job, now))
	}
	if b.passes != nil {
		wrong = cmp.Or(wrong, b.checkPasses(started, now))
	}
	for c, most := range b.allowed {
		if running := b.running(c, now); len(running) > most {
			wrong = cmp.Or(wrong, fmt.Sprintf("%+v has a concurrency of %d, and the jobs %q are running", c, most, running))
		}
	}
	return wrong
}

// changes describes the jobs that differ from the books.
func (b *limitBooks) changes(jobs []occurrence.Occurrence) (lines []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, job := range jobs {
		if describe(job) != describe(b.jobs[job.ID]) {
			lines = append(lines, fmt.Sprintf("%s %q of %s with the key %q is %s", job.Trigger, job.IdempotencyID, job.Scope.Namespace, job.LimitKey, describe(job)))
		}
	}
	return lines
}

// follow enters the change of one job, and reports whether it has started.
func (b *limitBooks) follow(job occurrence.Occurrence, now time.Time) (hasStarted bool) {
	before := b.jobs[job.ID]
	b.jobs[job.ID] = job
	a := b.attempts[job.ID]
	switch {
	case job.State == occurrence.InProgress:
		b.attempts[job.ID] = &attempt{job: job.IdempotencyID, kind: kindOf(job.Trigger), leaseUntil: job.LeaseUntil}
		return job.Epoch != before.Epoch && job.LeaseUntil.After(now) // a voided lease has a new epoch too
	case a == nil:
	case job.State == occurrence.Cancelled:
		a.isCancelled = true
	default:
		delete(b.attempts, job.ID)
		held := occurrence.Lease{ID: job.ID, Epoch: job.Epoch}
		if b.postponed[held] && job.DueAt.After(now) {
			b.returnsAt[job.ID] = job.DueAt
		}
		t, hasAsked := b.asked[held]
		if hasAsked && job.DueAt.After(now) && t.until.After(b.pausedUntil[t.counter]) {
			b.pausedUntil[t.counter] = t.until
		}
	}
	return false
}

func (b *limitBooks) start(job occurrence.Occurrence, now time.Time) (wrong string) {
	for _, limit := range limitNames {
		c := b.counterOf(limit, job.IdempotencyID)
		if !b.binds(limit, kindOf(job.Trigger)) {
			continue
		}
		if b.exceedsRate(c, now) {
			return fmt.Sprintf("job %q has started, but %+v has used up its rate", job.IdempotencyID, c)
		}
		if b.pausedUntil[c].After(now) {
			return fmt.Sprintf("job %q has started, but %+v is paused for another %v", job.IdempotencyID, c, b.pausedUntil[c].Sub(now))
		}
		b.starts[c] = append(b.starts[c], now)
		if most := slices.Max(b.concurrencies(c)); most > 0 {
			b.allowed[c] = most
		}
	}
	return ""
}

// setVersions forgets the last starts, because a kind that gets a limit can bring more running jobs than that allows.
func (b *limitBooks) setVersions(possible ...*version) {
	b.change(func() {
		b.versions = possible
		clear(b.allowed)
	})
}

// countersOf returns where a job needs room. It needs a single version.
func (b *limitBooks) countersOf(job occurrence.Occurrence) (counters []counter) {
	for _, limit := range b.versions[0].kinds[kindOf(job.Trigger)] {
		counters = append(counters, b.counterOf(limit, job.IdempotencyID))
	}
	return counters
}

func (b *limitBooks) mayBeFull(c counter, now time.Time) bool {
	most := slices.Min(b.concurrencies(c))
	return most > 0 && len(b.running(c, now)) >= most || b.exceedsRate(c, now) || b.askedUntil[c].After(now)
}

// startable returns the idempotency ids of the jobs that could start now. It needs a history without faults, and a single version.
func (b *limitBooks) startable(now time.Time) (jobs []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	isFull := func(c counter) bool { return b.mayBeFull(c, now) }
	for _, job := range b.jobs {
		if job.State == occurrence.Waiting && !job.DueAt.After(now) && !slices.ContainsFunc(b.countersOf(job), isFull) {
			jobs = append(jobs, job.IdempotencyID)
		}
	}
	slices.Sort(jobs)
	return jobs
}

// unfinished returns the jobs that wait or run.
func (b *limitBooks) unfinished() (jobs []occurrence.Occurrence) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, job := range b.jobs {
		if job.State == occurrence.Waiting || job.State == occurrence.InProgress {
			jobs = append(jobs, job)
		}
	}
	slices.SortFunc(jobs, func(a, b occurrence.Occurrence) int { return strings.Compare(a.ID, b.ID) })
	return jobs
}
