package occurrence

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/guarded"
	"github.com/countersign/countersign/internal/valid"
)

// Operations is what operators need. Every backend implements it. The rules for scopes, concurrency and errors
// are those of [Queue].
type Operations interface {
	// ListOccurrences returns a page of a queue, or of its occurrences in one state. Waiting occurrences
	// are in the order of their claims, with delayed ones at the end. But ready ones with a LimitKey come before all
	// others: by priority, and then key by key, the keys in no particular order. One of them that waits for its
	// order key can be among the others instead. Those in progress are ordered by the
	// end of their leases, as are cancelled ones that their worker has not given back, and all others by EndedAt.
	ListOccurrences(ctx context.Context, req ListOccurrences) (Page, error)

	// ListQueues returns the scopes of all queues of the store.
	ListQueues(ctx context.Context) ([]countersign.Scope, error)

	// ReadQueue returns the settings and the numbers of occurrences of each trigger that has
	// occurrences in the queue, or settings of its own.
	ReadQueue(ctx context.Context, scope countersign.Scope) ([]TriggerStatus, error)

	// ObserveOccurrences returns the unfinished occurrences of a queue again and again: at once,
	// when something has changed, and after each period. To stop, end the loop or the context.
	// To handle an occurrence, you must still claim it with ClaimOccurrences. If one can be claimed,
	// the snapshot shows that, whatever its limit: see [Snapshot].
	ObserveOccurrences(ctx context.Context, req ObserveOccurrences) iter.Seq2[Snapshot, error]

	// FindOccurrences returns where occurrences are, in all queues: the one with an id, or those that a message, a job, an
	// effect or a delivery has recorded. Each result is the request that reads the occurrence.
	FindOccurrences(ctx context.Context, req FindOccurrences) ([]ReadOccurrence, error)

	// RetryQuarantined lets a quarantined occurrence be tried again, with new attempts. If it is
	// not quarantined, the error is a [*NotQuarantinedError]. If it was given up or stopped, the error is a
	// [*GivenUpError].
	RetryQuarantined(ctx context.Context, req RetryQuarantined) (Settled, error)

	// CancelOccurrence ends an occurrence for good. If a worker has claimed it, its lease is lost,
	// and a [Worker] ends the handler's context. The order key and the slot among the live leases stay
	// taken until the lease ends, or until the worker tries to complete, fail or release the occurrence.
	// If it has ended before, the error is a [*FinishedError]. If it was given up, and the job that
	// compensates for it has not ended, the error is a [*GivenUpError].
	CancelOccurrence(ctx context.Context, req CancelOccurrence) (Settled, error)

	// ConfigureTrigger changes the settings of a trigger in one queue, for all processes. If the trigger is not registered, the error is an [*UnknownTriggerError].
	ConfigureTrigger(ctx context.Context, req ConfigureTrigger) (Settings, error)

	// ExpireWorker ends the leases of a worker that has died, so that other workers can claim its
	// occurrences at once. It returns the number of leases. The worker's name is in [Occurrence].Worker.
	ExpireWorker(ctx context.Context, req ExpireWorker) (int, error)

	// PruneOccurrences deletes the payloads and errors of old completed or cancelled occurrences. It keeps
	// their ids, so recording them again has no effect. Jobs and flows that got no ID in their [RecordOptions] are
	// deleted completely, and so are the children of pruned flows. It returns the number of pruned occurrences.
	PruneOccurrences(ctx context.Context, req PruneOccurrences) (int, error)
}

// ListOccurrences is the request of [Operations.ListOccurrences].
type ListOccurrences struct {
	Scope   countersign.Scope
	State   State  // empty is all states, in the order in which the occurrences were recorded
	Trigger string // only of this trigger; empty is of all
	Limit   int    // 0 is DefaultPageLimit
	After   string // Next of the page before
}

// validCursor matches the cursor of a page: the number of a phase, the sort value in that phase, and the
// number of the last occurrence.
var validCursor = regexp.MustCompile(`^([01]\.-?[0-9]{1,18}\.[0-9]{1,19})?$`)

// Check returns the first error in the request.
func (r ListOccurrences) Check() error {
	if !validCursor.MatchString(r.After) {
		return &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
	}
	if err := checkQueue(r.Scope); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("trigger", cmp.Or(r.Trigger, "-")); err != nil {
		return err
	}
	switch r.State {
	case "", Waiting, InProgress, Completed, Quarantined, Cancelled:
	default:
		return &countersign.MalformedError{Field: "state", Reason: "is unknown"}
	}
	if r.Limit < 0 || r.Limit > MaxPageLimit {
		return &countersign.MalformedError{Field: "limit", Reason: "is not between 0 and 10000"}
	}
	return nil
}

// A Page of [Operations.ListOccurrences].
type Page struct {
	Occurrences []Occurrence
	Next        string // where the next page begins; empty if there is none
}

// A TriggerStatus is what [Operations.ReadQueue] returns of a trigger.
type TriggerStatus struct {
	Trigger  string
	Settings Settings
	Counts   map[State]int // a count of [MaxCount] means "MaxCount or more"

	// WaitingSince is since when the oldest occurrence could have been claimed: since it is due, or since its lease has ended. One
	// behind an order key is no older than those before it. It is zero if none is due.
	WaitingSince time.Time

	// Abandoned is how many of those in progress have a lease that has ended. They wait for another worker.
	Abandoned int
}

// ObserveOccurrences is the request of [Operations.ObserveOccurrences].
type ObserveOccurrences struct {
	Scope  countersign.Scope
	Limit  int           // of occurrences in a snapshot; 0 is DefaultPageLimit
	Period time.Duration // 0 is a second; a longer one is shortened to that

	// BeforeSnapshot, unless it is nil, is called before each snapshot is loaded, so that a server can wait for memory.
	// Its error ends the observation. An adapter may ignore it.
	BeforeSnapshot func() error `json:"-"`
}

// Check returns the first error in the request.
func (r ObserveOccurrences) Check() error {
	if r.Period < 0 {
		return &countersign.MalformedError{Field: "period", Reason: "is negative"}
	}
	return ListOccurrences{Scope: r.Scope, State: Waiting, Limit: r.Limit}.Check()
}

// A Snapshot is the unfinished work of a queue at one moment.
//
// If not all of that work fits, the snapshot first gives a place to one occurrence of each trigger from which a worker
// could claim, as far as there is room. That occurrence is due or has a lease that has ended, by Now. The first of the
// others fill the remaining places. So a worker that claims whenever it sees such an occurrence misses no work.
type Snapshot struct {
	Now         time.Time    // the store's time
	Occurrences []Occurrence // those in progress, and then those that wait, in the order of their claims
}

// FindOccurrences is the request of [Operations.FindOccurrences]. Set either ID or Cause.
type FindOccurrences struct {
	ID string

	// Cause is as in [Occurrence]. There is no index for it: everything that was recorded between From and Until is looked at. So
	// choose a short time.
	Cause       countersign.Subject
	From, Until time.Time // both are included

	Limit int // at most so many, the first ones; 0 is DefaultPageLimit
}

// Check returns the first error in the request.
func (r FindOccurrences) Check() error {
	switch {
	case (r.ID == "") == (r.Cause == ""):
		return &countersign.MalformedError{Field: "request", Reason: "needs either an id or a cause"}
	case r.Limit < 0 || r.Limit > MaxPageLimit:
		return &countersign.MalformedError{Field: "limit", Reason: "is not between 0 and 10000"}
	case r.ID != "":
		return checkID(countersign.DefaultScope(), r.ID)
	}
	if err := valid.Time("from", r.From); err != nil {
		return err
	}
	return valid.Time("until", r.Until)
}

// RetryQuarantined is the request of [Operations.RetryQuarantined].
type RetryQuarantined struct {
	Scope    countersign.Scope
	ID       string
	Operator string // who decides it; required
	Reason   string

	DryRun guarded.Flag `json:"-"` // set by package ops in a transaction that it will roll back; leave it as it is
}

// Check returns the first error in the request.
func (r RetryQuarantined) Check() error { return checkAct(r.Scope, r.ID, r.Operator, r.Reason) }

// CancelOccurrence is the request of [Operations.CancelOccurrence].
type CancelOccurrence struct {
	Scope    countersign.Scope
	ID       string
	Operator string // who decides it; required
	Reason   string

	DryRun guarded.Flag `json:"-"` // set by package ops in a transaction that it will roll back; leave it as it is
}

// Check returns the first error in the request.
func (r CancelOccurrence) Check() error { return checkAct(r.Scope, r.ID, r.Operator, r.Reason) }

// ExpireWorker is the request of [Operations.ExpireWorker].
type ExpireWorker struct {
	Scope  countersign.Scope // with an event store only, it is all queues of that event store
	Worker string
}

// Check returns the first error in the request.
func (r ExpireWorker) Check() error {
	if err := valid.QueueOrStore(r.Scope); err != nil {
		return err
	}
	return countersign.CheckIdentity("worker", r.Worker)
}

// PruneOccurrences is the request of [Operations.PruneOccurrences].
type PruneOccurrences struct {
	Scope countersign.Scope
	State State         // Completed or Cancelled
	Age   time.Duration // how long ago they must have ended, at least; see [valid.RetentionPeriod]
	Limit int           // at most so many; 0 is 1000
}

// Check returns the first error in the request.
func (r PruneOccurrences) Check() error {
	if err := checkQueue(r.Scope); err != nil {
		return err
	}
	switch {
	case r.State != Completed && r.State != Cancelled:
		return &countersign.MalformedError{Field: "state", Reason: "is neither completed nor cancelled"}
	case r.Limit < 0 || r.Limit > MaxPageLimit:
		return &countersign.MalformedError{Field: "limit", Reason: "is not between 0 and 10000"}
	}
	return valid.RetentionPeriod("age", r.Age)
}

// A Waker ends the delay of an occurrence. Every backend of this module implements it. The rules for
// concurrency and errors are those of [Queue].
type Waker interface {
	// WakeOccurrence makes a waiting occurrence due now. Its order key and the limits of its trigger
	// still hold. If it was due before, Already is set. If it does not wait, the error is a
	// [*NotWaitingError].
	WakeOccurrence(ctx context.Context, req WakeOccurrence) (Settled, error)
}

// WakeOccurrence is the request of [Waker.WakeOccurrence].
type WakeOccurrence struct {
	Scope    countersign.Scope
	ID       string
	Operator string // who decides it, for the audit log; empty if no person does
	Reason   string

	// KeepSleep refuses the request for a job that sleeps between two steps. The error matches
	// [countersign.ErrRefused].
	KeepSleep bool

	DryRun guarded.Flag `json:"-"` // set by package ops in a transaction that it will roll back; leave it as it is
}

// Check returns the first error in the request.
func (r WakeOccurrence) Check() error {
	if r.Operator == "" && r.Reason == "" {
		return checkID(r.Scope, r.ID)
	}
	return checkAct(r.Scope, r.ID, r.Operator, r.Reason)
}

// NotWaitingError says that the occurrence can't be run now, because it does not wait. It matches
// [countersign.ErrRefused].
type NotWaitingError struct {
	ID    string
	State State
}

func (e *NotWaitingError) Error() string {
	return fmt.Sprintf("occurrence: job %s is %s, not waiting: only a waiting job can be run now", e.ID, e.State)
}

// Is reports whether target is the error's kind.
func (e *NotWaitingError) Is(target error) bool { return target == countersign.ErrRefused }

// An Eraser deletes the data of single occurrences. Every backend of this module implements it. The
// rules for concurrency and errors are those of [Queue].
type Eraser interface {
	// EraseOccurrence deletes an occurrence's payload and its hash, the last error, the order key, the unique key, the
	// cause, the trace, the metadata, the reason given to [Ref.Cancel], and the responses and reasons in the receipts
	// of its effects. Unless the occurrence is completed, it is cancelled as by [Operations.CancelOccurrence]. If it
	// was given up, the job that compensates for it is erased too.
	//
	// A flow is erased with its history, all its descendants, and the jobs of their OnGiveUp. That takes several
	// transactions, so repeat the request after an [*UnknownOutcomeError] or a crash.
	//
	// The job's limit key is deleted too. What a named limit has stored for that key belongs to all jobs with the key, and stays: take
	// its values back with [Limit.Configure], or erase the job with package ops.
	//
	// The trigger and the idempotency id stay, so that it never runs again: recording it with any
	// payload is AlreadyRecorded. If there was nothing left to delete, Already is set. If there is no
	// occurrence with this id, the error is an [*UnknownOccurrenceError].
	EraseOccurrence(ctx context.Context, req EraseOccurrence) (Settled, error)
}

// EraseOccurrence is the request of [Eraser.EraseOccurrence].
type EraseOccurrence struct {
	Scope    countersign.Scope
	ID       string
	Operator string // who decides it; required
	Reason   string

	DryRun guarded.Flag `json:"-"` // set by package ops in a transaction that it will roll back; leave it as it is
}

// Check returns the first error in the request.
func (r EraseOccurrence) Check() error { return checkAct(r.Scope, r.ID, r.Operator, r.Reason) }

func checkAct(scope countersign.Scope, id, operator, reason string) error {
	if err := checkID(scope, id); err != nil {
		return err
	}
	return checkOperator(operator, reason)
}

func checkOperator(operator, reason string) error {
	if err := countersign.CheckIdentity("operator", operator); err != nil {
		return err
	}
	switch {
	case len(reason) > MaxErrorBytes:
		return &countersign.LimitError{Field: "reason", Unit: "bytes", Limit: MaxErrorBytes, Actual: int64(len(reason))}
	case !utf8.ValidString(reason) || strings.Contains(reason, "\x00"):
		return &countersign.MalformedError{Field: "reason", Reason: "is not UTF-8 without NUL bytes"}
	}
	return nil
}
