package model

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/display"
)

// ShowOptions are options of ops.Show. The zero value is the default.
type ShowOptions struct {
	Payloads bool // return payloads, metadata, answers, responses and the events of an owner, which can have personal data

	// Limit is of entries: the last ones. 0 is 200, and a negative one is no limit. A limit above 1,000 also lets Show look at more
	// messages and effects of an owner, at the causes of more outbox messages, and at more of the audit log. It then has all that
	// is stored of a flow's ended rounds.
	Limit int

	displayOption //nolint:unused // package display calls its method
}

// displayOption keeps the embedded field unexported. Only the console and the CLI set it.
type displayOption = display.Option //nolint:unused // ShowOptions embeds it

// A Story is what the store knows about a record, and about what belongs to it.
type Story struct {
	Items   []Item   `json:"items"`            // how things are now: the record itself, what has caused it, and what it has caused
	Entries []Entry  `json:"entries"`          // in the order of time, but none before its cause, and the planned ones last
	Earlier int      `json:"earlier,omitzero"` // entries before these that were left out
	Unknown []string `json:"unknown,omitzero"` // what the store can't know, in sentences

	OpenSteps      []OpenStep `json:"open_steps,omitempty"`      // if the record itself is a flow
	AwaitedSignals []string   `json:"awaited_signals,omitempty"` // the names for which that flow waits now: see [Signal]

	Verdict Verdict        `json:"verdict,omitzero"` // zero for a job kind or a schedule
	Flows   []FlowProgress `json:"flows,omitempty"`  // of the first three flows among the items

	// IsCut says that records can be missing from the items, and so from the verdict, because there are too many. Unknown says where.
	IsCut bool `json:"cut,omitzero"`
}

// An Entry is something that has happened, or that is due.
type Entry struct {
	At      time.Time           `json:"at"`          // the store's time
	Subject countersign.Subject `json:"subject"`     // it need not be among the story's items
	What    string              `json:"what"`        // as in "recorded"
	By      string              `json:"by,omitzero"` // an operator, a worker, or the subject that has caused it
	Detail  string              `json:"detail,omitzero"`
	Payload []byte              `json:"payload,omitempty"` // if [ShowOptions].Payloads is set

	// Meta has the values of [countersign.WithMeta] as a query string, if [ShowOptions].Payloads is set. It is in the
	// entry that records a job or requests an outbox message.
	Meta string `json:"meta,omitzero"`

	// Stage is the part of a message's way that the entry belongs to: "request", "commit", "job", "step", "call", "effect", "receipt",
	// "acknowledgment" or "event". It is "act" for what an operator has done.
	Stage string              `json:"stage,omitzero"`
	Link  countersign.Subject `json:"link,omitzero"` // another record that the entry is about

	// Error is the text of a handler or of another system about a failure. Unlike Detail, it can quote a payload.
	Error      string `json:"error,omitzero"`
	Failed     bool   `json:"failed,omitzero"`      // something went wrong
	Planned    bool   `json:"planned,omitzero"`     // it is due at that time, and has not happened
	HasPayload bool   `json:"has_content,omitzero"` // also if Payload is left out

	// These are the two parts of Detail in the entry of a job's or a flow's step. They are not in the JSON.
	StepLabel  string `json:"-"` // its name, with its round if that has ended
	StepDetail string `json:"-"` // its state, in words

	// Commit is the owner's position after the commit that has handled this message, stored this event or requested
	// this outbox message. It is 0 for other entries, and is not in the JSON.
	Commit uint64 `json:"-"`
}

// A Verdict says in a sentence how the records of a story are. The one in the worst state decides. A replaced job, a reminder that was
// cancelled before its time, and a child whose parent is unfinished or has waited for its end don't decide for others
// by ending without success: the text only mentions them.
type Verdict struct {
	// State is, from the worst to the best: "in_doubt", "held", "deadlocked", "quarantined", "parked", "failing", "paused", "unread",
	// "warned", "retrying", "failed", "running", "waiting", "unknown", "cancelled", "erased" or "done".
	State string `json:"state"`
	Text  string `json:"text"` // it never quotes an error or a payload

	// Subject is the record that decides. Its item in the story has the error, and the actions that help.
	Subject countersign.Subject `json:"subject"`

	NeedsAttention bool `json:"needs_attention,omitzero"` // it does not go on by itself
}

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
