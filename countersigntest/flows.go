package countersigntest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
)

// These limits make a test fail that would otherwise never end.
const (
	mostRuns      = 2_000          // of one flow in one call
	mostRounds    = 500            // of one flow in one call; RunFlowsFor allows more if they let time pass
	mostIdleRuns  = 3              // in a row that fail, and store neither an attempt nor an outcome
	mostIdleStops = 1_000          // of the clock for other jobs, while no flow has a time to wait for
	mostTickStops = 400            // of the clock for one schedule: a year of a daily one
	longestDoubt  = 24 * time.Hour // after a call can't be under way any more
)

// RunFlows runs the worker's jobs, and moves the clock from one due time to the next, until each flow has ended or waits for a signal.
// So sleeps, retries and the pauses between rounds pass at once. It stops before any timeout of an Await or a First, so a signal that
// you send next is in time.
//
// It returns the flows that have not ended. Their WaitsFor says why. The test fails if a flow is held, has no handler, or has a call
// that stays in doubt. To look at such a flow, use [Work]. All this concerns only the queues that the worker serves.
//
// If w belongs to an app.Service, the service's other workers run too, except those that handle no flow.
func (d *Database[S]) RunFlows(w *occurrence.Worker) (unfinished []occurrence.Occurrence) {
	d.t.Helper()
	m := newMover(d.t, d, w)
	for m.work() {
		m.checkRuns()
		next := earliest(m.due.flow, m.due.job)
		reachesTimeout := !m.due.timeout.IsZero() && !next.Before(m.due.timeout)
		if m.due.flow.IsZero() || reachesTimeout {
			break
		}
		d.Set(next)
	}
	return m.unfinished()
}

// RunFlowsFor is like [Database.RunFlows], but lets exactly so much time pass. Timeouts within that time fire. Use it to stop in the
// middle of a sleep, to let only one timeout fire, and for flows that never end: to test three rounds of a monthly
// subscription, let three months pass.
//
// The clock also stops at the ticks of each schedule, up to 400 of them. The later ones count as missed, as after an outage.
func (d *Database[S]) RunFlowsFor(w *occurrence.Worker, length time.Duration) (unfinished []occurrence.Occurrence) {
	d.t.Helper()
	end := d.Now().Add(length)
	m := newMover(d.t, d, w)
	ticks := tickStops{}
	for m.work() && d.Now().Before(end) {
		m.checkIdleRounds()
		tick := ticks.next(storeOf(d.t, w), d.Now())
		d.Set(earliest(m.due.flow, m.due.timeout, m.due.job, tick, end))
	}
	return m.unfinished()
}

// FinishFlows is like [Database.RunFlows], but lets all timeouts fire, and returns when all flows have ended. Then Wait of a flow
// returns at once. The test also fails if a flow would wait for ever, or is in another queue, of which no worker has ever claimed a job.
func (d *Database[S]) FinishFlows(w *occurrence.Worker) {
	d.t.Helper()
	m := newMover(d.t, d, w)
	for idleStops := 0; m.work() && len(m.flows) > 0; {
		m.checkRuns()
		if earliest(m.due.flow, m.due.timeout).IsZero() { // only another job can still send a signal
			idleStops++
		}
		next := earliest(m.due.flow, m.due.timeout, m.due.job)
		if next.IsZero() || idleStops > mostIdleStops {
			d.t.Fatalf("countersigntest: these flows would wait for ever:%s", listWaits(m.flows))
		}
		d.Set(next)
	}
	m.checkOtherQueues()
}

// tickStops has the ticks of each schedule that the clock was asked to stop at.
type tickStops map[scheduleKey][]time.Time

type scheduleKey struct {
	queue countersign.Scope
	id    string
}

// next returns the first tick after now of the schedules that have stops left, or zero.
func (stops tickStops) next(store flowStore, now time.Time) (first time.Time) {
	store.t.Helper()
	for _, queue := range store.queues(store.scope) {
		schedules, err := store.db.ListSchedules(store.t.Context(), queue)
		store.must("list the schedules", err)
		for _, schedule := range schedules {
			tick, err := schedule.Next()
			store.must("find the next tick of a schedule", err)
			if !tick.After(now) {
				continue
			}
			key := scheduleKey{queue, schedule.ID}
			stops[key] = slices.CompactFunc(append(stops[key], tick), time.Time.Equal)
			if len(stops[key]) <= mostTickStops {
				first = earliest(first, tick)
			}
		}
	}
	return first
}

// A clock is the [Database] of any store.
type clock interface {
	Now() time.Time
	Advance(by time.Duration)
}

// A mover runs the flows of a worker for one call of a [Database], which moves the clock between its passes.
type mover struct {
	t      testing.TB
	clock  clock
	worker *occurrence.Worker

	progress map[string]progress // by the ids of the flows that have run in this call

	// These are as of the last pass.
	flows    []storedJob // the unfinished ones
	due      dueTimes
	isKilled bool
}

// dueTimes are the next times at which something happens by itself. Each is zero if there is none.
type dueTimes struct {
	flow    time.Time // a flow begins, or goes on after a sleep, a back-off, a lease, a rate limit or a pause
	timeout time.Time // of an Await or a First
	job     time.Time // another job is due
}

// progress tells whether a flow gets anywhere.
type progress struct {
	runs     int // without those that only look again for what the flow waits for
	idleRuns int // see [mostIdleRuns]
	rounds   int // how many it has ended since its first run
	round    int // the number of its current one
	writes   int // how many steps, attempts and outcomes it has stored in that
}

func newMover(t testing.TB, c clock, w *occurrence.Worker) *mover {
	return &mover{t: t, clock: c, worker: w, progress: map[string]progress{}}
}

// work makes one pass: it runs what is due, and finds out what is due next. It returns false if the test has killed the process.
func (m *mover) work() (isAlive bool) {
	m.t.Helper()
	m.flows = nil
	m.due = dueTimes{}
	left := m.runWorkers()
	if m.isKilled {
		return false
	}
	for _, backlog := range left {
		m.noteDue(m.due.of(backlog.Trigger), backlog.NextAt)
	}
	store := storeOf(m.t, m.worker)
	for _, job := range store.list(store.scope, occurrence.Waiting, occurrence.InProgress) {
		if jobstep.IsFlow(job.Trigger) {
			m.checkFlow(store, job, left)
			m.flows = append(m.flows, job)
		}
		m.noteJob(job)
		if job.State == occurrence.InProgress && slices.ContainsFunc(left, isOfFlows) { // it can have their place in a named limit
			m.noteDue(&m.due.flow, job.LeaseUntil)
		}
	}
	return true
}

// noteRun follows a run after which a flow has not completed.
func (m *mover) noteRun(flow storedJob) {
	m.t.Helper()
	if step, found := flow.find(isLockedOut); found { // each further attempt would wait for seconds of real time
		m.t.Fatalf("countersigntest: %s of %s waits for its own transaction, in which it must use only its tx: %s", describeStep(step.Round, step.Name), flow, step.LastError)
	}
	p := m.progress[flow.ID]
	round := flow.history.Round.Number
	writes := flow.countWrites()
	hasAdvanced := round != p.round || writes != p.writes
	if isRecheck := !hasAdvanced && flow.wait().Missing > 0; !isRecheck {
		p.runs++
	}
	p.idleRuns++
	_, isInDoubt := flow.callInDoubt()
	isThrottled := strings.Contains(flow.LastError, jobstep.StillThrottled) // more time can end a throttle
	if hasAdvanced || flow.LastError == "" || isInDoubt || isThrottled || !flow.EndedAt.IsZero() {
		p.idleRuns = 0
	}
	if p.round > 0 {
		p.rounds += max(round-p.round, 0)
	}
	p.round = max(round, p.round) // the failed runs of a pass come first
	p.writes = writes
	m.progress[flow.ID] = p
	if p.idleRuns >= mostIdleRuns && flow.HeldSince.IsZero() {
		m.t.Fatalf("countersigntest: %s fails again and again, and gets no further: %s", flow, flow.LastError)
	}
}

// isLockedOut reports whether a Tx has failed with SQLite's error for a second writer. Jobs run one at a time here, so the first writer is
// the step itself.
func isLockedOut(step flowstore.Step) bool {
	return step.Kind == flowstore.KindTx && strings.Contains(step.LastError, "database is locked")
}

func (m *mover) noteJob(job storedJob) {
	wait := job.wait()
	switch {
	case job.State == occurrence.InProgress:
		m.noteDue(m.due.of(job.Trigger), job.LeaseUntil)
	case wait.Missing > 0 && !wait.IsFirst: // its children wake it
	case wait.Missing > 0, wait.Signal != "": // its DueAt can be a recheck, at which nothing would happen
		if timeout := job.timeout(); timeout.After(m.clock.Now()) {
			m.due.timeout = earliest(m.due.timeout, timeout)
		}
	default:
		m.noteDue(m.due.of(job.Trigger), job.DueAt)
	}
}

func (m *mover) noteDue(next *time.Time, at time.Time) {
	if at.After(m.clock.Now()) { // otherwise something else than the time holds it back
		*next = earliest(*next, at)
	}
}

// of returns the time that the jobs of a trigger count for.
func (d *dueTimes) of(trigger string) *time.Time {
	if jobstep.IsFlow(trigger) {
		return &d.flow
	}
	return &d.job
}

func isOfFlows(b occurrence.Backlog) bool { return jobstep.IsFlow(b.Trigger) }

// checkFlow fails the test if an unfinished flow needs a person. One that did so before this call gets another run first, because the
// test may have deployed other code.
func (m *mover) checkFlow(store flowStore, flow storedJob, left []occurrence.Backlog) {
	m.t.Helper()
	isDue := flow.State == occurrence.Waiting && !flow.DueAt.After(m.clock.Now())
	hasHandler := slices.ContainsFunc(left, func(b occurrence.Backlog) bool { return b.Trigger == flow.Trigger })
	if isDue && !hasHandler && flow.OrderKey == "" {
		m.t.Fatalf("countersigntest: %s is due, and the worker does not run it: call the flow's Handle with a worker on this database", flow)
	}
	if m.progress[flow.ID].runs == 0 {
		return
	}
	if !flow.HeldSince.IsZero() {
		m.t.Fatalf("countersigntest: %s: %s", flow, flow.LastError)
	}
	step, isInDoubt := flow.callInDoubt()
	if !isInDoubt {
		return
	}
	switch call := store.readCall(step); {
	case call.Terms.Effect == ack.ExternalWithoutLookup:
		m.t.Fatalf("countersigntest: %s waits for an operator: the call of %s is in doubt, and has no look-up: %s", flow, describeStep(step.Round, step.Name), call.Reason)
	case m.clock.Now().Sub(call.DeliveryEnds) > longestDoubt:
		m.t.Fatalf("countersigntest: %s waits for an operator: the call of %s is in doubt, and its look-up keeps failing", flow, describeStep(step.Round, step.Name))
	}
}

// checkRuns fails the test if a flow seems to have no end.
func (m *mover) checkRuns() {
	m.t.Helper()
	for _, flow := range m.flows {
		switch p := m.progress[flow.ID]; {
		case p.rounds >= mostRounds:
			m.checkIdleRounds()
			m.t.Fatalf("countersigntest: %s has not ended after %d rounds, and waits for %s: for a flow without an end, use RunFlowsFor", flow, mostRounds, flow.WaitsFor)
		case p.runs > mostRuns:
			m.t.Fatalf("countersigntest: %s has not ended after %d runs, and waits for %s: for a flow without an end, use RunFlowsFor", flow, mostRuns, flow.WaitsFor)
		}
	}
}

// checkIdleRounds fails the test if only the pause between rounds moves the clock for a flow. A month would take millions of them.
func (m *mover) checkIdleRounds() {
	m.t.Helper()
	for _, flow := range m.flows {
		if min(m.progress[flow.ID].rounds, flow.history.Round.Idle) >= mostRounds {
			m.t.Fatalf("countersigntest: %s has continued %d times in a row without waiting: check that each round sleeps or waits, "+
				"and that the time which it waits for moves on", flow, mostRounds)
		}
	}
}

func (m *mover) unfinished() (all []occurrence.Occurrence) {
	for _, flow := range m.flows {
		all = append(all, flow.Occurrence)
	}
	return all
}

func listWaits(flows []storedJob) string {
	lines := make([]string, len(flows))
	for i, flow := range flows {
		what := flow.WaitsFor
		if what == "" {
			what = "its order key, a limit or the end of a pause"
		}
		lines[i] = fmt.Sprintf("%s waits for %s", flow, what)
	}
	return indent(lines)
}

// indent returns the first lines of a list, for the end of a message.
func indent(lines []string) string {
	const most = 20
	if len(lines) > most {
		lines = append(lines[:most:most], fmt.Sprintf("and %d more", len(lines)-most))
	}
	return "\n\t" + strings.Join(lines, "\n\t")
}

// earliest returns the earliest of the times that are not zero, or zero.
func earliest(times ...time.Time) (first time.Time) {
	for _, at := range times {
		if first.IsZero() || (!at.IsZero() && at.Before(first)) {
			first = at
		}
	}
	return first
}

// flowWorkers returns w, and the other workers of its service that were given a flow. A worker that has only jobs is
// left to the test, which may not want to run them.
func flowWorkers(w *occurrence.Worker) []*occurrence.Worker {
	all := []*occurrence.Worker{w}
	if w == nil { // RunDue returns the error
		return all
	}
	for _, sibling := range jobstep.WorkerOf(w).Siblings {
		if carried := jobstep.WorkerOf(sibling); len(carried.Flows) > 0 || carried.Err != nil {
			all = append(all, sibling)
		}
	}
	return all
}

// runWorkers runs what is due, and returns the due jobs that could not begin. One worker can start or wake a flow of
// another, so the workers run round-robin until each has been drained since the last job. The followers of their
// service catch up before the first job, and after each turn that has run one.
func (m *mover) runWorkers() []occurrence.Backlog {
	m.t.Helper()
	workers := flowWorkers(m.worker)
	left := make([][]occurrence.Backlog, len(workers))
	m.catchUp()
	for turn, drained := 0, 0; drained < len(workers); turn++ {
		if turn > mostRuns*len(workers) {
			m.t.Fatalf("countersigntest: the workers have woken each other %d times while the clock stood still: "+
				"check that each round of a flow sleeps, or waits for something that takes time", mostRuns)
		}
		i := turn % len(workers)
		handled, err := runDue(m.t, workers[i])
		if len(workers) > 1 && errors.Is(err, jobstep.ErrNoHandlers) { // the other workers have all the handlers
			err = nil
		}
		checkRunError(m.t, err)
		m.isKilled = errors.Is(err, errKilled)
		if m.isKilled {
			return nil
		}
		for _, job := range slices.Concat(handled.Failed, handled.Postponed) {
			if jobstep.IsFlow(job.Trigger) {
				m.noteRun(withHistory(m.t, job))
			}
		}
		left[i] = handled.Left
		switch {
		case len(handled.Done)+len(handled.Failed)+len(handled.Postponed) == 0:
			drained++
		case m.catchUp():
			drained = 0
		default:
			drained = 1
		}
	}
	return slices.Concat(left...)
}

// catchUp runs the observers and projections of the worker's service, and reports whether they have had work.
func (m *mover) catchUp() bool {
	m.t.Helper()
	if m.worker == nil {
		return false
	}
	drain := jobstep.WorkerOf(m.worker).CatchUp
	return drain != nil && drainWatched(m.t, drain)
}

// A roundGuard ends a call of RunDue in which a flow continues for ever. A round that has taken a signal or has waited for a child needs
// no pause, so such a flow can always be due, although the clock stands still.
type roundGuard struct {
	mu      sync.Mutex
	rounds  map[flowstore.Ref]int // that have ended in the latest call
	stop    context.CancelFunc    // ends that call
	mistake string
}

// guardsMu lets several goroutines call [Work] with one worker.
var guardsMu sync.Mutex

// guardOf returns the guard that watches a worker's flows. It stays with the worker, because other goroutines may be running that.
func guardOf(w *occurrence.Worker) *roundGuard {
	guard := &roundGuard{}
	if w == nil {
		return guard
	}
	guardsMu.Lock()
	defer guardsMu.Unlock()
	hooks := jobstep.WorkerOf(w)
	if earlier, isGuarded := hooks.Watcher.(*roundGuard); isGuarded {
		return earlier
	}
	if hooks.Watcher == nil {
		hooks.Watcher = guard
	}
	return guard
}

// runDue is RunDue of a worker whose runs the guard is told of.
func (g *roundGuard) runDue(t testing.TB, w *occurrence.Worker) (occurrence.Handled, error) {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	g.mu.Lock()
	g.rounds = map[flowstore.Ref]int{}
	g.stop = stop
	g.mu.Unlock()

	handled, err := w.RunDue(ctx)

	g.mu.Lock()
	defer g.mu.Unlock()
	g.rounds = nil
	if g.mistake != "" {
		t.Fatalf("countersigntest: %s", g.mistake)
	}
	return handled, err
}

// AfterRun implements [jobstep.Watcher].
func (g *roundGuard) AfterRun(f jobstep.Function, _ bool, _ []byte) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if f.Step != flowstore.ContinuedName || g.rounds == nil {
		return
	}
	flow := refOf(f)
	g.rounds[flow]++
	if g.rounds[flow] > mostRounds {
		const text = "%s has continued %d times while the clock stood still: check that each round sleeps, or waits for something that takes time"
		g.mistake = fmt.Sprintf(text, describeFlow(flow), mostRounds)
		g.stop()
	}
}

// BeforeStep implements [jobstep.Watcher].
func (*roundGuard) BeforeStep(jobstep.Function, bool) {}

// AfterFunction implements [jobstep.Watcher].
func (*roundGuard) AfterFunction(jobstep.Function, any) {}

// checkOtherQueues fails the test if a flow waits in a queue that nobody serves, as one does that was started without its Scope. A
// queue outside of the worker's scope counts as served once any worker has claimed a job of it.
func (m *mover) checkOtherQueues() {
	m.t.Helper()
	if m.isKilled {
		return
	}
	store := storeOf(m.t, m.worker)
	served := store.queues(store.scope)
	var lines []string
	for _, queue := range store.queues(countersign.Scope{}) {
		if slices.Contains(served, queue) {
			continue
		}
		jobs := store.listQueue(queue, "")
		if slices.ContainsFunc(jobs, storedJob.wasClaimed) {
			continue
		}
		for _, job := range jobs {
			if jobstep.IsFlow(job.Trigger) && job.State == occurrence.Waiting {
				lines = append(lines, fmt.Sprintf("flow %q with id %q in %s", job.ref().Name, job.IdempotencyID, describeQueue(queue)))
			}
		}
	}
	if len(lines) > 0 {
		m.t.Fatalf("countersigntest: these flows have not begun, because the worker serves only %s:%s\n"+
			"Start them with another Scope, or widen that of the worker. If another worker serves them, call Work with that one first.",
			describeQueue(store.scope), indent(lines))
	}
}

// wasClaimed reports whether a worker has had the job. A cancellation raises the epoch too.
func (j storedJob) wasClaimed() bool {
	return j.Attempt > 0 || (j.Epoch > 0 && j.State != occurrence.Cancelled)
}

// describeQueue names a queue, or all queues of an event store.
func describeQueue(scope countersign.Scope) string {
	switch {
	case scope == countersign.DefaultScope():
		return "the default queue"
	case scope.Application:
		return fmt.Sprintf("the application's queue of event store %q", scope.EventStore)
	case scope.Namespace == "":
		return fmt.Sprintf("the queues of event store %q", scope.EventStore)
	}
	return fmt.Sprintf("the queue of namespace %q in event store %q", scope.Namespace, scope.EventStore)
}
