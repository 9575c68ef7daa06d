package jobstep

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/receipt"
)

// A State says how a step has ended.
type State string

// The states of a step. Only calls are ever open, not done, refused or given up.
const (
	Done    State = "done"
	Open    State = "open"     // the call runs, or its answer was lost
	NotDone State = "not_done" // the latest call certainly had no effect, and another one can follow
	Refused State = "refused"  // the other system has refused the call for good
	GivenUp State = "given_up" // by an operator, while the call was in doubt
	Erased  State = "erased"   // with its job
)

// A Step is what the receipts of a job say about one name.
type Step struct {
	Name  string
	Kind  Kind // Call also after the call has its result
	State State
	At    time.Time // when it ended; for a sleep and a call without a result, when it began
	Epoch uint64    // of the job at that time

	Result   []byte    // JSON; nil if there is none
	Until    time.Time // when a sleep was to end
	Reason   string    // why a call was refused
	Error    string    // with which a call has come into doubt; empty after a crash
	Record   string    // the key of a call in the ledger
	Evidence string    // with which an operator has confirmed a call
	Form     Form      // of a call's result
}

// List returns the steps among the receipts of one job, the oldest first.
func List(receipts []receipt.Receipt) []Step {
	var all []Step
	for _, s := range ByName(receipts) {
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b Step) int {
		return cmp.Or(cmp.Compare(a.Epoch, b.Epoch), a.At.Compare(b.At), strings.Compare(a.Name, b.Name))
	})
	return all
}

// ByName returns the steps among the receipts of one job.
func ByName(receipts []receipt.Receipt) map[string]Step {
	all := map[string]Step{}
	for _, r := range receipts {
		if kind, _, _ := Parse(r.Key.Effect); !IsStep(r.Key) || kind.IsOfFlow() {
			continue
		}
		s := StepOf(r)
		other, hasOther := all[s.Name]
		switch {
		case hasOther && other.Kind == Call:
			s = withNote(s, other)
		case hasOther && s.Kind == Call:
			s = withNote(other, s)
		}
		all[s.Name] = s
	}
	return all
}

func withNote(result, note Step) Step {
	result.Kind = Call
	result.Record = note.Record
	result.Evidence = note.Evidence
	result.Form = note.Form
	return result
}

// StepOf returns what one receipt of a step says.
func StepOf(r receipt.Receipt) Step {
	kind, name, _ := Parse(r.Key.Effect)
	s := Step{Name: name, Kind: kind, State: Done, At: r.RecordedAt, Epoch: r.Epoch}
	if kind == Call {
		s.Record = CallKey(r.Key.Occurrence, name)
	}
	switch {
	case len(r.Response) == 0:
		s.State = Erased
	case kind == Call:
		note := DecodeNote(r.Response)
		s.State = note.State
		s.Evidence = note.Evidence
		s.Error = note.Error
		s.Form = note.Form
	case kind == Sleep:
		var length time.Duration
		_ = json.Unmarshal(r.Response, &length) // only shown
		s.Until = r.RecordedAt.Add(length)
	case r.Outcome == receipt.Refused:
		s.State = Refused
		s.Reason = strings.Join(r.Reasons, "; ")
	default:
		s.Result = r.Response
	}
	return s
}
