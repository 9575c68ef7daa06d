package countersigntest

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
)

// A report is what a run of a scenario has done, in a form that is the same for all runs.
type report struct {
	histories map[string][]string // by the names of the flows
	books     []string

	roots  []flowstore.Ref // see [flowNames]
	faults []flowFault     // that can happen in such a run
}

// report reads what the scenario has left behind.
func (r *crashRun) report(books any) report {
	r.Helper()
	var jobs []storedJob
	if r.worker != nil {
		jobs = storeOf(r, r.worker).list(countersign.Scope{}, "")
	}
	k := r.tracker
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case len(k.places) == 0:
		r.Fatalf("countersigntest: the scenario has run no flow: call RunFlows, RunFlowsFor, FinishFlows or Work, with the t that it gets")
	case books == nil:
		r.Fatalf("countersigntest: the scenario must return its books, such as the payments of your fake bank: without them, a repeated effect can't be seen")
	}

	histories := map[string][]string{}
	for _, job := range jobs {
		if jobstep.IsFlow(job.Trigger) {
			job.history.Steps = slices.Concat(r.ended[job.ID].steps, job.history.Steps)
			histories[k.names.of(job.ref())] = describeHistory(job)
		}
		if job.ref() == k.victim {
			r.checkCallWasMade(job)
		}
	}
	var keys []string // they differ between databases
	for at, step := range k.steps {
		if step.key != "" {
			keys = append(keys, step.key, fmt.Sprintf("<the key of %s>", at))
		}
	}
	format := bookFormat{keys: strings.NewReplacer(keys...), isOrdered: len(histories) == 1}
	return report{histories: histories, books: format.lines(books), roots: k.names.roots, faults: k.faults()}
}

// endedRounds has the steps of the rounds that a flow has ended. The store keeps only the last of them.
type endedRounds struct {
	last  int
	steps []flowstore.Step
}

// keepEndedRound gets a job after each run that leaves it waiting. After a Continue, that still has the whole round.
func (r *crashRun) keepEndedRound(job occurrence.Occurrence) {
	r.Helper()
	if !jobstep.IsFlow(job.Trigger) {
		return
	}
	history := withHistory(r, job).history
	ended := r.ended[job.ID]
	if history.Round.Number-1 <= ended.last {
		return
	}
	ended.last = history.Round.Number - 1
	for _, step := range history.Earlier {
		if step.Round == ended.last && step.Name != flowstore.ContinuedName {
			ended.steps = append(ended.steps, step)
		}
	}
	r.ended[job.ID] = ended
}

// checkCallWasMade fails the test if a call has a result although the crash has prevented it. It needs the tracker's lock.
func (r *crashRun) checkCallWasMade(victim storedJob) {
	r.Helper()
	fault := r.tracker.fault
	step, _ := victim.find(fault.isAt)
	if fault.moment == beforeCall && step.HasSucceeded() && r.tracker.steps[fault.place].calls < fault.call {
		r.Fatalf("countersigntest: the call of %s is skipped: it has not happened, and its look-up finds it.\n%s", fault.place, fault.advice())
	}
}

// describeHistory returns a line for each step and undo of a flow, and one for its end. Results are left out, because a fake may number
// them in another order.
func describeHistory(flow storedJob) []string {
	var steps, undos []string
	for _, step := range flow.history.Steps {
		line := fmt.Sprintf("%s (%s)", describeStep(step.Round, step.Name), step.Kind)
		if step.Kind != flowstore.KindSleep && step.Kind != flowstore.KindChild { // these don't always get their outcome
			line += " " + describeOutcome(step.Outcome)
		}
		if flowstore.IsUndo(step.Name) {
			undos = append(undos, line)
		} else {
			steps = append(steps, line)
		}
	}
	slices.Sort(undos) // their order follows from that of the steps, and is not stored
	return append(append(steps, undos...), "the flow "+describeEnd(flow)+inRound(flow.history.Round.Number))
}

func describeEnd(flow storedJob) string {
	switch {
	case flow.history.End != nil:
		return describeOutcome(&flow.history.End.Outcome)
	case !flow.EndedAt.IsZero():
		return "is " + string(flow.State)
	case !flow.HeldSince.IsZero():
		return "is held"
	}
	return "has not ended"
}

func describeOutcome(outcome *flowstore.Outcome) string {
	switch {
	case outcome == nil:
		return "has no outcome"
	case outcome.Failure == nil:
		return "has succeeded"
	case len(outcome.Failure.Names) == 0:
		return "has failed"
	}
	return fmt.Sprintf("has failed with %q", strings.Join(outcome.Failure.Names, ", "))
}

// compare returns the first difference of another run as a clause with details, or "".
func (r report) compare(got report) string {
	want := r
	for _, flow := range slices.Sorted(maps.Keys(want.histories)) {
		if history, exists := got.histories[flow]; exists && !slices.Equal(want.histories[flow], history) {
			return fmt.Sprintf("the steps of %s differ:%s", flow, indent(firstDifference(want.histories[flow], history)))
		}
	}
	if lines := differences(slices.Sorted(maps.Keys(want.histories)), slices.Sorted(maps.Keys(got.histories))); lines != nil {
		return "other flows are started:" + indent(lines)
	}
	if lines := differences(want.books, got.books); lines != nil {
		return "the books differ:" + indent(lines)
	}
	return ""
}

// firstDifference needs histories that differ. Each has the flow's end as its last line, so neither is the beginning of the other.
func firstDifference(want, got []string) []string {
	i := 0
	for want[i] == got[i] {
		i++
	}
	return []string{"first run: " + want[i], "this run:  " + got[i]}
}

// differences returns the lines that one side has more often than the other.
func differences(want, got []string) (lines []string) {
	surplus := map[string]int{}
	for _, line := range got {
		surplus[line]++
	}
	for _, line := range want {
		surplus[line]--
		if surplus[line] < 0 {
			lines = append(lines, "missing: "+line)
		}
	}
	for _, line := range got {
		if surplus[line] > 0 {
			surplus[line]--
			lines = append(lines, "extra:   "+line)
		}
	}
	return lines
}

// flowNames gives each flow a name that is the same in all runs, although its id may be random. A child is named after its parent. Any
// other flow, a root, gets the name of the root with its id in the first run, or else that of the next one of its kind.
type flowNames struct {
	expected []flowstore.Ref // the roots of the first run that have no counterpart yet
	roots    []flowstore.Ref
	byJob    map[string]string
}

func (n *flowNames) of(flow flowstore.Ref) string {
	job := flow.Job()
	if n.byJob == nil {
		n.byJob = map[string]string{}
	}
	if n.byJob[job] == "" {
		n.byJob[job] = n.choose(flow)
	}
	return n.byJob[job]
}

func (n *flowNames) choose(flow flowstore.Ref) string {
	if parent, key, isChild := jobstep.ParseChildID(flow.ID); isChild {
		round, step := flowstore.ParseStepKey(key)
		return fmt.Sprintf("flow %q (the child of %s)", flow.Name, place{flow: n.byJob[parent], round: round, step: step})
	}
	i := slices.Index(n.expected, flow)
	if i < 0 {
		i = slices.IndexFunc(n.expected, func(other flowstore.Ref) bool { return other.Name == flow.Name })
	}
	if i >= 0 {
		flow = n.expected[i]
		n.expected = slices.Delete(n.expected, i, i+1)
	}
	n.roots = append(n.roots, flow)
	return describeFlow(flow)
}
