package inspect

import (
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
)

// A job kind and flows can have the same name. With one of these before it, a name means only one of the two.
const (
	flowLabel = "flow:"
	jobLabel  = "job:"
)

// AllFlows is the name in a filter that chooses every flow.
const AllFlows = flowLabel + "*"

// NamesFlows reports whether a name in a filter chooses only flows.
func NamesFlows(name string) bool { return strings.HasPrefix(name, flowLabel) }

// OnlyFlows returns a name that leaves out the job kind with the same name.
func OnlyFlows(name string) string { return flowLabel + strings.TrimPrefix(name, flowLabel) }

// MaxNameBytes is the greatest length of a name in a filter, which can be an [ExactName].
const MaxNameBytes = len(jobLabel) + countersign.MaxIdentityBytes

// NoKind is the name that operators use for the outbox messages without a kind. In a filter, an empty name means all kinds.
const NoKind = "(no kind)"

// Label returns what operators call a trigger: "flow:checkout" for the flows with the name checkout, and otherwise the trigger itself.
func Label(trigger string) string {
	if name, isFlow := jobstep.FlowName(trigger); isFlow {
		return flowLabel + name
	}
	return trigger
}

// ExactName returns the name of a trigger that says whether its jobs are flows: "flow:checkout" or "job:checkout".
func ExactName(trigger string) string {
	if jobstep.IsFlow(trigger) {
		return Label(trigger)
	}
	return jobLabel + trigger
}

// IsNamed reports whether an operator can mean a trigger with a name: its own, its [ExactName], that of its flows, or [AllFlows].
func IsNamed(trigger, name string) bool {
	flow, isFlow := jobstep.FlowName(trigger)
	return trigger == name || (isFlow && (flow == name || name == AllFlows)) || ExactName(trigger) == name
}

// IsNamedIn is [IsNamed] for a record of any kind of subjects. own is the name that the record has in lists.
func IsNamedIn(kind, own, name string) bool {
	switch kind {
	case countersign.JobSubject, countersign.ScheduleSubject, countersign.TriggerSubject:
		return IsNamed(own, name)
	}
	return own == name || (own == "" && name == NoKind)
}

// StepLabel returns what operators call the step with a name or a key. Those of undos and of later rounds are reserved.
func StepLabel(key string) string {
	round, name := flowstore.ParseStepKey(key)
	if round > 1 {
		return fmt.Sprintf("%s (round %d)", StepLabel(name), round)
	}
	if step, isUndo := strings.CutPrefix(name, flowstore.UndoName("")); isUndo {
		if flowstore.IsUndo(step) {
			return "repeated " + strings.TrimPrefix(StepLabel(step), "repeated ")
		}
		return "undo of " + step
	}
	return name
}

// IsEndless reports whether the due time of a flow stands for a wait without a timeout. That is stored as a wait of 100 years.
func IsEndless(due, now time.Time) bool { return due.Sub(now) > 50*365*24*time.Hour }

// UnknownEnd is the LastError with which a [Reader] returns the completed job of a flow that was pruned or erased. Only its error has
// told a failed flow from a completed one.
const UnknownEnd = "the store no longer knows whether the flow has completed or failed"
