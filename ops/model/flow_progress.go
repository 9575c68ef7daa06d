package model

import (
	"time"

	"github.com/countersign/countersign"
)

// A FlowProgress says how far a flow has come in its current round. The errors and the values of its steps and signals are in the
// story's entries.
type FlowProgress struct {
	Subject  countersign.Subject `json:"subject"`
	WaitsFor string              `json:"waits_for,omitzero"` // in words

	Round   int       `json:"round,omitzero"`    // from 1: see flow.Flow.Continue
	BeganAt time.Time `json:"began_at,omitzero"` // of a later round
	Input   []byte    `json:"input,omitempty"`   // of a later round, if [ShowOptions].Payloads is set

	Status   []byte    `json:"status,omitempty"`   // what the handler has set last, if [ShowOptions].Payloads is set
	StatusAt time.Time `json:"status_at,omitzero"` // zero if it has set none

	// IsOvertaken says that the flow was cancelled, but that an irreversible step has succeeded. Nothing is undone, and the flow ends
	// as cancelled instead of beginning another round.
	IsOvertaken bool `json:"overtaken,omitzero"`

	Steps    []FlowStep   `json:"steps"` // in the order of the flow's code, without those that start children
	Children []FlowStep   `json:"children,omitempty"`
	Undos    []FlowStep   `json:"undos,omitempty"` // those that have begun
	Signals  []FlowSignal `json:"signals,omitempty"`
	Earlier  int          `json:"earlier,omitzero"` // steps and signals before these that were left out

	// These are the last steps of ended rounds. Of the rounds before the previous one, the store keeps only the children.
	Previous      []FlowStep `json:"previous_round,omitempty"` // with its children
	OlderChildren []FlowStep `json:"older_children,omitempty"`
	Older         int        `json:"older,omitzero"` // steps of both lists that were left out
}

// A FlowStep is a step, a child or an undo of a flow.
type FlowStep struct {
	Name string `json:"name"` // of an undo, that of its step
	Kind string `json:"kind"` // "step", "tx", "call", "sleep", "await", "since", "child", "wait" or "first"

	Round int `json:"round,omitzero"` // from 1

	// State is "done", "failed", "in_doubt", "held", "retrying", "sleeping", "awaiting_signal", "awaiting_children", "running", or
	// "left" if the flow has gone on or ended without its outcome. A step whose undo is done is "undone". A child that
	// waits has its [Item].Wait. A flow.First that has reached its time limit is "timed_out". A child of an ended round is "ended" if
	// the store no longer knows how.
	State  string `json:"state"`
	Detail string `json:"detail,omitzero"` // what else there is to say about the state, in words

	At       time.Time           `json:"at"`                // of its last change
	Until    time.Time           `json:"until,omitzero"`    // the end of an open sleep, or the timeout of an open wait
	Of       string              `json:"of,omitzero"`       // the name of the signal, or of the child's flow; the sources of a First, in words
	Winner   string              `json:"winner,omitzero"`   // of a First, in words
	Attempts int                 `json:"attempts,omitzero"` // that have failed, also before an operator's retry
	By       string              `json:"by,omitzero"`       // the operator who has given it its outcome
	Link     countersign.Subject `json:"link,omitzero"`     // its call, or its child

	HasUndo        bool `json:"has_undo,omitzero"`
	IsIrreversible bool `json:"irreversible,omitzero"`
	IsClosing      bool `json:"closing,omitzero"` // it is a wait that closes its signal: see flow.Signal.AwaitOnly

	MoreAttempts bool `json:"more_attempts,omitzero"` // as in [Item]

	// From and To are the time that a step of the current round has taken so far, counted from the end of the previous
	// step. So they include retries and the wait for a worker. A child's time counts from its own start. They are not
	// in the JSON.
	From time.Time `json:"-"`
	To   time.Time `json:"-"`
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

	// IsCarriedOver says that it was sent in an earlier round. It is overlooked if a whole round has not waited for its name, and
	// [Dismiss] then deletes it. It also counts as unread, unless its kind may be left so.
	IsCarriedOver bool `json:"carried_over,omitzero"`
	IsOverlooked  bool `json:"overlooked,omitzero"`
}

// An OpenStep is a step of a flow that can get its outcome from [GiveOutcome].
type OpenStep struct {
	Name   string `json:"name"`           // for [Decision].Step
	IsUndo bool   `json:"undo,omitzero"`  // it is the undo of that step, so it takes neither a result nor an error
	Round  int    `json:"round,omitzero"` // from 1, for [Decision].Round

	// NeedsError says that it takes no result: it is a flow.First, which would have no winner. Send one of its signals instead.
	NeedsError bool `json:"needs_error,omitzero"`
}
