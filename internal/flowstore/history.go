// Package flowstore is the boundary between package flow, which runs flows, and the engine, which stores them. It has their stored
// format and the requests.
//
// A flow is a job whose history is effect receipts: one [Head], one [Step] for each step and undo, one [Signal] for each signal, and
// one [Closing] for each signal that a wait closes. A call also has what package ack stores for it. rounds.go adds those of flows that
// live long. Every change of the history is made under the lock of the job's row.
//
// So a flow needs no table and no second queue. Its trigger has a reserved prefix. A child's id names its parent, so an erasure finds
// it even below a pruned flow, and a pruned flow without an id is deleted with its last child. The list of flows with unread signals
// is receipts too, under a reserved name for each trigger, so it needs no index.
//
// The JSON of these types is stored format.
package flowstore

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
)

// HeadName is the name in the key of a head's receipt, and of each other one that a flow has only once.
const HeadName = "head"

// A Head has what is not about a single step. A flow has no receipt for it while it is zero.
type Head struct {
	Steps   int `json:"steps,omitzero"`   // of the first round, as of its last wait
	Signals int `json:"signals,omitzero"` // that were sent in all rounds, also those that were taken
	Retries int `json:"retries,omitzero"` // by operators: see [Step].Retries

	// RetriedIn is the epoch of the last run during which an operator has retried the flow. That run may not know it.
	RetriedIn uint64 `json:"retried_in,omitzero"`

	// Cancel is a cancellation that was accepted. It is removed if an irreversible step succeeds after all.
	Cancel *Cancellation `json:"cancel,omitzero"`
	// IsIrreversible says that an irreversible step has succeeded. It excludes Undoing, and never becomes false again.
	IsIrreversible bool `json:"irreversible,omitzero"`
	// Undoing is how the flow will end once its undos are done. It never changes once it is set.
	Undoing *End `json:"undoing,omitzero"`

	Wait *Waiting `json:"wait,omitzero"`
	End  *End     `json:"end,omitzero"` // is stored together with the end of the job

	Dismissed *Dismissal `json:"dismissed,omitzero"` // of the signals that were unread at the end

	// A head that release 1d212f7b has written lacks these fields. That only weakens a limit or a warning until the flow's next wait.
	RoundSteps    int     `json:"round_steps,omitzero"`  // of a later round, as of its last wait
	StepBytes     int     `json:"step_bytes,omitzero"`   // see [Step.OwnBytes]; as of the last wait
	SignalBytes   int     `json:"signal_bytes,omitzero"` // of the signals that the round has
	HasLargeValue bool    `json:"large_value,omitzero"`  // see [IsLargeValue]
	HasWaited     bool    `json:"waited,omitzero"`       // in this round
	Warning       Warning `json:"warning,omitzero"`      // with which the flow is listed
	IsSizeLogged  bool    `json:"size_logged,omitzero"`  // a run has warned that this round is large

	// Copied is dropped by a release that doesn't know it, and then counts only the later results.
	Copied CopiedResults `json:"copied,omitzero"`
}

// Size returns how much a round has stored, as far as the head knows it.
func (h Head) Size(round Round) Size {
	steps := h.Steps
	if round.IsLater() {
		steps = h.RoundSteps
	}
	return Size{
		Entries: steps + h.Signals - round.Spent, Bytes: h.StepBytes + h.SignalBytes,
		HasByteLimit: round.IsLater() || h.HasLargeValue,
	}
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

	Sleep   string `json:"sleep,omitzero"`   // the key of the step
	Signal  string `json:"signal,omitzero"`  // the name of the signal
	Missing int    `json:"missing,omitzero"` // how many children have this epoch as their AwaitedIn, and no outcome

	HeldChild string `json:"held_child,omitzero"` // the key of the step of one of them that is held

	EndsAtFailure bool `json:"ends_at_failure,omitzero"` // as that of its [Step]

	// A First has 1 as Missing, unless it has only a time limit. Signal is the first of its signals.
	IsFirst  bool      `json:"first,omitzero"`
	Children int       `json:"children,omitzero"` // how many it waits for
	Until    time.Time `json:"until,omitzero"`    // its time limit. The job can be due earlier, only to look again
}

// MayAwait reports whether a signal can end the wait. Each one can end a First, to which a deployment may have added it.
func (w Waiting) MayAwait(signal string) bool {
	return w.Signal == signal || w.IsFirst
}

// A State says how a flow has ended, or that it has not.
type State string

// The ends of a flow.
const (
	Completed State = "completed"
	Failed    State = "failed"
	Cancelled State = "cancelled"
)

// The states of an unfinished flow, which are never stored: see flow.State.
const (
	Running State = "running"
	Stuck   State = "stuck"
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

	Signal   int    `json:"signal,omitzero"`   // the position of the signal that an Await or a First has taken
	Operator string `json:"operator,omitzero"` // who has given the outcome by hand

	// Winner is that of a First. If it is a child, the step of that child has the result or the error.
	Winner Source `json:"winner,omitzero"`
}

// A Source is a signal or a child that a First waits for. One of its fields is set.
type Source struct {
	Signal string `json:"signal,omitzero"`
	Child  string `json:"child,omitzero"` // the name of the step that has started it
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

// A CleanUp is the payload of the job that follows a flow which has failed or was cancelled. It has copies, so it
// outlasts the flow's retention.
type CleanUp struct {
	FlowID string          `json:"flow_id"`
	Cause  Failure         `json:"cause"`
	Input  json.RawMessage `json:"input,omitzero"` // of the first round; nil if it leaves no room for the rest
}

// CleanUpName is the name under which tests see a clean-up among the steps of its flow. It is not stored.
const CleanUpName = ReservedPrefix + "clean-up"

// CleanUpOf returns the id of the job that cleans up after the job of a flow, if there is one.
func CleanUpOf(flow occurrence.Occurrence) string {
	return occurrence.ID(flow.Scope, jobstep.CleanUpTrigger(flow.Trigger), jobstep.CleanUpID(flow.ID, flow.Number))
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
	KindFirst Kind = "First"

	KindContinue Kind = "Continue" // only of [ContinuedName]
)

// A Step is one step or undo. It is open until it has an outcome. After that only an operator can replace it, and only if an
// operator has given it and the flow could not read it.
type Step struct {
	Name     string `json:"-"` // in its round: see [Step.Key]
	Round    int    `json:"-"` // from 1
	Kind     Kind   `json:"kind"`
	Position int    `json:"position,omitzero"` // in its round, from 1; 0 for an undo
	Of       string `json:"of,omitzero"`       // the name of the signal, or of the child's flow

	Sources []Source `json:"sources,omitzero"` // of a First, as of its last write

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

	// IsPolling says that the latest attempt of a Step has asked for a later one, and not because a limit without keys
	// was throttled. A release that does not know the field drops it, so a throttle can then count one attempt sooner.
	IsPolling bool `json:"polling,omitzero"`

	// EndsAtFailure says that a Wait is that of an All. The first failure of one of its children becomes its outcome.
	EndsAtFailure bool `json:"ends_at_failure,omitzero"`
	// LookUpLag is that of a Call, as of its last attempt. It tells readers how long its doubt can last by itself.
	LookUpLag time.Duration `json:"lag,omitzero"`
	// InputSum is a short hash of the input of a child.
	InputSum string `json:"input,omitzero"`
	// IsContended says that the function of a Tx has run, and the store was too busy to commit it. Its next attempts
	// take a long lease and lock the flow first, so that neither renewals nor signals can overtake them.
	IsContended bool `json:"contended,omitzero"`
	// Doubt says why a look-up that finds nothing can't rule a Call out. It is empty if it can.
	Doubt string `json:"doubt,omitzero"`
	// Mistake is the reason of the hold after a step has begun inside the last attempt of a Call. That attempt does not count.
	Mistake string `json:"mistake,omitzero"`
	// Misfit is the position of a signal that an open Await or First can't read. An operator's outcome takes its place.
	Misfit int `json:"misfit,omitzero"`

	Until   time.Time `json:"until,omitzero"` // the end of a sleep, or the timeout of an Await or a First; for a Step, see [KeyLifetime]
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

	// IsOmitted says that the child has completed, and its result was beyond [MaxChildBytes]. IsLost is set too, so a
	// release that doesn't know this field also holds the parent.
	IsOmitted bool `json:"omitted,omitzero"`
}

// LacksResult reports whether the step's child has completed, and the step has got no copy of its result.
func (s Step) LacksResult() bool { return s.Outcome == nil && s.Child != nil && s.Child.IsOmitted }

// HasSucceeded reports whether the step has a result.
func (s Step) HasSucceeded() bool { return s.Outcome != nil && s.Outcome.Failure == nil }

// HasFailed reports whether the step has a final error.
func (s Step) HasFailed() bool { return s.Outcome != nil && s.Outcome.Failure != nil }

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

	Key string    `json:"-"` // see [SignalKey]
	At  time.Time `json:"-"`
}

// SignalKey returns the name in the key of a signal's receipt. Erasure keeps that key, so it does not show the id.
func SignalKey(name, id string) string { return digest.Of("countersign/flow-signal/v1", name, id)[:32] }

// KeyLifetime is how long the other system is trusted to know the idempotency key of a Step. Many providers forget one
// after 24 hours. It is stored format, because the Until of a begun Step is the time of its first attempt plus
// KeyLifetime.
const KeyLifetime = 24 * time.Hour

// FirstSentAt returns when a Step, or the undo of one, was first sent with its key. It is zero for a step of another kind, and for a
// repeatable one. If an older release has begun the step, its last write is all that is known, and the true time can be earlier.
func (s Step) FirstSentAt() time.Time {
	switch {
	case s.Kind != KindStep || !s.IsBegun:
		return time.Time{}
	case s.Until.IsZero():
		return s.At
	}
	return s.Until.Add(-KeyLifetime)
}

// MayKeyBeForgotten reports whether another attempt at an open Step can repeat its effect, because its key is so old.
func (s Step) MayKeyBeForgotten(now time.Time) bool {
	sentAt := s.FirstSentAt()
	return s.Outcome == nil && !sentAt.IsZero() && now.Sub(sentAt) > KeyLifetime
}

// The timeline recognises these texts in stored errors and reasons, because no field has the same facts. They are
// stored format, and never change.
const (
	UndoErrorPrefix    = "the undo of step "          // begins the error of an undo's failed attempt
	FailedErrorPrefix  = "the flow has failed: "      // begins the last error of a failed flow's job
	ReasonParentUndone = "its parent is being undone" // is the reason with which a parent cancels its child
)
