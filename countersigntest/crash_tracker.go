package countersigntest

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/runner"
)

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
