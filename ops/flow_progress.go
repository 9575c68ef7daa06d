package ops

import (
	"time"

	"github.com/countersign/countersign"
)

// A FlowProgress says how far a flow has come. It has neither errors nor payloads: those are in the story's entries.
type FlowProgress struct {
	Subject  countersign.Subject `json:"subject"`
	WaitsFor string              `json:"waits_for,omitzero"` // in words

	Steps    []FlowStep   `json:"steps"` // in the order of the flow's code, without those that start children
	Children []FlowStep   `json:"children,omitempty"`
	Undos    []FlowStep   `json:"undos,omitempty"` // those that have begun
	Signals  []FlowSignal `json:"signals,omitempty"`
	Earlier  int          `json:"earlier,omitzero"` // steps and signals before these that were left out
}

// A FlowStep is a step, a child or an undo of a flow.
type FlowStep struct {
	Name string `json:"name"` // of an undo, that of its step
	Kind string `json:"kind"` // "step", "tx", "call", "sleep", "await", "since", "child" or "wait"

	// State is "done", "failed", "in_doubt", "held", "retrying", "sleeping", "awaiting_signal", "awaiting_children", "running", or
	// "left" if the flow has gone on or ended without its outcome. A step whose undo is done is "undone". A child that
	// waits has its [Item].Wait.
	State  string `json:"state"`
	Detail string `json:"detail,omitzero"` // what else there is to say about the state, in words

	At       time.Time           `json:"at"`                // of its last change
	Until    time.Time           `json:"until,omitzero"`    // the end of an open sleep, or the timeout of an open wait
	Of       string              `json:"of,omitzero"`       // the name of the signal, or of the child's flow
	Attempts int                 `json:"attempts,omitzero"` // that have failed, also before an operator's retry
	By       string              `json:"by,omitzero"`       // the operator who has given it its outcome
	Link     countersign.Subject `json:"link,omitzero"`     // its call, or its child

	HasUndo        bool `json:"has_undo,omitzero"`
	IsIrreversible bool `json:"irreversible,omitzero"`
	IsClosing      bool `json:"closing,omitzero"` // it is a wait that closes its signal: see flow.Signal.AwaitOnly

	MoreAttempts bool `json:"more_attempts,omitzero"` // as in [Item]
}

// A FlowSignal is a signal that was sent to a flow.
type FlowSignal struct {
	Name    string    `json:"name"`
	At      time.Time `json:"at"`
	TakenBy string    `json:"taken_by,omitzero"` // the name of the step; empty if none has taken it

	// IsUnread says that the flow has ended without taking it, and that its kind may not be left unread. DismissedBy is the operator
	// who has said that this is dealt with.
	IsUnread    bool   `json:"unread,omitzero"`
	DismissedBy string `json:"dismissed_by,omitzero"`
}

// An OpenStep is a step of a flow that can get its outcome from [GiveOutcome].
type OpenStep struct {
	Name   string `json:"name"`          // for [Decision].Step
	IsUndo bool   `json:"undo,omitzero"` // it is the undo of that step, so it takes neither a result nor an error
}
