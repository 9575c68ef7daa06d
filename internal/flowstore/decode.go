package flowstore

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
)

// A History is what is stored of a flow.
type History struct {
	Head
	Round Round
	Input json.RawMessage // of a later round; the first one has the payload of the job

	// These are of the current round.
	Steps    []Step   // by position, and then the undos in the order in which they were written
	Signals  []Signal // by position, with those that have carried over
	Closings []Closing

	Status *Status // nil until the handler has set one
	// Overtaken is a cancellation that has had no effect, or will have none, if an irreversible step succeeds in this round.
	Overtaken *Cancellation

	// These are about ended rounds. They are whole only if all receipts of the job were read, which a run does not do.
	Earlier []Step   // by round and position: the previous round, the children of older ones, and [ContinuedName]
	Closed  []Closed // in any order, also those that [Round.Keeps] no longer

	IsErased bool // what is left has no content, and is not in the other fields
}

// Decode returns the history among the receipts of a flow's job. It fails if one of them is damaged.
func Decode(receipts []receipt.Receipt) (History, error) {
	h := History{Round: FirstRound()}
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
	h.splitEarlier()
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
		if !IsTakenSignal(r) {
			signal, err = DecodeSignal(r)
			h.Signals = append(h.Signals, signal)
		}
	case jobstep.FlowClosing:
		var closing Closing
		closing, err = DecodeClosing(r)
		h.Closings = append(h.Closings, closing)
	case jobstep.FlowStep:
		var step Step
		step, err = DecodeStep(r)
		h.Steps = append(h.Steps, step.WithCall(call))
	case jobstep.FlowRound:
		h.Round, err = DecodeAs[Round](r)
	case jobstep.FlowInput:
		h.Input = r.Response
	case jobstep.FlowStatus:
		h.Status = new(Status)
		*h.Status, err = DecodeStatus(r)
	case jobstep.FlowOvertaken:
		h.Overtaken = new(Cancellation)
		err = decode(r, h.Overtaken)
	case jobstep.FlowClosed:
		var closed Closed
		closed, err = DecodeAs[Closed](r)
		h.Closed = append(h.Closed, closed)
	}
	return err
}

// splitEarlier moves the steps of ended rounds to Earlier. They are sorted, so those come first.
func (h *History) splitEarlier() {
	ended := 0
	for ; ended < len(h.Steps) && h.Steps[ended].Round < h.Round.Number; ended++ {
		step := &h.Steps[ended]
		step.Kind = Kind(strings.TrimSuffix(string(step.Kind), endedSuffix))
	}
	if ended > 0 {
		h.Earlier = h.Steps[:ended:ended]
		h.Steps = h.Steps[ended:]
	}
}

// AllSteps returns the steps of all rounds that the history has.
func (h History) AllSteps() []Step { return slices.Concat(h.Earlier, h.Steps) }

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
	place := func(s Step) int { return cmp.Or(s.Position, math.MaxInt) }
	return cmp.Or(cmp.Compare(a.Round, b.Round), cmp.Compare(place(a), place(b)), cmp.Compare(a.Epoch, b.Epoch), a.At.Compare(b.At), strings.Compare(a.Name, b.Name))
}

// DecodeHead reads a receipt of the kind [jobstep.FlowHead] that is not erased.
func DecodeHead(r receipt.Receipt) (h Head, err error) {
	err = decode(r, &h)
	return h, err
}

// DecodeStep reads a receipt of the kind [jobstep.FlowStep] that is not erased.
func DecodeStep(r receipt.Receipt) (Step, error) {
	_, key, _ := jobstep.Parse(r.Key.Effect)
	s := Step{At: r.RecordedAt, Epoch: r.Epoch}
	s.Round, s.Name = ParseStepKey(key)
	err := decode(r, &s)
	return s, err
}

// DecodeSignal reads a receipt of the kind [jobstep.FlowSignal] that is not erased.
func DecodeSignal(r receipt.Receipt) (Signal, error) {
	_, key, _ := jobstep.Parse(r.Key.Effect)
	s := Signal{Key: key, At: r.RecordedAt}
	err := decode(r, &s)
	return s, err
}

// IsTakenSignal reports whether a receipt of the kind [jobstep.FlowSignal] has only kept the id of its signal.
func IsTakenSignal(r receipt.Receipt) bool { return string(r.Response) == TakenSignal }

// DecodeStatus reads a receipt of the kind [jobstep.FlowStatus] that is not erased.
func DecodeStatus(r receipt.Receipt) (Status, error) {
	s := Status{At: r.RecordedAt}
	err := decode(r, &s)
	return s, err
}

// Content is what a receipt of a flow can have, besides the input of a round.
type Content interface {
	Head | Step | Signal | Closing | UnreadEntry | Round | InboxEntry | Closed | Status | Cancellation | Warning
}

// DecodeAs reads a receipt that is not erased, and whose content needs nothing from its key.
func DecodeAs[T Round | InboxEntry | Closed | Cancellation | Warning](r receipt.Receipt) (content T, err error) {
	err = decode(r, &content)
	return content, err
}

func decode[T Content](r receipt.Receipt, into *T) error {
	if err := json.Unmarshal(r.Response, into); err != nil {
		return fmt.Errorf("the entry %.80q in the history of flow %s is damaged: %w", r.Key.Effect, r.Key.Occurrence, err)
	}
	return nil
}
