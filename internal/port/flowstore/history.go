// Package flowstore is the boundary between package flow, which runs flows, and the engine, which stores them. It has their stored
// format and the requests.
//
// A flow is a job whose history is effect receipts: one [Head], one [Step] for each step and undo, one [Signal] for each signal, and
// one [Closing] for each signal that a wait closes. A call also has what package ack stores for it. Every change of the history is made
// under the lock of the job's row.
//
// So a flow needs no table and no second queue. Its trigger has a reserved prefix. A child's id names its parent, so an erasure finds
// it even below a pruned flow, and a pruned flow without an id is deleted with its last child. The list of flows with unread signals
// is receipts too, under a reserved name for each trigger, so it needs no index.
//
// The JSON of these types is stored format.
package flowstore

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
)

// MaxEntries is how many steps, signals and children a flow can have together. Undos don't count.
const MaxEntries = 10_000

// HeadName is the name in the key of a head's receipt.
const HeadName = "head"

// A Head has what is not about a single step. A flow has no receipt for it while it is zero.
type Head struct {
	Steps   int `json:"steps,omitzero"`   // as of the flow's last wait
	Signals int `json:"signals,omitzero"` // that were sent, also those that were taken
	Retries int `json:"retries,omitzero"` // by operators: see [Step].Retries

	// Cancel is a cancellation that was accepted. It is removed if an irreversible step succeeds after all.
	Cancel *Cancellation `json:"cancel,omitzero"`
	// IsIrreversible says that an irreversible step has succeeded. It excludes Undoing, and never becomes false again.
	IsIrreversible bool `json:"irreversible,omitzero"`
	// Undoing is how the flow will end once its undos are done. It never changes once it is set.
	Undoing *End `json:"undoing,omitzero"`

	Wait *Waiting `json:"wait,omitzero"`
	End  *End     `json:"end,omitzero"` // is stored together with the end of the job

	Dismissed *Dismissal `json:"dismissed,omitzero"` // of the signals that were unread at the end
}

// A Cancellation is a request to undo a flow.
type Cancellation struct {
	Operator string `json:"operator,omitzero"`
	Reason   string `json:"reason,omitzero"`
}

// A Waiting says what wakes a flow. It counts only while the job waits after this epoch, so a claim outdates it without a write.
type Waiting struct {
	Epoch uint64 `json:"epoch"`
	For   string `json:"for"` // for operators

	Sleep   string `json:"sleep,omitzero"`   // the name of the step
	Signal  string `json:"signal,omitzero"`  // the name of the signal
	Missing int    `json:"missing,omitzero"` // how many children have this epoch as their AwaitedIn, and no outcome

	HeldChild string `json:"held_child,omitzero"` // the step of one of them that is held
}

// A State says how a flow has ended.
type State string

// The ends of a flow.
const (
	Completed State = "completed"
	Failed    State = "failed"
	Cancelled State = "cancelled"
)

// An End is how a flow has ended. Unless it has completed, its outcome is a failure.
type End struct {
	State State `json:"state"`
	Outcome
}

// An Outcome is a result or a final error.
type Outcome struct {
	Result  json.RawMessage `json:"result,omitzero"` // nil for steps that have none, such as sleeps
	Failure *Failure        `json:"failure,omitzero"`

	Signal   int    `json:"signal,omitzero"`   // the position of the signal that an Await has taken
	Operator string `json:"operator,omitzero"` // who has given the outcome by hand
}

// A Failure is a final error.
type Failure struct {
	Text  string   `json:"text"`
	Names []string `json:"names,omitzero"` // of the declared errors that it wraps
}

// The names of the final errors that the library declares.
const (
	NameCancelled = ReservedPrefix + "cancelled"
	NameTimeout   = ReservedPrefix + "timeout"
	NameExhausted = ReservedPrefix + "attempts"
)

// End returns how the cancellation ends its flow.
func (c Cancellation) End() *End {
	text := "flow: the flow was cancelled"
	if c.Reason != "" {
		text += ": " + c.Reason
	}
	return &End{State: Cancelled, Outcome: Outcome{Failure: &Failure{Text: text, Names: []string{NameCancelled}}}}
}

// A Kind is a kind of step.
type Kind string

// The kinds of steps, by the functions of package flow that make them. An undo has the kind of its step.
const (
	KindTx    Kind = "Tx"
	KindStep  Kind = "Step"
	KindCall  Kind = "Call"
	KindSleep Kind = "Sleep"
	KindAwait Kind = "Await"
	KindSince Kind = "Since"
	KindChild Kind = "StartChild"
	KindWait  Kind = "Wait"
)

// A Step is one step or undo. It is open until it has an outcome. After that only an operator can replace it, and only if an
// operator has given it and the flow could not read it.
type Step struct {
	Name     string `json:"-"`
	Kind     Kind   `json:"kind"`
	Position int    `json:"position,omitzero"` // in the history, from 1; 0 for an undo
	Of       string `json:"of,omitzero"`       // the name of the signal, or of the child's flow

	// These only change from false to true, while the step is open.
	HasUndo        bool `json:"undo,omitzero"`
	IsIrreversible bool `json:"irreversible,omitzero"`
	IsBegun        bool `json:"begun,omitzero"` // the function of a Step that is not repeatable may have run

	// Attempts have failed, the last one with LastError. IsStuck says that no further one can help. They count only while Retries
	// is that of the head, so an operator's retry resets them without a write.
	Attempts  int    `json:"attempts,omitzero"`
	LastError string `json:"error,omitzero"`
	IsStuck   bool   `json:"stuck,omitzero"`
	Retries   int    `json:"retries,omitzero"`

	// EarlierAttempts have failed before those retries. A release that does not know the field drops it, so it is whole only while
	// CountedRetries equals Retries.
	EarlierAttempts int `json:"earlier_attempts,omitzero"`
	CountedRetries  int `json:"counted_retries,omitzero"`

	// InputSum is a short hash of the input of a child.
	InputSum string `json:"input,omitzero"`
	// IsContended says that a Tx has not got through. Its next attempts lock the flow first, so that signals can't overtake them.
	IsContended bool `json:"contended,omitzero"`
	// Doubt says why a look-up that finds nothing can't rule a Call out. It is empty if it can.
	Doubt string `json:"doubt,omitzero"`
	// Mistake is the reason of the hold after a step has begun inside the last attempt of a Call. That attempt does not count.
	Mistake string `json:"mistake,omitzero"`
	// Misfit is the position of a signal that an open Await can't read. An operator's outcome takes its place.
	Misfit int `json:"misfit,omitzero"`

	Until   time.Time `json:"until,omitzero"` // the end of a sleep, or the timeout of an Await; for a Step, see [KeyLifetime]
	Child   *Child    `json:"child,omitzero"`
	Outcome *Outcome  `json:"outcome,omitzero"` // for a child, a copy of how it has ended

	// IsClosing says that an Await closes its signal. It is stored as a [Closing].
	IsClosing bool `json:"-"`

	At    time.Time    `json:"-"` // when it was last written
	Epoch uint64       `json:"-"` // of the job when a worker or an operator last wrote it
	Call  jobstep.Step `json:"-"` // what package ack has stored for a call; zero if that has not begun
}

// A Child is the job that a step has started.
type Child struct {
	Number    uint64 `json:"number"`
	AwaitedIn uint64 `json:"awaited_in,omitzero"` // see [Waiting].Missing
	IsLost    bool   `json:"lost,omitzero"`       // it was ended without undoing, so it will never have an outcome by itself
}

// HasSucceeded reports whether the step has a result.
func (s Step) HasSucceeded() bool { return s.Outcome != nil && s.Outcome.Failure == nil }

// AllAttempts returns how many attempts have failed, also before an operator's retries. If isExact is false, there can be more.
func (s Step) AllAttempts() (n int, isExact bool) {
	return s.EarlierAttempts + s.Attempts, s.CountedRetries == s.Retries
}

// Retried returns the step with all of its attempts left, after operators have retried its flow so often.
func (s Step) Retried(retries int) Step {
	failed, isExact := s.AllAttempts()
	if isExact {
		s.CountedRetries = retries
	}
	s.EarlierAttempts = failed
	s.Retries = retries
	s.Attempts = 0
	s.IsStuck = false
	return s
}

// IsPointOfNoReturn reports whether the step is irreversible and has succeeded.
func (s Step) IsPointOfNoReturn() bool { return s.IsIrreversible && s.HasSucceeded() }

// IsInDoubt reports whether the step is a call without an outcome that may have happened.
func (s Step) IsInDoubt() bool {
	return s.Outcome == nil && s.Call.State != "" && s.Call.State != jobstep.NotDone
}

// ReservedPrefix begins the names that users can't give to steps and errors.
const ReservedPrefix = "countersign."

const undoPrefix = ReservedPrefix + "undo:"

// UndoName returns the name under which the undo of a step is stored. It is no longer than the limit of a step's name.
//
// A child that has failed can't run again. If it is an undo, a retry starts another one, which has the UndoName of that undo.
func UndoName(step string) string {
	if len(undoPrefix)+len(step) > jobstep.MaxNameBytes {
		return undoPrefix + digest.Of("countersign/flow-undo/v1", step)
	}
	return undoPrefix + step
}

// IsUndo reports whether a stored name is that of an undo.
func IsUndo(name string) bool { return strings.HasPrefix(name, undoPrefix) }

// A Signal is a signal that was sent to a flow.
type Signal struct {
	Name     string          `json:"name"`
	Position int             `json:"position"` // among all signals of the flow, from 1
	Value    json.RawMessage `json:"value"`

	MayBeUnread bool `json:"may_be_unread,omitzero"` // as its sender has declared it

	At time.Time `json:"-"`
}

// SignalKey returns the name in the key of a signal's receipt. Erasure keeps that key, so it does not show the id.
func SignalKey(name, id string) string { return digest.Of("countersign/flow-signal/v1", name, id)[:32] }

// A History is all that is stored of a flow.
type History struct {
	Head
	Steps    []Step   // by position, and then the undos in the order in which they were written
	Signals  []Signal // by position
	Closings []Closing

	IsErased bool // what is left has no content, and is not in the other fields
}

// Decode returns the history among the receipts of a flow's job. It fails if one of them is damaged.
func Decode(receipts []receipt.Receipt) (History, error) {
	var h History
	calls := jobstep.ByName(receipts)
	for _, r := range receipts {
		kind, name, _ := jobstep.Parse(r.Key.Effect)
		if !kind.IsOfFlow() {
			continue
		}
		if len(r.Response) == 0 {
			h.IsErased = true
			continue
		}
		if err := h.add(kind, r, calls[name]); err != nil {
			return History{}, err
		}
	}
	slices.SortFunc(h.Steps, compareSteps)
	h.markClosingSteps()
	slices.SortFunc(h.Signals, func(a, b Signal) int { return cmp.Compare(a.Position, b.Position) })
	return h, nil
}

func (h *History) add(kind jobstep.Kind, r receipt.Receipt, call jobstep.Step) (err error) {
	switch kind { //nolint:exhaustive // only those of flows come here
	case jobstep.FlowHead:
		h.Head, err = DecodeHead(r)
	case jobstep.FlowSignal:
		var signal Signal
		signal, err = DecodeSignal(r)
		h.Signals = append(h.Signals, signal)
	case jobstep.FlowClosing:
		var closing Closing
		closing, err = DecodeClosing(r)
		h.Closings = append(h.Closings, closing)
	case jobstep.FlowStep:
		var step Step
		step, err = DecodeStep(r)
		h.Steps = append(h.Steps, step.WithCall(call))
	}
	return err
}

// WithCall adds what package ack has stored for the step. That stores the result of a call together with its evidence, and the
// step's own receipt needs no further write.
func (s Step) WithCall(call jobstep.Step) Step {
	s.Call = call
	if s.Outcome == nil && call.Result != nil {
		s.Outcome = &Outcome{Result: call.Result}
		s.At = call.At
	}
	return s
}

func compareSteps(a, b Step) int {
	place := func(s Step) int { return cmp.Or(s.Position, MaxEntries+1) }
	return cmp.Or(cmp.Compare(place(a), place(b)), cmp.Compare(a.Epoch, b.Epoch), a.At.Compare(b.At), strings.Compare(a.Name, b.Name))
}

// DecodeHead reads a receipt of the kind [jobstep.FlowHead] that is not erased.
func DecodeHead(r receipt.Receipt) (h Head, err error) {
	err = decode(r, &h)
	return h, err
}

// DecodeStep reads a receipt of the kind [jobstep.FlowStep] that is not erased.
func DecodeStep(r receipt.Receipt) (Step, error) {
	_, name, _ := jobstep.Parse(r.Key.Effect)
	s := Step{Name: name, At: r.RecordedAt, Epoch: r.Epoch}
	err := decode(r, &s)
	return s, err
}

// DecodeSignal reads a receipt of the kind [jobstep.FlowSignal] that is not erased.
func DecodeSignal(r receipt.Receipt) (Signal, error) {
	s := Signal{At: r.RecordedAt}
	err := decode(r, &s)
	return s, err
}

func decode[T Head | Step | Signal | Closing | UnreadEntry](r receipt.Receipt, into *T) error {
	if err := json.Unmarshal(r.Response, into); err != nil {
		return fmt.Errorf("the entry %.80q in the history of flow %s is damaged: %w", r.Key.Effect, r.Key.Occurrence, err)
	}
	return nil
}
