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
