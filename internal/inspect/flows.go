package inspect

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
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

// A FlowNote is zero for most flows.
type FlowNote struct {
	Unread     int      // signals that are not dismissed
	Overlooked []string // if the flow goes on, the names that a dismissal deletes: see [flowstore.Round].Overlooked
	Warning    flowstore.Warning
	First      *flowstore.Waiting // if it waits in a First
}

// An OldStep is the Step that a flow would try next, if it was first sent so long ago that the other system may have forgotten its key.
type OldStep struct {
	Name   string // for an undo, that of its step
	Round  int
	IsUndo bool
	SentAt time.Time
}

// MayHaveOldStep reports whether a job is a flow that has run, and is old enough to have an [OldStep].
func MayHaveOldStep(o occurrence.Occurrence, now time.Time) bool {
	return jobstep.IsFlow(o.Trigger) && o.Epoch > 0 && now.Sub(o.RecordedAt) > flowstore.KeyLifetime
}

// FindOldStep looks at the receipts of an unfinished flow. It needs only its head, its round and the steps of that.
func FindOldStep(receipts []receipt.Receipt, now time.Time) (_ OldStep, found bool) {
	h, _ := flowstore.Decode(receipts) // a flow with a damaged history tries nothing
	last := 0
	undoes := map[string]string{}
	for _, s := range h.Steps {
		last = max(last, s.Position)
		undoes[flowstore.UndoName(s.Name)] = s.Name
	}
	for _, s := range h.Steps {
		if s.MayKeyBeForgotten(now) && !IsLeftBehind(h.Head, s, last) {
			return OldStep{Name: cmp.Or(undoes[s.Name], s.Name), Round: s.Round, IsUndo: flowstore.IsUndo(s.Name), SentAt: s.FirstSentAt()}, true
		}
	}
	return OldStep{}, false
}

// IsLeftBehind reports whether a flow no longer needs the outcome of an open step: its code has passed over the step, or it is being
// undone. last is the position of its last step.
func IsLeftBehind(h flowstore.Head, s flowstore.Step, last int) bool {
	return s.Position > 0 && s.Child == nil && (s.Position < last || h.Undoing != nil)
}

// IsFailedCall reports whether a record is of a job's call that certainly had no effect. It waits for nothing: its job
// decides whether the call is made again.
func IsFailedCall(r ack.Record) bool {
	return strings.HasPrefix(r.Key, jobstep.CallPrefix) && (r.State == ack.Received || r.State == ack.Reserved) && !r.Unanswered
}
