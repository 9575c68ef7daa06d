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

// Queue has the database operations that enqueue, claim, finish and read jobs. Every backend implements it. In its
// names, an occurrence is a job, and a trigger is a job kind.
//
// In every request, the zero scope is [countersign.DefaultScope].
//
// All methods are safe for concurrent use and share no memory with the caller. If a request is invalid,
// the error is a [*countersign.MalformedError]. If it is too large, the error is a
// [*countersign.LimitError]. Package [github.com/countersign/countersign/store] describes the errors of
// the database. After an [*UnknownOutcomeError], send the same request again.
type Queue interface {
	// RecordOccurrences enqueues jobs. Each record of the request describes one job, and has its own result: if one is
	// refused, the others are still enqueued. The jobs are durable when the method returns, or, in a transaction, after
	// its commit. A request without records does nothing.
	RecordOccurrences(ctx context.Context, req RecordOccurrences) ([]Recorded, error)

	// ClaimOccurrences leases due jobs to a worker, ordered by priority and then by the time of enqueueing. Each job
	// kind has a limit of concurrent leases, by default one. A job that has no attempts left is not returned, but
	// quarantined: set aside for an operator. Within a priority, the queues of the request's scope are served
	// round-robin, and a postponed job counts as enqueued when it became due again. A claim can return fewer than Max
	// jobs although more are due.
	ClaimOccurrences(ctx context.Context, req ClaimOccurrences) ([]Claimed, error)

	// RenewLease extends a job's lease. You can also renew a lease that has expired, until another worker claims the
	// job, or another job gets this job's slot in a [Limit]. After that, the error is a [*LeaseLostError]. The same
	// rule applies to CompleteOccurrence, FailOccurrence and ReleaseOccurrence.
	RenewLease(ctx context.Context, req RenewLease) (Settled, error)

	// CompleteOccurrence marks a leased job as completed. If the job was already completed under this lease, the result
	// has Already set.
	CompleteOccurrence(ctx context.Context, req CompleteOccurrence) (Settled, error)

	// FailOccurrence records that an attempt at a leased job has failed. The job waits before it is tried again. After
	// its last attempt it is quarantined: set aside for an operator.
	FailOccurrence(ctx context.Context, req FailOccurrence) (Settled, error)

	// ReleaseOccurrence returns a leased job to the queue, and the attempt does not count against the job's attempt
	// limit. A second call with the same lease gets a [*LeaseLostError].
	ReleaseOccurrence(ctx context.Context, req ReleaseOccurrence) (Settled, error)

	// ReadOccurrence returns a job with its receipts, the stored results of its side effects. If there is no job with
	// this id, the error is an [*UnknownOccurrenceError].
	ReadOccurrence(ctx context.Context, req ReadOccurrence) (Occurrence, error)
}

// Settled is the state of a job after a request has renewed its lease, or has completed, failed or released it.
type Settled struct {
	State      State
	Already    bool      // the request was a repeat: it has succeeded before, under the same lease
	LeaseUntil time.Time // when the job's lease ends, if the state is InProgress
	DueAt      time.Time // when the job can be claimed again, if the state is Waiting
	// Settlement tells whether the transaction that changed the job has committed. It is nil if the change is already
	// durable.
	Settlement *countersign.Settlement
}

// ClaimOccurrences asks to lease due jobs to a worker. It is the request of [Queue.ClaimOccurrences].
type ClaimOccurrences struct {
	// Scope is the queue to claim from. If only its EventStore is set, the claim covers all queues under that name.
	Scope    countersign.Scope
	Worker   string        // the worker's name, which must be unique for each start of a worker
	Max      int           // how many jobs to lease, at most MaxClaims; 0 is 1
	Lease    time.Duration // how long the leases last, capped at MaxLease; 0 is DefaultLease
	Triggers []string      // the job kinds to claim; empty means all
	// Wait is how long to wait if there is nothing to claim. 0 returns at once.
	Wait time.Duration

	// Definitions has, by job kind, the attempt, concurrency and rate limits that the worker's code sets. They apply in
	// each queue of Scope.
	Definitions map[string]Definition `json:",omitzero"`

	// Limits lists, by job kind, the named concurrency and rate limits that the worker's code sets. An empty list says
	// that a kind has none. The store saves the limits, and enforces them in all queues of Scope.EventStore, even for
	// claims that send no limits.
	//
	// If workers send different limits, the newest worker wins: the one that began claiming last. The other workers'
	// limits apply again once the winning limits are out of use. That takes a minute without a claim that sends them,
	// and the last worker that sent them must have no running job.
	Limits map[string][]LimitDefinition `json:",omitzero"`

	// The fields below are set by the library's workers and servers. A wrapper around a store must pass them on, and a
	// third-party implementation of [Queue] may ignore them.

	// Link is an in-process connection between the store and the claiming worker. Through it, the store tells the
	// worker of cancelled jobs, of due jobs that a claim has left, and of jobs leased by a claim whose reply was lost.
	// The store also uses it to keep jobs that may have crashed a process from running together.
	Link *jobhost.Link `json:"-"`

	// Logger gets a log line for each job that the claim quarantines, and for concurrency or rate limits that don't
	// work as intended.
	Logger *slog.Logger `json:"-"`

	// Remote has the extra options, such as a size limit, of a claim that a server makes for a worker in another
	// process. It is nil for other claims.
	Remote *jobhost.RemoteClaim `json:"-"`

	// WithinQueue keeps a remote worker from changing the named limits, which all queues of Scope.EventStore share. A
	// server sets it if the worker is not authorised for all those queues. The store then only checks the field Limits:
	// it refuses the claim if a limit listed there is not stored for its job kind.
	WithinQueue guarded.Flag `json:"-"`

	// HasBegun says that this is not the remote worker's first claim with these Limits, though it may be the first at
	// this server. The store needs to know, because if workers send different limits, the worker that began claiming
	// last wins.
	HasBegun bool `json:"-"`
}

// Check validates the claim's fields without using the database, and returns the first error.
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

// RenewLease asks to extend the lease of a job. It is the request of [Queue.RenewLease].
type RenewLease struct {
	Scope  countersign.Scope
	Lease  Lease
	Length time.Duration // how long the lease lasts from now, capped at MaxLease; 0 is DefaultLease

	// Overdue says that the job's handler has outlasted its timeout, and still runs. The store records the overrun as
	// the job's LastError, and counts the job as failing since its claim, so that alerts see it. The job keeps its
	// lease and its attempts, and can still be completed. Python and Node workers set the field. A store that doesn't
	// keep [Occurrence].FailingSince can ignore it.
	Overdue bool
}

// Check validates the renewal's fields without using the database, and returns the first error.
func (r RenewLease) Check() error {
	if err := checkLease(r.Length); err != nil {
		return err
	}
	return r.Lease.check(r.Scope)
}

// CompleteOccurrence asks to mark a leased job as completed. It is the request of [Queue.CompleteOccurrence].
type CompleteOccurrence struct {
	Scope countersign.Scope
	Lease Lease

	// ClosesGivenUp is for a job that compensates for a quarantined job, one that has failed for good. The completion
	// then also cancels the quarantined job, if there is one: see [JobOptions].CloseAfterGiveUp.
	ClosesGivenUp bool `json:",omitzero"`

	// Burst groups the completion requests that a server sends at the same time, so that they share a commit.
	Burst *runner.Burst `json:"-"`
}

// Check validates the form of the scope and the lease without using the database, and returns the first error.
func (r CompleteOccurrence) Check() error { return r.Lease.check(r.Scope) }

// FailOccurrence asks to record a failed attempt at a leased job. It is the request of [Queue.FailOccurrence].
type FailOccurrence struct {
	Scope countersign.Scope
	Lease Lease
	Error string // what went wrong; a text longer than MaxErrorBytes loses its middle
	Never bool   // stops the retries and quarantines the job now, because another attempt can't help

	// Delay is the time until the next attempt. 0 is [FirstRetry], doubled with each attempt up to [LongestRetry].
	Delay time.Duration `json:",omitzero"`

	// Hold makes the job wait for a new deployment, because the worker's code is at fault and not the job: see
	// [Occurrence].HeldSince. The attempt does not count. The delay before the next attempt equals the time that the
	// job has been held so far, but is at least [FirstRetry] and at most [LongestRetry].
	Hold bool `json:",omitzero"`

	// Discard cancels the job, instead of quarantining it for an operator: see [Discard]. It requires Never. A
	// workflow's job is not cancelled, but waits as with Hold.
	Discard bool `json:",omitzero"`
}

// Check validates the request's fields and their combination without using the database, and returns the first error.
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

// ReleaseOccurrence asks to return a leased job to its queue. It is the request of [Queue.ReleaseOccurrence].
type ReleaseOccurrence struct {
	Scope countersign.Scope
	Lease Lease
	// Delay is how long the job waits before it can be claimed again. After MaxPostponements releases with a delay,
	// each further one counts as a failed attempt. A release without a delay never counts.
	Delay time.Duration
	// Until is when the job can be claimed again, by the store's clock. It is an alternative to Delay, and a release
	// with Until never counts as a failed attempt.
	Until time.Time `json:",omitzero"`

	// Uncounted lets the job be delayed any number of times, as [Snooze] does: this release doesn't count towards
	// MaxPostponements. A Delay of exactly one microsecond is then a special value. It only moves the job behind the
	// other due jobs, and leaves the job's FailingSince unchanged.
	Uncounted bool `json:",omitzero"`

	// Throttles is the name of a [Limit] to pause: none of the limit's jobs starts until Delay has passed. The pause
	// lasts at most [MaxThrottle]: see [Limit.Throttled]. A name that no worker has defined pauses nothing.
	Throttles string `json:",omitzero"`

	// WithinQueue keeps a remote caller from pausing the jobs of other queues. A server sets it if the caller is not
	// authorised for all queues of Scope.EventStore. The store then accepts Throttles only for a per-key limit, because
	// all those queues share any other limit.
	WithinQueue guarded.Flag `json:"-"`

	// Setback says which problem has made a worker or a consumer release the job: a failure, a database outage, or an
	// external call with an unknown outcome. It changes the job's status that operators see, and can change the job's
	// position in the queue. It never changes the job's number of attempts.
	Setback jobwait.Setback `json:"-"`
}

// Check validates the request's fields and their combination without using the database, and returns the first error.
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

// ReadOccurrence asks for one job by its id. It is the request of [Queue.ReadOccurrence].
type ReadOccurrence struct {
	Scope countersign.Scope
	ID    string

	// OnlyCurrentRound lets the store leave out a workflow's old step results: those from before the workflow last
	// restarted itself with continue-as-new.
	OnlyCurrentRound bool `json:"-"`
}

// Check returns an error unless the scope is one queue and the job id is well formed.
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
