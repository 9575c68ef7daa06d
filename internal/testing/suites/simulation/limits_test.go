package simulation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
)

// hasLimits reports whether the history is one of named limits. It has nothing else.
func (w *world) hasLimits() bool {
	return isSeedOfLimits(w.seed) && (w.fault == none || w.fault == forgetsPlaces)
}

func isSeedOfLimits(seed uint64) bool { return seed%32 == 7 && seed%serviceEvery != 0 }

const (
	providerLimit = "provider"
	endpointLimit = "endpoint" // per key
	meterLimit    = "meter"

	faultyJobs = 24
	calmJobs   = 12

	// promptly is how long a job that could start may wait, once nothing goes wrong. It is less than a lease and than the pause between
	// two polls, so a worker must have been told.
	promptly = 400 * time.Millisecond
)

var (
	limitNames   = []string{providerLimit, endpointLimit, meterLimit}
	limitedStore = countersign.Scope{EventStore: "market"}
	sellers      = []countersign.Scope{seller("ann"), seller("bob")}
	limitKeys    = []string{"", "paid", "paid", "ann"}
)

func seller(name string) countersign.Scope {
	return countersign.Namespace{EventStore: limitedStore.EventStore, Name: name}.Scope()
}

// A version is what one deployment of the program says about limits.
type version struct {
	limits    map[string]occurrence.LimitOptions
	kinds     map[string][]string
	unlimited []string // the kinds without a concurrency of their own
}

func newVersion(providerPlaces, endpointPlaces int, unlimited []string, ofDigests ...string) *version {
	return &version{
		limits: map[string]occurrence.LimitOptions{
			providerLimit: {Concurrency: providerPlaces},
			endpointLimit: {Concurrency: endpointPlaces, RateLimit: occurrence.RateLimit{Count: 4, Period: time.Second, Burst: 3}, PerKey: true},
			meterLimit:    {RateLimit: occurrence.RateLimit{Count: 5, Period: time.Second, Burst: 2}},
		},
		kinds:     map[string][]string{"invoice": {providerLimit, endpointLimit}, "webhook": {endpointLimit, meterLimit}, "digest": ofDigests, "reset": ofDigests},
		unlimited: unlimited,
	}
}

var versions = []*version{
	newVersion(3, 2, []string{"invoice", "digest"}, meterLimit),
	newVersion(2, 1, []string{"webhook", "digest"}, meterLimit, providerLimit),
}

func (v *version) limit(name string) *occurrence.Limit {
	return occurrence.NewLimit(name, v.limits[name])
}

func (v *version) job(kind string) *occurrence.Job[string] {
	options := occurrence.JobOptions{Attempts: 1000, Backoff: func(int) time.Duration { return 100 * time.Millisecond }}
	if slices.Contains(v.unlimited, kind) {
		options.Concurrency = occurrence.Unlimited
	}
	for _, name := range v.kinds[kind] {
		options.Limits = append(options.Limits, v.limit(name))
	}
	return occurrence.Define[string](kind, options)
}

// roles are the kinds of the workers. Kinds share limits within a process, and between processes.
var roles = [][]string{{"invoice"}, {"webhook", "digest", "reset"}}

// runLimits has two parts. In the first, workers, producers and an operator meet all faults, and the program is deployed. In the second,
// nothing goes wrong, and no job may wait that could start, not even behind the backlog of another kind. The books check each commit of both.
func (w *world) runLimits(ctx context.Context) {
	ctx, w.giveUp = context.WithCancel(ctx)
	defer w.giveUp()
	current := w.roll("version", len(versions))
	w.limits = newLimitBooks(versions[current])
	w.confirm(ctx, versions[current])
	workers := w.startStaff(ctx, versions[current])

	var others sync.WaitGroup
	others.Go(func() { w.recordLimited(ctx, "faulty", faultyJobs) })
	others.Go(func() { w.changeLimits(ctx, 4) })
	others.Go(func() { w.cancelLimited(ctx, 3) })
	others.Go(func() { w.renewLate(ctx, 4) })
	for range 2 {
		workers = w.deploy(ctx, workers, versions[current], versions[1-current])
		current = 1 - current
	}
	others.Wait()
	w.calm.Store(true)
	workers.stop()
	time.Sleep(pause + latency) // requests that are under way arrive

	w.show("nothing goes wrong any more")
	workers = w.startStaff(ctx, versions[current])
	w.awaitLimited(ctx, time.Hour) // workers run the jobs that have lost leases alone, so these can wait
	w.limits.change(func() { w.limits.passes = map[queueKind]map[string]int{} })
	others.Go(func() { w.recordLimited(ctx, "calm", calmJobs) })
	others.Go(func() { w.changeLimits(ctx, 2) })
	others.Go(func() { w.cancelLimited(ctx, 1) })
	time.Sleep(promptly)
	w.awaitLimited(ctx, promptly)
	others.Wait()
	w.awaitLimited(ctx, promptly)
	w.recordBacklog(ctx)
	w.awaitLimited(ctx, promptly)
	workers.stop()
	time.Sleep(2 * pause) // groups without their callers go on
	if violations, err := storeadmin.Verify(context.WithoutCancel(ctx), w.db.Store, nil); err != nil || len(violations) > 0 {
		w.fail("verify: %+v, %v", violations, err)
	}
}

// deploy lets new workers begin beside the old ones, which must obey the new limits until they stop.
func (w *world) deploy(ctx context.Context, old staff, from, to *version) staff {
	time.Sleep(time.Duration(w.roll("deployment", int(lease))))
	old.retire()
	time.Sleep(pause + latency) // the first claim of an old worker can be under way
	w.show("%+v is deployed", *to)
	w.limits.setVersions(from, to)
	successors := w.startStaff(ctx, to)
	time.Sleep(time.Duration(w.roll("deployment", int(20*latency))))
	w.confirm(ctx, to)
	w.limits.setVersions(to)
	time.Sleep(lease / 2)
	old.stop()
	return successors
}

// confirm lets one more worker of a version begin, without faults and without jobs. From then on, the store surely has that version.
func (w *world) confirm(ctx context.Context, v *version) {
	claim := occurrence.ClaimOccurrences{Scope: seller("nobody"), Worker: fmt.Sprint("worker of ", time.Now()), Limits: map[string][]occurrence.LimitDefinition{}}
	for kind, names := range v.kinds {
		for _, name := range names {
			claim.Limits[kind] = append(claim.Limits[kind], occurrence.LimitDefinition{Name: name, LimitOptions: v.limits[name]})
		}
	}
	if _, err := w.db.ClaimOccurrences(ctx, claim); err != nil && ctx.Err() == nil {
		w.fail("%v", err)
	}
}

// newProcess returns a process with a name of its own.
func (w *world) newProcess(role string) *process {
	link := &network{Driver: engine.DriverOf(w.db.Store), world: w}
	name := fmt.Sprint(role, " ", w.dice.luck(w.seed, role).Uint32())
	return &process{Store: engine.New(link, engineOptions), name: name, network: link}
}

// A staff is the workers of one deployment.
type staff struct {
	retire func() // no worker begins any more. Those that have had a job go on
	stop   func()
}

// startStaff starts a process for each role, and another one after each death.
func (w *world) startStaff(ctx context.Context, v *version) staff {
	ctx, cancel := context.WithCancel(ctx)
	hiring, retire := context.WithCancel(ctx)
	var wg sync.WaitGroup
	for _, kinds := range roles {
		wg.Go(func() {
			for hiring.Err() == nil {
				w.workLimited(ctx, hiring, v, kinds)
			}
		})
	}
	return staff{retire, func() {
		cancel()
		wg.Wait()
	}}
}

// workLimited is the life of a process. It ends with hiring, unless it has had a job, and so has surely stored its limits.
func (w *world) workLimited(ctx, hiring context.Context, v *version, kinds []string) {
	ctx, die := context.WithCancel(ctx)
	defer die()
	keep := context.AfterFunc(hiring, die)
	defer keep()
	p := w.newProcess(kinds[0])
	worker := occurrence.NewWorker(p, limitedStore, occurrence.WorkerOptions{ID: p.name, Concurrency: faultyJobs, Lease: lease, StopTimeout: time.Millisecond, Logger: silent})
	handle := func(attempt context.Context, _ string, job occurrence.Claimed) error {
		keep()
		return w.handleLimited(attempt, ctx, v, job)
	}
	for _, kind := range kinds {
		definition := v.job(kind)
		definition.Handle(worker, handle)
		definition.OnGiveUp(worker, func(attempt context.Context, payload string, job occurrence.Claimed, _ occurrence.Occurrence) error {
			return handle(attempt, payload, job)
		})
	}
	if err := worker.Run(w.named(ctx, p.name)); errors.Is(err, countersign.ErrMalformed) {
		w.fail("%v", err)
		w.giveUp()
	}
}

// handleLimited takes a while, and then ends in any way. After a cancellation it needs time to stop, unless its process ends.
func (w *world) handleLimited(ctx, life context.Context, v *version, job occurrence.Claimed) error {
	b := w.limits
	held := occurrence.Lease{ID: job.ID, Epoch: job.Epoch}
	b.change(func() { b.handlers[held] = true })
	defer b.change(func() { delete(b.handlers, held) })
	if err := runner.Sleep(ctx, time.Duration(w.roll(job.IdempotencyID, int(lease/3)))); err != nil {
		if lost, ok := errors.AsType[*occurrence.LeaseLostError](context.Cause(ctx)); ok && lost.State == occurrence.Cancelled {
			_ = runner.Sleep(life, lease/4)
		}
		return err
	}
	switch outcome := w.roll(job.IdempotencyID, 12); {
	case outcome == 0:
		return errHandler
	case outcome == 1 && job.Trigger == kindOf(job.Trigger):
		return occurrence.Never(errHandler)
	case outcome == 2 || outcome == 3:
		limits := v.kinds[kindOf(job.Trigger)]
		name := limits[w.roll(job.IdempotencyID, len(limits))]
		delay := time.Second << (2 * w.roll(job.IdempotencyID, 2))
		b.change(func() {
			t := throttle{b.counterOf(name, job.IdempotencyID), w.clock().Now().Truncate(time.Microsecond).Add(delay)}
			b.asked[held] = t
			b.postponed[held] = true
			if t.until.After(b.askedUntil[t.counter]) {
				b.askedUntil[t.counter] = t.until
			}
		})
		return v.limit(name).Throttled(delay, errHandler)
	case outcome == 4:
		b.change(func() { b.postponed[held] = true })
		return occurrence.NotYet(time.Duration(1+w.roll(job.IdempotencyID, 500))*time.Millisecond, errHandler)
	}
	return nil
}

// insist repeats a request, each time in a new process, until it is known to be carried out.
func (w *world) insist(ctx context.Context, role string, request func(ctx context.Context, p *process) error) {
	for ctx.Err() == nil {
		p := w.newProcess(role)
		err := request(w.named(ctx, p.name), p)
		if errors.Is(err, countersign.ErrMalformed) {
			w.fail("%s: %v", role, err)
			w.giveUp()
		}
		if err == nil {
			return
		}
	}
}

func (w *world) recordLimited(ctx context.Context, prefix string, count int) {
	kinds := slices.Concat(roles[0], roles[0], roles[0], roles[1])
	for n := range count {
		if n%12 == 0 && n > 0 { // for the next deployment
			time.Sleep(pause)
		}
		id := fmt.Sprint(prefix, " ", n)
		options := occurrence.RecordOptions{
			ID: id, Scope: sellers[w.roll("seller", len(sellers))], LimitKey: limitKeys[w.roll("key", len(limitKeys))], Priority: w.roll("priority", 4) / 3,
		}
		w.recordLimitedJob(ctx, kinds[w.roll("kind", len(kinds))], options)
	}
}

func (w *world) recordLimitedJob(ctx context.Context, kind string, options occurrence.RecordOptions) {
	w.limits.change(func() { w.limits.keys[options.ID] = cmp.Or(options.LimitKey, options.Scope.Namespace) })
	w.insist(ctx, "producer", func(ctx context.Context, p *process) error {
		_, err := versions[0].job(kind).Record(ctx, p, options.ID, &options)
		return err
	})
}

// changeLimits gives limits and keys other values, and takes them back.
func (w *world) changeLimits(ctx context.Context, count int) {
	b := w.limits
	paid := counter{endpointLimit, "paid"}
	choices := []setting{{counter{limit: providerLimit}, true}, {counter{limit: endpointLimit}, true}, {paid, true}, {paid, false}}
	for range count {
		time.Sleep(time.Duration(w.roll("change", int(lease))))
		s := choices[w.roll("setting", len(choices))]
		concurrency := w.roll("concurrency", 4)
		b.change(func() {
			if b.settings[s] == nil {
				b.settings[s] = []int{0}
			}
			b.settings[s] = append(b.settings[s], concurrency)
		})
		w.insist(ctx, "operator", func(ctx context.Context, p *process) error { return s.set(ctx, p, concurrency) })
		w.show("%+v is %d", s, concurrency)
		b.change(func() { b.settings[s] = []int{concurrency} })
	}
}

// set takes the setting back if the concurrency is 0.
func (s setting) set(ctx context.Context, p *process, concurrency int) error {
	if !s.isOverride {
		return p.ConfigureLimitKey(ctx, occurrence.ConfigureLimitKey{EventStore: limitedStore.EventStore, Limit: s.limit, Key: s.key, Concurrency: concurrency})
	}
	names := []string{limitedStore.EventStore, s.limit}
	if s.key != "" {
		names = append(names, s.key)
	}
	_, err := ops.ChangeLimits(ctx, p, ops.LimitsChange{
		Subject: countersign.NewSubject("limit", names...), Concurrency: concurrency, Reset: concurrency == 0, Operator: "operator", Reason: "simulation",
	})
	return err
}

// cancelLimited cancels jobs that are running.
func (w *world) cancelLimited(ctx context.Context, count int) {
	for range count {
		time.Sleep(time.Duration(w.roll("cancellation", int(lease))))
		running := slices.DeleteFunc(w.limits.unfinished(), func(job occurrence.Occurrence) bool { return job.State != occurrence.InProgress })
		if len(running) == 0 {
			continue
		}
		job := running[w.roll("cancellation", len(running))]
		p := w.newProcess("canceller")
		_, err := p.CancelOccurrence(w.named(ctx, p.name), occurrence.CancelOccurrence{Scope: job.Scope, ID: job.ID, Operator: "operator"})
		w.show("job %q is cancelled: %v", job.IdempotencyID, err)
	}
}

// renewLate is a worker that knows nothing of limits, and stalls. It renews its leases after they have ended, and goes on if it may.
func (w *world) renewLate(ctx context.Context, rounds int) {
	const short = lease / 10
	for range rounds {
		time.Sleep(time.Duration(w.roll("stalling", int(lease/2))))
		p := w.newProcess("stalling worker")
		ctx := w.named(ctx, p.name)
		claimed, _ := p.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: limitedStore, Worker: p.name, Max: 2, Lease: short, Wait: lease / 2})
		time.Sleep(short + time.Duration(w.roll("stalling", int(2*short))))
		for _, job := range claimed {
			_, _ = p.RenewLease(ctx, occurrence.RenewLease{Scope: job.Scope, Lease: job.Lease, Length: lease / 2})
		}
		time.Sleep(short)
		for _, job := range claimed {
			_ = job.Complete(ctx, p)
		}
	}
}

// awaitLimited returns when all jobs have ended. A job that could start may wait for so long.
func (w *world) awaitLimited(ctx context.Context, longest time.Duration) {
	const interval, patience = 50 * time.Millisecond, 3 * time.Minute
	waited := map[string]time.Duration{}
	for began := time.Now(); len(w.limits.unfinished()) > 0 && runner.Sleep(ctx, interval) == nil; {
		before := waited
		waited = map[string]time.Duration{}
		for _, job := range w.limits.startable(w.clock().Now()) {
			waited[job] = before[job] + interval
			if waited[job] > longest {
				w.fail("job %q could start, and has waited for %v", job, waited[job])
			}
		}
		if left := w.limits.unfinished(); len(left) > 0 && time.Since(began) > patience {
			w.fail("long after the last fault, job %q is %s", left[0].IdempotencyID, describe(left[0]))
			return
		}
	}
}

// checkLimits is called after each commit that writes jobs.
func (w *world) checkLimits() {
	var all []occurrence.Occurrence
	for _, queue := range sellers {
		page, err := w.db.ListOccurrences(context.Background(), occurrence.ListOccurrences{Scope: queue})
		if err != nil {
			w.fail("%v", err)
		}
		all = append(all, page.Occurrences...)
	}
	if w.print != nil {
		for _, change := range w.limits.changes(all) {
			w.show("%s", change)
		}
	}
	if wrong := w.limits.commit(all, w.clock().Now().Truncate(time.Microsecond)); wrong != "" {
		w.fail("%s", wrong)
	}
}
