package flowstore

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// A Store keeps flows. It is that of a database or of a transaction. A request that writes can be repeated after an unknown outcome.
type Store interface {
	Reader

	// Send stores a signal. It wakes the flow if that waits for the signal, or has now reached its limit and waits for
	// another one. Outside of the engine, call [Send.SendThrough] instead.
	Send(ctx context.Context, req Send) (isDuplicate bool, err error)

	// Cancel asks a flow to undo its steps. Outside of the engine, call [Cancel.SendThrough] instead.
	Cancel(ctx context.Context, req Cancel) error

	// Read returns the receipts of a flow's current round, and the store's time. There can be some of ended rounds among them.
	Read(ctx context.Context, scope countersign.Scope, lease occurrence.Lease) ([]receipt.Receipt, time.Time, error)

	// ReadClosed returns those of the signals that ended rounds have closed. The caller must apply [Round.Keeps].
	ReadClosed(ctx context.Context, flow Ref, signals []string) ([]Closed, error)

	// EachUnfinished calls visit for the flows of a trigger that are unfinished when it begins. scope can be an event store.
	EachUnfinished(ctx context.Context, scope countersign.Scope, trigger string, visit func(Stored) error) error

	// Update is the request of the worker that runs a flow. It is refused with the queue's error unless the lease holds.
	Update(ctx context.Context, req Update) (Updated, error)

	// AwaitCancellation returns when a flow has a cancellation that will undo it, or with an error.
	AwaitCancellation(ctx context.Context, flow Ref) (Cancellation, error)

	// DeletePreviousRound deletes a batch of the round before the current one, under the worker's lease. The first request has no
	// cursor, and the last one returns none. A worker does this before it ends a later round, so a flow has two rounds at most.
	DeletePreviousRound(ctx context.Context, flow Ref, lease occurrence.Lease, cursor string) (next string, err error)

	// BeginIrreversible tells a transaction that it will commit an [Update] after which a flow can't be undone. Its Cancel then says
	// that it is too late for that flow. It writes nothing.
	BeginIrreversible(job string)

	// GiveOutcome ends an open step or undo for an operator, and wakes the flow.
	GiveOutcome(ctx context.Context, req GiveOutcome) error

	// FindHeld returns the job ids of the held flows among a flow and those that it waits for, at any depth. A parent
	// comes before its children. A flow counts as held while a worker replays it, until that run stores a step.
	FindHeld(ctx context.Context, flow Ref) ([]string, error)

	// LogRetry adds to the audit log that an operator has retried the flows that a flow waits for.
	LogRetry(ctx context.Context, flow Ref, operator, reason string) error

	// Dismiss takes a flow off the list of those with unread signals. If it has ended, its history keeps them. Otherwise
	// its overlooked signals are deleted.
	Dismiss(ctx context.Context, req Dismiss) error

	// ListUnread returns the flows with unread signals that are not dismissed. scope can be an event store.
	ListUnread(ctx context.Context, scope countersign.Scope) ([]Unread, error)
}

// A Port is the port of a store or a transaction of the engine.
type Port interface {
	port.Port
	Flows() Store

	// PauseLimit is the first half of a release that throttles a limit: it writes the pause, and leaves the lease as it is.
	PauseLimit(ctx context.Context, req occurrence.ReleaseOccurrence) error
}

// A Ref names a flow as its user does.
type Ref struct {
	Scope countersign.Scope
	Name  string
	ID    string // the idempotency id
}

// Job returns the id of the flow's job.
func (r Ref) Job() string { return occurrence.ID(r.Scope, jobstep.FlowTrigger(r.Name), r.ID) }

// ChildOf returns the child that a step has started. parent is the id of the job that has the step.
func ChildOf(scope countersign.Scope, parent string, step Step) Ref {
	return Ref{Scope: scope, Name: step.Of, ID: jobstep.ChildID(parent, step.Key())}
}

// Check returns the first error in the reference.
func (r Ref) Check() error {
	if err := CheckName(r.Name); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("flow's id", r.ID); err != nil {
		return err
	}
	return r.Scope.Check()
}

// CheckName returns an error unless a flow can have the name.
func CheckName(name string) error {
	return valid.IdentityWithin("flow's name", name, jobstep.MaxNameBytes)
}

// Stored is a flow with its input and its history.
type Stored struct {
	Job occurrence.Occurrence // with the receipts of [Store.Read]
	Now time.Time
}

// An Update changes a flow for its worker. The parts are carried out in the order of the fields.
type Update struct {
	Flow  Ref
	Lease occurrence.Lease
	Round int // that the run has read

	// IsIrreversible says that the run knows of an irreversible step that has succeeded.
	IsIrreversible bool
	// IsForward refuses the whole update if the flow must be undone: see [Updated].IsRefused.
	IsForward bool

	// Step is stored, unless it has an outcome or a child already. If it has no Until, it gets the store's time plus Length, unless
	// that is 0.
	Step   *Step
	Length time.Duration
	// Known saves the read of the step. Only its worker writes an open step while the lease holds, so the run knows how it is stored,
	// unless it repeats a request.
	Known Knowledge
	// Starts are new steps with their children, which are recorded in this order. Known applies to them too. An update
	// with Starts has no Step.
	Starts []Start
	// TakesOverlooked says that the step takes a signal which an operator can have dismissed. Then the update is refused.
	TakesOverlooked bool

	// Admission begins an attempt of the call in Step, and Evidence stores the result of a call. An update has one of
	// them at most. They write what [ack.Ledger] would, but both need the lease, and neither releases the job.
	Admission *ack.AdmitDelivery
	Evidence  *ack.RecordEvidence

	// Status replaces the stored one.
	Status *Status

	// Closings are those of stored steps, and those that open a signal again. A Step that is closing needs none, and overrules them.
	Closings []Closing

	// Undo begins the undoing, unless that has begun. An accepted cancellation takes its place.
	Undo *End
	// CancelChildren are the steps whose children are cancelled, unless it is too late for that.
	CancelChildren []Step

	// Release ends the lease.
	Release *Release
}

// A Knowledge is what a run knows about how a step is stored.
type Knowledge int

// What a run can know.
const (
	MayBeStored Knowledge = iota
	NotStored
	StoredOpen
)

// A Start is a step that starts a child, with the child's input.
type Start struct {
	Step     Step
	Input    []byte
	OrderKey string
	LimitKey string // empty is that of the parent
	Label    string // that of the parent, as its claim has it
}

// A Release ends a run. At most one of End, Continue, IsHeld, Delay, IsSleep, IsFirst, Signal and Children is set, but Signal can go
// with IsHeld, and Signal and Children with IsFirst. With none, the flow is due at once.
//
// The flow is also due at once if the run has missed something: a cancellation, a signal, the end of a child, or
// a retry.
type Release struct {
	// These say what the run has seen.
	SawCancel bool
	Signals   int
	Steps     int
	Taken     int // how many signals its steps have taken
	Spent     int // see [Round]

	StepBytes     int // see [Head]
	SignalBytes   int
	HasLargeValue bool
	IsSizeLogged  bool

	End      *End
	Continue []byte        // the input of the next round
	IsHeld   bool          // Error is the reason
	Delay    time.Duration // until the next attempt of a step
	IsSleep  bool          // until the Until of the update's step
	Signal   string        // or until the Until of the update's step, if it has one
	Children []string      // the keys of their steps
	IsFirst  bool          // until one of the Sources of the update's step has come, or until its Until

	// Yields puts the flow behind the jobs that are due before it, also if the release has an Error or no Delay.
	Yields bool

	// NeedsRecheck says that the end of a child can decide the wait without waking the flow.
	NeedsRecheck bool

	For   string // what the flow waits for, for operators
	Error string // becomes the job's LastError

	// FailsAgain says that the update's step has failed before, although its count of attempts may not show that.
	FailsAgain bool

	// KeepsCrashes leaves the job's count of attempts as it is. Other releases reset it, because the run has survived.
	KeepsCrashes bool
}

// Updated is the result of an [Update].
type Updated struct {
	Head   *Head // nil if the update did not depend on it
	Step   Step  // as it is stored now
	IsKept bool  // the step had its outcome before
	// Call is the ledger's record after the update's Admission or Evidence, or nil.
	Call *ack.Record
	// Started has the steps of the update's Starts.
	Started []Step
	// IsRefused says that nothing was stored: see [Update].IsForward. The timeout of a closing wait is also refused if a signal has
	// come in time after all.
	IsRefused bool

	Unread []string // the names of the signals that the flow has left unread, if the update has ended it
	// Overlooked has the names of the signals that need attention since the update has ended a round.
	Overlooked []string
}

// Send is the request of [Store.Send]. With an operator, it is listed in the audit log.
type Send struct {
	Flow  Ref
	Name  string
	ID    string // of the signal
	Value []byte // JSON

	MayBeUnread bool

	Operator, Reason string
}

// Check returns the first error in the request.
func (s Send) Check() error {
	if err := s.Flow.Check(); err != nil {
		return err
	}
	if err := valid.IdentityWithin("signal's name", s.Name, jobstep.MaxNameBytes); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("signal's id", s.ID); err != nil {
		return err
	}
	if len(s.Value) > MaxValueBytes {
		return &countersign.LimitError{Field: "signal", Unit: "bytes", Limit: MaxValueBytes, Actual: int64(len(s.Value))}
	}
	if !json.Valid(slices.Concat([]byte("[["), s.Value, []byte("]]"))) || !json.Valid(s.Value) { // an outcome has it two levels deep
		return &countersign.MalformedError{Field: "signal", Reason: "is not JSON, or is nested too deeply"}
	}
	if s.Operator == "" {
		return nil
	}
	return occurrence.CancelOccurrence{Scope: s.Flow.Scope, ID: s.Flow.Job(), Operator: s.Operator, Reason: s.Reason}.Check()
}

// Cancel is the request of [Store.Cancel]. With an operator, it is listed in the audit log.
type Cancel struct {
	Flow Ref
	Cancellation
}

// Check returns the first error in the request.
func (c Cancel) Check() error {
	if err := c.Flow.Check(); err != nil {
		return err
	}
	return valid.Text("reason", c.Reason, occurrence.MaxErrorBytes)
}

// GiveOutcome is the request of [Store.GiveOutcome].
type GiveOutcome struct {
	Flow    Ref
	Step    string  // its key, or its name in the current round
	Round   int     // that the operator has seen, or 0. The key of a step of the first round does not say it
	Outcome Outcome // with its operator
	Reason  string

	// HeldSince is that of the job as the operator has seen it, or zero. Each outcome changes it, so the request
	// replaces no outcome that was given since. If it is zero, the request replaces no different outcome at all.
	HeldSince time.Time
}

// Dismiss is the request of [Store.Dismiss]. It is listed in the audit log.
type Dismiss struct {
	Flow             Ref
	Operator, Reason string
}

// A Problem says why a request was refused.
type Problem int

// The problems of a [RefusedError].
const (
	Unknown       Problem = iota // there is no such flow
	TooLate                      // for a signal, a cancellation or an outcome
	NoResult                     // the flow has ended, and AwaitEnd can't say how, or its status is gone
	NotOpen                      // the step can't get this outcome
	NothingUnread                // there is nothing to dismiss
)

// A RefusedError matches [countersign.ErrRefused].
type RefusedError struct {
	Flow    Ref
	Problem Problem
	Reason  string // a clause about the flow, such as "it has completed"

	IsClosed bool // it is too late only for signals of this name
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("flow %.80q with id %.120q: %s", e.Flow.Name, e.Flow.ID, e.Reason)
}

// Is reports whether target is the error's kind.
func (e *RefusedError) Is(target error) bool { return target == countersign.ErrRefused }

// A List names flows that need attention. An entry is a receipt whose key has a reserved name in the place of a job's id, so the
// entries of one trigger are one range, in the order of their jobs' numbers.
type List string

// The lists. Their names are stored format.
const (
	ListOfUnread   List = "unread"  // its entries are [UnreadEntry]
	ListOfWarnings List = "warning" // its entries are [Warning]
)

func (l List) occurrencePrefix() string { return ReservedPrefix + string(l) + ":" }

func (l List) effectPrefix() string { return "countersign/" + string(l) + "/" }

// Key returns the key of a flow's entry. number and job are those of its job.
func (l List) Key(scope countersign.Scope, trigger string, number uint64, job string) receipt.Key {
	effect := fmt.Sprintf("%s%020d/%s", l.effectPrefix(), number, job)
	return receipt.Key{Namespace: jobstep.Namespace(scope), Occurrence: l.occurrencePrefix() + trigger, Effect: effect}
}

// ParseEntryKey is the inverse of [List.Key], for each list. isEntry is false for other keys.
func ParseEntryKey(key receipt.Key) (number uint64, job string, isEntry bool) {
	if !strings.HasPrefix(key.Occurrence, ReservedPrefix) {
		return 0, "", false
	}
	for _, l := range []List{ListOfUnread, ListOfWarnings} {
		rest, isReserved := strings.CutPrefix(key.Effect, l.effectPrefix())
		if !isReserved || !strings.HasPrefix(key.Occurrence, l.occurrencePrefix()) {
			continue
		}
		digits, job, _ := strings.Cut(rest, "/")
		number, err := strconv.ParseUint(digits, 10, 64)
		return number, job, err == nil
	}
	return 0, "", false
}

// IsEntryKey reports whether a key is that of an entry in a list.
func IsEntryKey(key receipt.Key) bool {
	_, _, isEntry := ParseEntryKey(key)
	return isEntry
}
