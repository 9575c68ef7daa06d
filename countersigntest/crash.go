package countersigntest

import (
	"fmt"
	"testing"

	"github.com/countersign/countersign/internal/flowstore"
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
