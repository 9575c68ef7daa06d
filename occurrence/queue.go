package occurrence

import (
	"cmp"
	"context"
	"encoding/hex"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/guarded"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/valid"
)

// Queue is what producers and workers need. Every backend implements it.
//
// In every request, the zero scope is [countersign.DefaultScope].
//
// All methods are safe for concurrent use and share no memory with the caller. If a request is invalid,
// the error is a [*countersign.MalformedError]. If it is too large, the error is a
// [*countersign.LimitError]. Package [github.com/countersign/countersign/store] describes the errors of
// the database. After an [*UnknownOutcomeError], send the same request again.
type Queue interface {
	// RecordOccurrences adds occurrences to the queue. Each record has its own result: if one is refused,
	// the others are still recorded. They are durable when the method returns, or, in a transaction, after
	// its commit. A request without records does nothing.
	RecordOccurrences(ctx context.Context, req RecordOccurrences) ([]Recorded, error)

	// ClaimOccurrences leases due occurrences to a worker, ordered by priority and then by the time of
	// recording. Each trigger has a limit of concurrent leases, by default one. An occurrence that has no
	// attempts left is quarantined and not returned. Within a priority, the queues of the scope take
	// turns, and a postponed occurrence counts as recorded when it became due again. A claim can return
	// fewer than Max although more are due.
	ClaimOccurrences(ctx context.Context, req ClaimOccurrences) ([]Claimed, error)

	// RenewLease extends a lease. You can also renew a lease that has ended, until another worker claims the
	// occurrence, or another job gets its slot in a [Limit]. After that, the error is a [*LeaseLostError]. The same
	// rule applies to CompleteOccurrence, FailOccurrence and ReleaseOccurrence.
	RenewLease(ctx context.Context, req RenewLease) (Settled, error)

	// CompleteOccurrence marks the occurrence as completed. If it was already completed under this lease, Already is
	// set.
	CompleteOccurrence(ctx context.Context, req CompleteOccurrence) (Settled, error)

	// FailOccurrence says that the attempt has failed. The occurrence waits before it is tried
	// again. After the last attempt it is quarantined.
	FailOccurrence(ctx context.Context, req FailOccurrence) (Settled, error)

	// ReleaseOccurrence returns an occurrence to the queue, and the attempt does not count. A second call with the same
	// lease gets a [*LeaseLostError].
	ReleaseOccurrence(ctx context.Context, req ReleaseOccurrence) (Settled, error)

	// ReadOccurrence returns an occurrence with the receipts of its effects. If there is none with
	// this id, the error is an [*UnknownOccurrenceError].
	ReadOccurrence(ctx context.Context, req ReadOccurrence) (Occurrence, error)
}

// Settled is the state of an occurrence after a request has changed it.
type Settled struct {
	State      State
	Already    bool      // the same request has succeeded before, under this lease
	LeaseUntil time.Time // when the lease ends, if the state is InProgress
	DueAt      time.Time // when the occurrence can be claimed again, if the state is Waiting
	// Settlement tells whether the transaction has committed. It is nil if the change is already
	// durable.
	Settlement *countersign.Settlement
}

// ClaimOccurrences is the request of [Queue.ClaimOccurrences].
type ClaimOccurrences struct {
	// Scope is the queue. With an event store only, it is all queues of that event store.
	Scope    countersign.Scope
	Worker   string        // the worker's name, which must be unique for each start of a worker
	Max      int           // how many occurrences to lease, at most MaxClaims; 0 is 1
	Lease    time.Duration // how long the leases last, cut to MaxLease; 0 is DefaultLease
	Triggers []string      // the job kinds to claim; empty means all
	// Wait is how long to wait if there is nothing to claim. 0 returns at once.
	Wait time.Duration

	// Definitions has the settings that the worker's code gives to some triggers, in each queue of the scope.
	Definitions map[string]Definition `json:",omitzero"`

	// Limits has the named limits that the worker's code gives to some triggers, in the whole event store. An empty
	// list says that a trigger has none. The store keeps them, and they bind all claims, also those that bring none.
	//
	// If workers differ, the one that has begun to claim last decides. Once nobody has claimed with its limits for a
	// minute, and the last such worker runs no job, those of the others hold again.
	Limits map[string][]LimitDefinition `json:",omitzero"`

	// The other fields are set by workers and servers. A wrapper must pass them on, and an adapter may ignore them.

	// Link connects the claim with the other jobs of its worker's process. Suspect jobs then run apart, and the worker
	// learns of cancellations, of backlogs, and of the leases of a claim whose answer was lost.
	Link *jobhost.Link `json:"-"`

	// Logger gets a line for each job that the claim quarantines, and for limits that don't work as intended.
	Logger *slog.Logger `json:"-"`

	// Remote has the terms of a claim that a server makes for a worker in another process. It is nil otherwise.
	Remote *jobhost.RemoteClaim `json:"-"`

	// WithinQueue says that the remote worker lacks the scope of the whole event store. Limits then changes nothing,
	// and the store refuses the claim if a trigger lacks one of them.
	WithinQueue guarded.Flag `json:"-"`

	// HasBegun says that the remote worker has claimed with these Limits before, perhaps at another server.
	HasBegun bool `json:"-"`
}

// Check returns the first error in the request.
func (r ClaimOccurrences) Check() error {
	if err := valid.QueueOrStore(r.Scope); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("worker", r.Worker); err != nil {
		return err
	}
	for _, t := range r.Triggers {
		if err := countersign.CheckIdentity("trigger", t); err != nil {
			return err
		}
	}
	for name, d := range r.Definitions {
		if err := d.check(name); err != nil {
			return err
		}
	}
	if err := checkLimitsOfClaim(r.Limits); err != nil {
		return err
	}
	switch {
	case r.Max < 0:
		return &countersign.MalformedError{Field: "maximum", Reason: "is negative"}
	case r.Max > MaxClaims:
		return &countersign.LimitError{Field: "maximum", Unit: "items", Limit: MaxClaims, Actual: int64(r.Max)}
	case r.Wait < 0:
		return &countersign.MalformedError{Field: "wait", Reason: "is negative"}
	}
	return checkLease(r.Lease)
}

// RenewLease is the request of [Queue.RenewLease].
type RenewLease struct {
	Scope  countersign.Scope
	Lease  Lease
	Length time.Duration // how long the lease lasts from now, cut to MaxLease; 0 is DefaultLease

	// Overdue says that the handler has outlasted its timeout, and still runs. The job gets that as its LastError, and
	// counts as failing since its claim, so that alerts see it. Its lease and its attempts stay, and it can still be
	// completed. Python and Node workers set it. A store without FailingSince can ignore it.
	Overdue bool
}

// Check returns the first error in the request.
func (r RenewLease) Check() error {
	if err := checkLease(r.Length); err != nil {
		return err
	}
	return r.Lease.check(r.Scope)
}

// CompleteOccurrence is the request of [Queue.CompleteOccurrence].
type CompleteOccurrence struct {
	Scope countersign.Scope
	Lease Lease

	// ClosesGivenUp also cancels the quarantined occurrence for which this one compensates, if there is one: see
	// [JobOptions].
	ClosesGivenUp bool `json:",omitzero"`

	// Burst is set by a server for completions that it begins together, so that they share a commit.
	Burst *runner.Burst `json:"-"`
}

// Check returns the first error in the request.
func (r CompleteOccurrence) Check() error { return r.Lease.check(r.Scope) }

// FailOccurrence is the request of [Queue.FailOccurrence].
type FailOccurrence struct {
	Scope countersign.Scope
	Lease Lease
	Error string // what went wrong; a text longer than MaxErrorBytes loses its middle
	Never bool   // quarantines the job now, because another attempt can't help

	// Delay is the time until the next attempt. 0 is [FirstRetry], doubled with each attempt up to [LongestRetry].
	Delay time.Duration `json:",omitzero"`

	// Hold says that the worker's code is at fault, and not the job: see [Occurrence].HeldSince. The attempt does not
	// count. The job waits as long as it has been held so far, at least [FirstRetry] and at most [LongestRetry].
	Hold bool `json:",omitzero"`

	// Discard cancels the job instead of quarantining it: see [Discard]. It requires Never. A flow is held all the
	// same.
	Discard bool `json:",omitzero"`
}

// Check returns the first error in the request.
func (r FailOccurrence) Check() error {
	if r.Delay < 0 {
		return &countersign.MalformedError{Field: "delay", Reason: "is negative"}
	}
	if r.Discard && !r.Never {
		return &countersign.MalformedError{Field: "request", Reason: "is to discard a job, and lacks Never"}
	}
	if r.Hold && (r.Never || r.Delay > 0) {
		return &countersign.MalformedError{Field: "request", Reason: "is to hold a job, and also has Never or a delay"}
	}
	return r.Lease.check(r.Scope)
}

// ReleaseOccurrence is the request of [Queue.ReleaseOccurrence].
type ReleaseOccurrence struct {
	Scope countersign.Scope
	Lease Lease
	// Delay is how long the occurrence waits before it can be claimed again. After MaxPostponements
	// releases with a delay, each further one counts as a failed attempt. A release without a delay never
	// counts.
	Delay time.Duration
	// Until is when the occurrence can be claimed again, by the store's clock. It is an alternative to Delay, and such
	// a release never counts as a failed attempt.
	Until time.Time `json:",omitzero"`

	// Uncounted keeps a release with a Delay from counting towards MaxPostponements: see [Snooze]. With a Delay of
	// exactly one microsecond, the job only goes behind the due ones, and stays failing if it was.
	Uncounted bool `json:",omitzero"`

	// Throttles names a limit that pauses for Delay, but at most for [MaxThrottle]: see [Limit.Throttled]. A name that
	// no worker has defined pauses nothing.
	Throttles string `json:",omitzero"`

	// WithinQueue is set by a server for a caller that lacks the scope of the whole event store. The store then refuses
	// to pause a limit that is not per key.
	WithinQueue guarded.Flag `json:"-"`

	// Setback is set by a worker or a consumer that gives the job back after a failure or an outage, or with an effect
	// in doubt. That changes what operators see of the job, and can change its position, but never its attempts.
	Setback jobwait.Setback `json:"-"`
}

// Check returns the first error in the request.
func (r ReleaseOccurrence) Check() error {
	if err := valid.Time("until", r.Until); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("limit's name", cmp.Or(r.Throttles, "-")); err != nil {
		return err
	}
	if r.Throttles != "" && r.Delay == 0 {
		return &countersign.MalformedError{Field: "request", Reason: "is to throttle a limit, and has no delay"}
	}
	if r.Delay != 0 && !r.Until.IsZero() {
		return &countersign.MalformedError{Field: "request", Reason: "has both a delay and a time"}
	}
	if r.Delay < 0 {
		return &countersign.MalformedError{Field: "delay", Reason: "is negative"}
	}
	return r.Lease.check(r.Scope)
}

// ReadOccurrence is the request of [Queue.ReadOccurrence].
type ReadOccurrence struct {
	Scope countersign.Scope
	ID    string

	OnlyCurrentRound bool `json:"-"` // lets the store leave out the receipts of a flow's ended rounds
}

// Check returns the first error in the request.
func (r ReadOccurrence) Check() error { return checkID(r.Scope, r.ID) }

func checkLease(d time.Duration) error {
	if d < 0 || d > 0 && d < time.Microsecond {
		return &countersign.MalformedError{Field: "lease", Reason: "is shorter than a microsecond"}
	}
	return nil
}

func (l Lease) check(scope countersign.Scope) error {
	if err := checkID(scope, l.ID); err != nil {
		return err
	}
	if err := valid.Integer("epoch", l.Epoch); err != nil {
		return err
	}
	return countersign.CheckIdentity("worker", cmp.Or(l.Worker, "-"))
}

// checkID returns an error unless scope is one queue, and id has the form that [ID] returns.
func checkID(scope countersign.Scope, id string) error {
	if err := checkQueue(scope); err != nil {
		return err
	}
	if b, err := hex.DecodeString(id); err != nil || len(b) != 32 || hex.EncodeToString(b) != id {
		return &countersign.MalformedError{Field: "occurrence id", Reason: "is not a SHA-256 in lower-case hexadecimal digits"}
	}
	return nil
}
