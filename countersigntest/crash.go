package countersigntest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
)

// CrashFlows checks that the flows of a scenario survive faults. It runs the scenario twice without a fault, and then once for each of
// these, in each step, undo and child of each round that it has seen:
//
//   - a crash before the step, before a Continue, and before the end of the flow;
//   - a crash after the step's function has returned, before its outcome is stored;
//   - a lost answer of a Step or a Call;
//   - a crash after a Call was recorded, before it was made.
//
// It also crashes after each handler of a flow's OnGiveUp has returned, so that the handler runs again.
//
// The test fails at the first run in which a call is repeated or skipped, or whose steps, ends or books are not those of the run without
// faults. The message names the fault, the step and the difference. There are at most four runs for each step.
//
// The scenario is an ordinary test. It makes a new [Database] with its own t, a worker and fakes, and runs the flows with
// [Database.RunFlows] and its like, or with [Work]. These recover from the fault before they return, so the scenario does not notice it.
// If a Call without a look-up is in doubt, they tell the truth in place of an operator.
//
// The scenario returns its books: any value that shows all effects, such as the payments of your fake bank and the rows of your tables.
// Unexported fields count too. Times and functions don't, nor do the digits of a step's key. If there are several flows, neither does
// the order within a slice. Leave out what a fault may change, such as a count of requests.
func CrashFlows(t testing.TB, scenario func(t testing.TB) (books any)) {
	t.Helper()
	if scenario == nil {
		t.Fatalf("countersigntest: the scenario is nil")
	}
	want := runScenario(t, scenario, &tracker{})

	// What differs between two runs without faults would otherwise be blamed on the first fault.
	again := runScenario(t, scenario, newTracker(want, flowFault{}))
	if difference := want.compare(again); difference != "" {
		t.Fatalf("countersigntest: in a second run without faults, %s\n"+
			"Make all fakes inside the scenario. Steps and books must not depend on the time, on chance, or on the order of a map.", difference)
	}

	for _, fault := range want.faults {
		got := runScenario(t, scenario, newTracker(want, fault))
		if difference := want.compare(got); difference != "" {
			t.Fatalf("countersigntest: with %s, %s\n%s", fault, difference, fault.advice())
		}
	}
}

// A flowFault is the one fault of a run. The zero value is none.
type flowFault struct {
	place
	moment moment
	kind   flowstore.Kind

	// call is which call of the step's function is hit, from 1. It is the last one, because the earlier ones have failed anyway.
	call int
}

// A place is a step, the end of a round, the end of a flow, or its clean-up. It is the same in all runs.
type place struct {
	flow  string // see [flowNames]
	round int
	step  string // [flowstore.ContinuedName] for the end of a round, and empty for that of the flow
}

func (p place) isEnd() bool { return p.step == "" || p.step == flowstore.ContinuedName }

// isAt reports whether a step of the place's flow is the one at the place.
func (p place) isAt(step flowstore.Step) bool { return step.Round == p.round && step.Name == p.step }

func (p place) String() string {
	switch p.step {
	case "":
		return "the end of " + p.flow
	case flowstore.ContinuedName:
		return fmt.Sprintf("the end of round %d of %s", p.round, p.flow)
	case flowstore.CleanUpName:
		return "the OnGiveUp of " + p.flow
	}
	return describeStep(p.round, p.step) + " of " + p.flow
}

// A moment says when a fault happens. A crash after a step's outcome is stored needs none: it is the crash before the next step.
// The same holds after a Continue.
type moment int

const (
	never moment = iota
	beforeStep
	beforeCall
	afterFunction
	lostAnswer
	beforeEnd
)

func (f flowFault) String() string {
	switch f.moment {
	case beforeStep, beforeEnd:
		return fmt.Sprintf("a crash before %s", f.place)
	case beforeCall:
		return fmt.Sprintf("a crash just before the call of %s", f.place)
	case afterFunction:
		return fmt.Sprintf("a crash after %s, before its outcome is stored", f.place)
	case lostAnswer:
		return fmt.Sprintf("a lost answer in %s", f.place)
	case never:
	}
	return "no fault"
}

// advice names the usual mistake that the fault reveals.
func (f flowFault) advice() string {
	switch {
	case f.moment == beforeStep, f.moment == beforeEnd:
		return "The handler runs again after a crash. It must have no effect outside of its steps, and depend only on its input and their outcomes."
	case f.step == flowstore.CleanUpName:
		return "The handler of OnGiveUp runs again after a crash. Make it safe to repeat, or send job.GlobalID as its idempotency key."
	case f.kind == flowstore.KindTx:
		return "The function of a Tx runs again after a crash. It must write only through its tx, and leave other systems to Step and Call."
	case f.kind == flowstore.KindStep:
		return "The function of a Step runs again. It must send the key that it gets, and the other system must honour it. Otherwise use Call."
	}
	return "The function of a Call must send the key that it gets, and the look-up must find exactly the call with that key."
}

// A crashRun is one run of a scenario of [CrashFlows]. It is the scenario's t, which is how [New] and [Work] find it.
//
// # Steps
//
//  1. The [tracker] follows the flows that the worker runs, and at the fault's place takes the process down. From then on the stores
//     refuse each call, and no function of a step begins. So RunDue returns.
//  2. [crashRun.work] brings the process up again, with the same stores and the same worker. The scenario has handed those to its
//     handlers, so it could not go on with others.
//  3. [crashRun.recoverFlow] does for the flow what the passing of time would do, and RunDue is called again.
//  4. When the scenario has returned, its histories and books become a [report].
//
// # Why the clock stands still
//
// If a run waited for the lease, a back-off or the end of a doubt, other flows would overtake the one with the fault, and timeouts
// would fire. Its steps would differ, and nothing would be wrong with the code. So the recovery gives the lease back, wakes the flow
// and settles the doubt instead. Only a look-up that misses a call which may have been made gets real time, because it may be slow.
type crashRun struct {
	testing.TB
	ctx     context.Context
	tracker *tracker
	worker  *occurrence.Worker // that has run last

	ended map[string]endedRounds // by the ids of the flows' jobs

	mu       sync.Mutex
	clocks   []clock // of the scenario's databases
	cleanups []func()
}

// runScenario makes one run. If the test fails in it, it does not return.
func runScenario(t testing.TB, scenario func(testing.TB) any, tracker *tracker) report {
	t.Helper()
	hadFailed := t.Failed()
	ctx, cancel := context.WithCancel(t.Context())
	r := &crashRun{TB: t, ctx: ctx, tracker: tracker, ended: map[string]endedRounds{}}
	result := func() report {
		t.Helper()
		defer func() { // also after Fatal
			t.Helper()
			if t.Failed() && !hadFailed {
				t.Errorf("countersigntest: the test has failed in a run with %s", tracker.fault)
			}
		}()
		defer r.cleanUp()
		defer cancel()
		return r.report(scenario(r))
	}()
	if t.Failed() && !hadFailed {
		t.FailNow()
	}
	return result
}

// Context ends with the run.
func (r *crashRun) Context() context.Context { return r.ctx }

// Cleanup has f called at the end of the run, so that only one database is open at a time.
func (r *crashRun) Cleanup(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cleanups = append(r.cleanups, f)
}

func (r *crashRun) cleanUp() {
	r.mu.Lock()
	if len(r.cleanups) == 0 {
		r.mu.Unlock()
		return
	}
	last := r.cleanups[len(r.cleanups)-1]
	r.cleanups = r.cleanups[:len(r.cleanups)-1]
	r.mu.Unlock()
	defer r.cleanUp() // also if last fails the test
	last()
}

func (r *crashRun) addClock(c clock) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.clocks = append(r.clocks, c)
}

func (r *crashRun) allClocks() []clock {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.clocks
}

// work is RunDue with the run's fault, and the recovery from it.
func (r *crashRun) work(w *occurrence.Worker) (all occurrence.Handled, err error) {
	r.Helper()
	if len(r.allClocks()) == 0 {
		r.Fatalf("countersigntest: the scenario must make a new database, with the t that it gets")
	}
	if w != nil {
		r.worker = w
		hooks := jobstep.WorkerOf(w)
		hooks.Intercept = r.tracker.intercept
		hooks.Watcher = r.tracker
		hooks.ReadsAllRounds = true
	}
	for {
		handled, err := r.tracker.guard.runDue(r, w)
		for _, job := range handled.Postponed {
			r.keepEndedRound(job)
		}
		all.Done = append(all.Done, handled.Done...)
		all.Failed = append(all.Failed, handled.Failed...)
		all.Postponed = append(all.Postponed, handled.Postponed...)
		all.Left = handled.Left
		wasDown, mistake := r.tracker.restart()
		if mistake != "" {
			r.Fatalf("countersigntest: %s", mistake)
		}
		if !wasDown {
			return all, err
		}
		r.recoverFlow()
	}
}

var errAnswerLost = ack.Safe(errors.New("countersigntest: the test has lost the answer"))

// A tracker follows the steps of one [crashRun], and causes its fault. The worker's goroutines call it, so it must not fail the test.
type tracker struct {
	fault flowFault
	guard roundGuard

	mu     sync.Mutex
	names  flowNames
	places []place // in the order in which the run has come to them
	steps  map[place]*trackedStep

	isDown        bool   // the stores refuse each call
	stopsAtCommit bool   // the process goes down after the next commit
	mistake       string // of the user's code, once the tracker has seen one

	victim flowstore.Ref // the flow that the fault has hit; zero before that
	// isRecovering is true from the fault until the step's function is called again, or the victim is past that step. Meanwhile
	// the process goes down after each of the victim's runs, so that no other flow overtakes it.
	isRecovering bool
	lostResult   []byte // with which the victim was about to complete or to continue
}

// A trackedStep is what the tracker knows of a step, whatever the store knows.
type trackedStep struct {
	kind          flowstore.Kind
	key           string
	isLastAttempt bool
	calls         int // of its function

	// These are about the last call.
	effect    effect
	result    any
	hasLooked bool // the look-up has answered since
}

// An effect says whether a call has happened.
type effect int

const (
	noEffect effect = iota
	hadEffect
	mayHaveEffect // the function itself does not know
)

// newTracker returns the tracker of a run that is compared with an earlier one.
func newTracker(earlier report, fault flowFault) *tracker {
	return &tracker{fault: fault, names: flowNames{expected: slices.Clone(earlier.roots)}}
}

func refOf(f jobstep.Function) flowstore.Ref {
	return flowstore.Ref{Scope: f.Scope, Name: f.Flow, ID: f.ID}
}

// track returns the place of a function, and what is known about it. It needs k.mu.
func (k *tracker) track(f jobstep.Function) (place, *trackedStep) {
	at := place{flow: k.names.of(refOf(f)), round: f.Round, step: f.Step}
	if k.steps == nil {
		k.steps = map[place]*trackedStep{}
	}
	if k.steps[at] == nil {
		k.steps[at] = &trackedStep{kind: flowstore.Kind(f.Kind)}
		k.places = append(k.places, at)
	}
	return at, k.steps[at]
}

// hit reports whether the fault happens now, and if so begins it. It needs k.mu.
func (k *tracker) hit(f jobstep.Function, at place, now moment) bool {
	hasHappened := k.victim != flowstore.Ref{}
	if hasHappened || k.fault.place != at || k.fault.moment != now {
		return false
	}
	k.victim = refOf(f)
	k.isDown = now != lostAnswer
	k.isRecovering = now != beforeStep && now != beforeEnd
	return true
}

// BeforeStep implements [jobstep.Watcher].
func (k *tracker) BeforeStep(f jobstep.Function, isLastAttempt bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.isDown {
		return
	}
	at, step := k.track(f)
	step.isLastAttempt = isLastAttempt
	if refOf(f) == k.victim && at != k.fault.place {
		k.isRecovering = false
	}
	k.hit(f, at, beforeStep)
}

// intercept stands in for each function of a step.
func (k *tracker) intercept(f jobstep.Function, do func() error) error {
	if err := k.beginFunction(f); err != nil {
		return err
	}
	return k.endFunction(f, do())
}

func (k *tracker) beginFunction(f jobstep.Function) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.isDown {
		return errKilled
	}
	at, step := k.track(f)
	if f.IsLookUp {
		return nil
	}
	if step.kind == flowstore.KindCall && step.effect == hadEffect {
		k.failLocked("the call of %s would be made twice: it has happened, and its look-up does not find it.\n%s", at, k.fault.advice())
		return errKilled
	}
	if at == k.fault.place {
		k.isRecovering = false
	}
	step.key = f.Key
	step.hasLooked = false
	step.effect = noEffect
	if step.calls+1 == k.fault.call && k.hit(f, at, beforeCall) {
		return errKilled
	}
	step.calls++
	step.effect = mayHaveEffect // also if it panics
	return nil
}

// AfterFunction implements [jobstep.Watcher].
func (k *tracker) AfterFunction(f jobstep.Function, result any) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if _, step := k.track(f); !f.IsLookUp {
		step.result = result
	}
}

// endFunction returns the error that the flow gets in place of the function's.
func (k *tracker) endFunction(f jobstep.Function, err error) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	at, step := k.track(f)
	if f.IsLookUp {
		step.hasLooked = err == nil
		return err
	}
	step.effect = effectOf(err)
	isTarget := step.calls == k.fault.call
	if step.kind == flowstore.KindTx { // a database can run a transaction again, so its calls can't be counted on
		isTarget = step.effect != mayHaveEffect
	}
	switch {
	case isTarget && k.hit(f, at, afterFunction):
		return errKilled
	case isTarget && k.hit(f, at, lostAnswer):
		return errAnswerLost
	}
	return err
}

func effectOf(err error) effect {
	switch {
	case err == nil:
		return hadEffect
	case flow.IsFinal(err), runner.IsNotDone(err):
		return noEffect
	}
	return mayHaveEffect
}

// AfterRun implements [jobstep.Watcher].
func (k *tracker) AfterRun(f jobstep.Function, isEnd bool, result []byte) {
	k.guard.AfterRun(f, isEnd, result)
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.isDown {
		return
	}
	isVictim := refOf(f) == k.victim
	if !isEnd {
		k.stopsAtCommit = isVictim && k.isRecovering
		return
	}
	at, _ := k.track(f)
	if isVictim {
		k.isRecovering = false
	}
	switch {
	case k.hit(f, at, beforeEnd):
		k.lostResult = result
	case isVictim && at == k.fault.place && !bytes.Equal(result, k.lostResult):
		what := "result"
		if at.step == flowstore.ContinuedName {
			what = fmt.Sprint("input for round ", at.round+1)
		}
		k.failLocked("the %s of %s is %.200q before the crash, and %.200q after it.\n%s", what, at.flow, k.lostResult, result, k.fault.advice())
	}
}

// failLocked notes a mistake, and stops the worker. It needs k.mu.
func (k *tracker) failLocked(format string, args ...any) {
	k.mistake = fmt.Sprintf(format, args...)
	k.isDown = true
}

// refusal is what a store asks before each call and each commit.
func (k *tracker) refusal(commits bool) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.isDown {
		return errKilled
	}
	k.isDown = commits && k.stopsAtCommit
	return nil
}

// restart brings the process up again.
func (k *tracker) restart() (wasDown bool, mistake string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	wasDown = k.isDown
	k.isDown = false
	k.stopsAtCommit = false
	return wasDown, k.mistake
}

// hitStep returns the flow that the fault has hit, and what is known about the step.
func (k *tracker) hitStep() (flowstore.Ref, trackedStep) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.victim, *k.steps[k.fault.place]
}

func (k *tracker) endRecovery() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.isRecovering = false
}

// faults returns those that can happen where the run has been. It needs k.mu.
func (k *tracker) faults() (all []flowFault) {
	for _, at := range k.places {
		step := k.steps[at]
		for _, m := range momentsOf(at, step) {
			all = append(all, flowFault{place: at, moment: m, kind: step.kind, call: step.calls})
		}
	}
	return all
}

func momentsOf(at place, step *trackedStep) []moment {
	switch {
	case at.isEnd():
		return []moment{beforeEnd}
	case at.step == flowstore.CleanUpName: // a crash before it has nothing to repeat
		return []moment{afterFunction}
	case step.calls == 0:
		return []moment{beforeStep}
	case step.kind == flowstore.KindCall:
		return []moment{beforeStep, beforeCall, afterFunction, lostAnswer}
	case step.kind == flowstore.KindStep && !step.isLastAttempt: // else the lost answer would rightly use up its attempts
		return []moment{beforeStep, afterFunction, lostAnswer}
	}
	return []moment{beforeStep, afterFunction}
}

const (
	operator = "countersigntest"

	// muchLater changes each part of a date and a time, and the weekday.
	muchLater = 400*24*time.Hour + 13*time.Hour + time.Minute + time.Second
)

// recoverFlow makes the flow that the fault has hit due again, after the process has been down.
func (r *crashRun) recoverFlow() {
	r.Helper()
	store := storeOf(r, r.worker)
	ref, tracked := r.tracker.hitStep()
	victim := store.read(ref)
	step, isStored := victim.find(r.tracker.fault.isAt)
	switch {
	case r.tracker.fault.step == flowstore.CleanUpName:
		read := occurrence.ReadOccurrence{Scope: victim.Scope, ID: flowstore.CleanUpOf(victim.Occurrence)}
		cleanUp, err := store.db.ReadOccurrence(r.ctx, read)
		store.must("read the clean-up of a flow", err)
		r.endLease(store, cleanUp)
	case victim.State == occurrence.InProgress:
		r.replayLater(victim)
		r.endLease(store, victim.Occurrence)
	case !isStored, step.Outcome != nil, !victim.HeldSince.IsZero():
		r.tracker.endRecovery()
	case step.IsInDoubt():
		r.settleDoubt(store, victim, step, tracked)
	default: // it waits for the step's next attempt
		r.tracker.endRecovery()
		_, err := store.db.WakeOccurrence(r.ctx, occurrence.WakeOccurrence{Scope: victim.Scope, ID: victim.ID})
		store.must("wake a flow", err)
	}
}

func (r *crashRun) endLease(store flowStore, job occurrence.Occurrence) {
	r.Helper()
	lease := occurrence.Lease{ID: job.ID, Epoch: job.Epoch}
	_, err := store.db.ReleaseOccurrence(r.ctx, occurrence.ReleaseOccurrence{Scope: job.Scope, Lease: lease})
	store.must("end the lease of the crashed worker", err)
}

// replayLater fails the test if the handler would not match the flow's history after a long outage. It runs no step.
func (r *crashRun) replayLater(victim storedJob) {
	r.Helper()
	r.advance(muchLater)
	all, err := flow.Check(r.ctx, r.worker)
	r.advance(-muchLater)
	if err != nil {
		r.Fatalf("countersigntest: replay the flows: %v", err)
	}
	for _, held := range all {
		if (flowstore.Ref{Scope: held.Scope, Name: held.Flow, ID: held.ID}) == victim.ref() {
			r.Fatalf("countersigntest: the handler of %s does something else when it runs again at a later time: %s\n"+
				"Read the time, random values and all that can change inside a step.", victim, held.Reason)
		}
	}
}

func (r *crashRun) advance(by time.Duration) {
	for _, c := range r.allClocks() {
		c.Advance(by)
	}
}

// settleDoubt follows a run after which the call that the fault has hit is in doubt.
func (r *crashRun) settleDoubt(store flowStore, victim storedJob, step flowstore.Step, tracked trackedStep) {
	r.Helper()
	call := store.readCall(step)
	hasLookUp := call.Terms.Effect != ack.ExternalWithoutLookup
	switch {
	case tracked.effect == noEffect && (tracked.hasLooked || !hasLookUp): // a look-up that says so is right, and would be believed later
		_, err := ack.Resolve(r.ctx, store.db, ack.Resolution{Record: call, Operator: operator, Absent: true})
		store.must("say that a call has not happened", err)
	case tracked.effect == hadEffect && !hasLookUp:
		r.confirmCall(store, victim, step, call, tracked.result)
	case hasLookUp && call.AsOf.Sub(call.DeliveryEnds) <= longestDoubt:
		r.advance(max(victim.DueAt.Sub(call.AsOf), 0))
		return
	}
	r.tracker.endRecovery()
}

// confirmCall says as an operator that a call has happened, and gives its step the result that the function has returned.
func (r *crashRun) confirmCall(store flowStore, victim storedJob, step flowstore.Step, call ack.Record, result any) {
	r.Helper()
	text, err := json.Marshal(result)
	store.must("encode the result of a call", err)
	for _, evidence := range evidenceFor(text) {
		_, err = ack.Resolve(r.ctx, store.db, ack.Resolution{Record: call, Operator: operator, Evidence: evidence})
		if !errors.Is(err, countersign.ErrRefused) {
			break
		}
	}
	store.must("say that a call has happened", err)
	outcome := flowstore.Outcome{Result: text, Operator: operator}
	store.must("give a call its result", store.flows.GiveOutcome(r.ctx, flowstore.GiveOutcome{Flow: victim.ref(), Step: step.Key(), Outcome: outcome}))
}

// evidenceFor returns texts of which the ledger accepts one as the evidence of a call. That must have the form of the call's result, and
// is much shorter than a result can be.
func evidenceFor(result []byte) []string {
	return []string{string(result), operator, "[]", jobstep.NoResult}
}
