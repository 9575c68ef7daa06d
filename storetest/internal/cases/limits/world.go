package limits

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

const (
	leaseLength = 5 * time.Minute
	plenty      = 1000 // of attempts, and of the leases of a kind, so that only named limits hold a job back
)

var (
	allQueues   = countersign.Scope{EventStore: sample.Shop.EventStore}
	north       = tenant("north")
	south       = tenant("south")
	application = sample.Queue
)

func tenant(name string) countersign.Scope {
	return countersign.Namespace{EventStore: allQueues.EventStore, Name: name}.Scope()
}

func concurrent(name string, most int) occurrence.LimitDefinition {
	return occurrence.LimitDefinition{Name: name, LimitOptions: occurrence.LimitOptions{Concurrency: most}}
}

// metered returns a limit that lets a job start every ten seconds.
func metered(name string, burst int) occurrence.LimitDefinition {
	rate := occurrence.RateLimit{Count: 6, Period: time.Minute, Burst: burst}
	return occurrence.LimitDefinition{Name: name, LimitOptions: occurrence.LimitOptions{RateLimit: rate}}
}

func perKey(limit occurrence.LimitDefinition) occurrence.LimitDefinition {
	limit.PerKey = true
	return limit
}

// A world sends requests to a store, through two handles in turn, and compares the results with its books.
type world struct {
	*session.Session
	*books
	handles     func(i int) *session.Handle
	requests    int
	deployments int
	history     []string // for the report of a failure
}

func newWorld(t suite.T, h suite.Harness, limits deployment) *world {
	t.Helper()
	s := session.New(t, h)
	for kind := range limits {
		s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload(kind)))
	}
	return &world{Session: s, books: newBooks(limits), handles: s.DB.Pool()}
}

// hasPartitions reports whether the store spreads its queues over servers. A claim then serves one queue, and reuses the search of an
// earlier claim, so the order between queues is approximate. The limits hold as in any other store.
func (w *world) hasPartitions() bool {
	setup, ok := port.Of(w.Store.Backend).(port.Setup)
	return ok && setup.HasPartitions()
}

func (w *world) now() time.Time { return w.DB.Clock.Now().Truncate(time.Microsecond) }

func (w *world) pass(d time.Duration) {
	w.note("%v pass", d)
	w.DB.Clock.Pass(d)
}

func (w *world) nextHandle() *session.Handle {
	w.requests++
	return w.handles(w.requests)
}

func (w *world) note(format string, args ...any) {
	w.history = append(w.history, fmt.Sprintf("%.300s", fmt.Sprintf(format, args...)))
}

func (w *world) failf(format string, args ...any) {
	w.Helper()
	const shown = 40
	w.Fatalf("%s\nThe last steps:\n%s", fmt.Sprintf(format, args...), strings.Join(w.history[max(0, len(w.history)-shown):], "\n"))
}

func (w *world) must(what string, err error) {
	w.Helper()
	if err != nil {
		w.failf("%s: %v", what, err)
	}
}

func (w *world) job(name string) *job {
	w.Helper()
	i := slices.IndexFunc(w.jobs, func(j *job) bool { return j.name == name })
	if i < 0 {
		w.failf("bug in storetest: there is no job %s", name)
	}
	return w.jobs[i]
}

// numbered returns the names prefix1 to prefixN, separated by spaces like all lists of names.
func numbered(prefix string, n int) string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprint(prefix, i+1)
	}
	return strings.Join(names, " ")
}

// like returns a copy of a record for each name.
func like(r occurrence.Record, names string) (all []occurrence.Record) {
	for name := range strings.FieldsSeq(names) {
		r.IdempotencyID = name
		all = append(all, r)
	}
	return all
}

// record records a job for each name. key can be empty.
func (w *world) record(queue countersign.Scope, kind, key, names string) {
	w.Helper()
	w.recordAll(queue, like(occurrence.Record{Trigger: kind, LimitKey: key}, names))
}

func (w *world) recordAll(queue countersign.Scope, records []occurrence.Record) {
	w.Helper()
	for i, r := range records {
		w.note("record %s in %q: kind %s, key %q, priority %d, order key %q, delay %v", r.IdempotencyID, queue.Namespace, r.Trigger, r.LimitKey, r.Priority, r.OrderKey, r.Delay)
		records[i].Payload = []byte("1")
		w.jobs = append(w.jobs, &job{Record: r, name: r.IdempotencyID, queue: queue, dueAt: w.now().Add(r.Delay)})
	}
	results, err := w.nextHandle().RecordOccurrences(w.Context(), occurrence.RecordOccurrences{Scope: queue, Records: records})
	w.must("record", err)
	for _, one := range results {
		w.must("record", one.Err)
	}
}

// request returns the claim of a worker of the current deployment. Without kinds, it is for all of them.
func (w *world) request(scope countersign.Scope, most int, kinds ...string) occurrence.ClaimOccurrences {
	req := occurrence.ClaimOccurrences{
		Scope: scope, Worker: fmt.Sprint("worker of deployment ", w.deployments), Max: most, Lease: leaseLength,
		Definitions: map[string]occurrence.Definition{}, Limits: map[string][]occurrence.LimitDefinition{},
	}
	for _, kind := range slices.Sorted(maps.Keys(w.limits)) {
		req.Limits[kind] = append([]occurrence.LimitDefinition{}, w.limits[kind]...)
		if len(kinds) > 0 && !slices.Contains(kinds, kind) {
			continue
		}
		req.Triggers = append(req.Triggers, kind, occurrence.GiveUpTrigger(kind))
		req.Definitions[kind] = occurrence.Definition{AttemptLimit: plenty, LiveLeases: plenty, GivesUp: w.Met[suite.NeedGivingUp]}
		req.Definitions[occurrence.GiveUpTrigger(kind)] = occurrence.Definition{AttemptLimit: plenty, LiveLeases: plenty}
	}
	return req
}

// withoutLimits returns a claim as a worker sends it that knows nothing of named limits.
func withoutLimits(req occurrence.ClaimOccurrences) occurrence.ClaimOccurrences {
	req.Worker = "worker without limits"
	req.Limits = nil
	return req
}

// claim returns the jobs that have started.
func (w *world) claim(req occurrence.ClaimOccurrences) []*job {
	w.Helper()
	return w.claimOn(w.nextHandle(), req)
}

func (w *world) claimOn(hd *session.Handle, req occurrence.ClaimOccurrences) []*job {
	w.Helper()
	claimed, err := hd.ClaimOccurrences(w.Context(), req)
	w.must("claim", err)
	started := w.enter(req, claimed)
	if len(started) > 0 {
		return started
	}
	if left := w.startable(req, w.now()); len(left) > 0 {
		w.failf("a claim has returned nothing, but the jobs %.300s could start", namesOf(left))
	}
	return nil
}

// enter puts the result of a claim into the books.
func (w *world) enter(req occurrence.ClaimOccurrences, claimed []occurrence.Claimed) (started []*job) {
	w.Helper()
	for _, c := range claimed {
		i := slices.IndexFunc(w.jobs, func(j *job) bool {
			return j.IdempotencyID == c.IdempotencyID && j.Trigger == c.Trigger && j.queue == c.Scope
		})
		if i < 0 {
			w.failf("a claim has returned the unknown job %+v", c)
		}
		started = append(started, w.jobs[i])
	}
	w.note("%s claims %d of %v in %+v, and gets: %s", req.Worker, req.Max, req.Triggers, req.Scope, namesOf(started))
	for i, j := range started {
		if obstacle := w.obstacle(j, w.now(), surely); obstacle != "" {
			w.failf("job %s has started, but %s", j.name, obstacle)
		}
		if claimed[i].LimitKey != j.LimitKey {
			w.failf("job %s has the limit key %q, want %q", j.name, claimed[i].LimitKey, j.LimitKey)
		}
		w.start(j, claimed[i].Lease, w.now().Add(req.Lease), w.now())
	}
	return started
}

func namesOf(jobs []*job) string {
	names := make([]string, len(jobs))
	for i, j := range jobs {
		names[i] = j.name
	}
	return strings.Join(names, " ")
}

// drain claims until nothing is left that can start.
func (w *world) drain(req occurrence.ClaimOccurrences) (all []*job) {
	w.Helper()
	for {
		started := w.claim(req)
		if len(started) == 0 {
			return all
		}
		all = append(all, started...)
	}
}

// expect starts all jobs of some kinds that can start, and wants exactly these, in any order.
func (w *world) expect(names string, kinds ...string) {
	w.Helper()
	w.expectOf(w.request(allQueues, plenty, kinds...), names)
}

func (w *world) expectOf(req occurrence.ClaimOccurrences, names string) {
	w.Helper()
	got := slices.Sorted(strings.FieldsSeq(namesOf(w.drain(req))))
	if want := slices.Sorted(strings.FieldsSeq(names)); !slices.Equal(got, want) {
		w.failf("the jobs %v have started, want %v", got, want)
	}
}

// expectCount is like expect where the store has a choice.
func (w *world) expectCount(want int) []*job {
	w.Helper()
	started := w.drain(w.request(allQueues, plenty))
	if len(started) != want {
		w.failf("the jobs %.300s have started, want %d", namesOf(started), want)
	}
	return started
}

// deploy changes the limits in the code. A new worker brings them to the store, and claims nothing.
func (w *world) deploy(limits deployment) {
	w.Helper()
	w.note("deploy %+v", limits)
	w.deployments++
	w.books.deploy(limits)
	w.claim(w.request(tenant("without jobs"), 1))
}

// holds reports whether the store has accepted a request under the job's lease. It fails unless the books allow that answer.
func (w *world) holds(j *job, verb string, err error) bool {
	w.Helper()
	w.note("%s %s: %v", verb, j.name, err)
	isLost := model.Is[*occurrence.LeaseLostError](err)
	switch {
	case j.isFinished && !isLost:
		w.failf("%s the cancelled job %s: want a lost lease, got %v", verb, j.name, err)
	case isLost && !j.isFinished && !j.mayBeVoided:
		w.failf("job %s has lost its lease, but no job has taken its place", j.name)
	case !isLost:
		w.must(verb, err)
	}
	return !isLost
}

// settles is like holds for a request that ends an attempt.
func (w *world) settles(j *job, verb string, err error) bool {
	w.Helper()
	j.isClaimed = false
	return w.holds(j, verb, err)
}

func (w *world) renew(j *job) bool {
	w.Helper()
	_, err := w.nextHandle().RenewLease(w.Context(), occurrence.RenewLease{Scope: j.queue, Lease: j.lease, Length: leaseLength})
	if !w.holds(j, "renew", err) {
		return false
	}
	j.leaseUntil = w.now().Add(leaseLength)
	if excess := w.excess(j, w.now()); excess != "" {
		w.failf("after the renewal of job %s, %s", j.name, excess)
	}
	return true
}

func (w *world) complete(jobs ...*job) {
	w.Helper()
	for _, j := range jobs {
		_, err := w.nextHandle().CompleteOccurrence(w.Context(), occurrence.CompleteOccurrence{Scope: j.queue, Lease: j.lease})
		if w.settles(j, "complete", err) {
			j.isFinished = true
		}
	}
}

func (w *world) fail(j *job, delay time.Duration) {
	w.Helper()
	_, err := w.nextHandle().FailOccurrence(w.Context(), occurrence.FailOccurrence{Scope: j.queue, Lease: j.lease, Delay: delay})
	if w.settles(j, "fail", err) {
		j.dueAt = w.now().Add(delay)
	}
}

// quarantine lets a job fail for ever. Its compensation is called undo-NAME.
func (w *world) quarantine(j *job) {
	w.Helper()
	_, err := w.nextHandle().FailOccurrence(w.Context(), occurrence.FailOccurrence{Scope: j.queue, Lease: j.lease, Never: true})
	if !w.settles(j, "quarantine", err) {
		return
	}
	j.isFinished = true
	compensation := &job{Record: j.Record, name: "undo-" + j.name, queue: j.queue}
	compensation.Trigger = occurrence.GiveUpTrigger(j.Trigger)
	w.jobs = append(w.jobs, compensation)
}

// release postpones a job. It also throttles the limit, unless that is the zero value.
func (w *world) release(j *job, delay time.Duration, limit occurrence.LimitDefinition) {
	w.Helper()
	_, err := w.nextHandle().ReleaseOccurrence(w.Context(), occurrence.ReleaseOccurrence{Scope: j.queue, Lease: j.lease, Delay: delay, Throttles: limit.Name})
	if !w.settles(j, fmt.Sprintf("throttle %s for %v, and release", cmp.Or(limit.Name, "nothing"), delay), err) {
		return
	}
	if limit != noLimit {
		delay = min(delay, occurrence.MaxThrottle)
		w.pause(j.counterIn(limit), w.now().Add(delay))
	}
	j.dueAt = w.now().Add(delay)
}

// noLimit lets [world.release] throttle nothing.
var noLimit occurrence.LimitDefinition

func (w *world) cancel(j *job) {
	w.Helper()
	w.note("cancel %s", j.name)
	_, err := w.nextHandle().CancelOccurrence(w.Context(), occurrence.CancelOccurrence{Scope: j.queue, ID: j.id(), Operator: "ann"})
	w.must("cancel", err)
	j.isFinished = true
}

// expire ends the leases of a worker, as an operator does who knows that it is dead.
func (w *world) expire(worker string) {
	w.Helper()
	w.note("expire %s", worker)
	_, err := w.nextHandle().ExpireWorker(w.Context(), occurrence.ExpireWorker{Scope: allQueues, Worker: worker})
	w.must("expire a worker", err)
	for _, j := range w.jobs {
		if j.isRunning(w.now()) && j.lease.Worker == worker {
			j.leaseUntil = w.now()
		}
	}
}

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
