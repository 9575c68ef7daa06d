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
	// Scope is the queue to claim from. To claim from all queues that have the same EventStore name, set only that
	// field.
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

	// Limits defines the named concurrency and rate limits of each job kind, as the worker's code sets them. An empty
	// list says that a kind has none. The store saves the limits. It enforces them in all queues of Scope.EventStore,
	// even for claims that send no limits.
	//
	// If workers send different limits, those of the worker that began claiming last win. The other workers' limits
	// apply again when two conditions hold. No claim has sent the winning limits for a minute, and the last worker that
	// sent them has no running job.
	Limits map[string][]LimitDefinition `json:",omitzero"`

	// The fields below are set by the library's workers and servers. A wrapper around a store must pass them on, and a
	// third-party implementation of [Queue] may ignore them.

	// Link lets the store notify the claiming worker, within one process. The store reports cancelled jobs, due jobs
	// that are still unclaimed, and jobs that were leased by a claim whose reply was lost. The store also uses Link to
	// keep jobs that are suspected of crashing a process from running at the same time.
	Link *jobhost.Link `json:"-"`

	// Logger gets a log line for each job that the claim quarantines, and for concurrency or rate limits that don't
	// work as intended.
	Logger *slog.Logger `json:"-"`

	// Remote holds extra options, such as a size limit, when a server claims jobs for a worker in another process.
	// Otherwise it is nil.
	Remote *jobhost.RemoteClaim `json:"-"`

	// WithinQueue forbids the claim to change concurrency and rate limits that other queues share. A server sets it for
	// a remote worker that is not authorised for all queues of Scope.EventStore. The store then doesn't save the
	// request's Limits. It refuses the claim if one of them is not already stored for its job kind.
	WithinQueue guarded.Flag `json:"-"`

	// HasBegun says that the remote worker has claimed with the same Limits before, possibly through another server. It
	// keeps the store from treating that worker as newly started. That matters because the newest worker's Limits win
	// if workers disagree.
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

	// Overdue reports that the job's handler is still running after its timeout. Python and Node workers set it. The
	// store saves the overrun as the job's LastError, and marks the job as failing since its claim, so that alerts see
	// it. The job keeps its lease and its attempts, and can still be completed. A store that doesn't keep
	// [Occurrence].FailingSince can ignore the field.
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

	// ClosesGivenUp applies when the job being completed has cleaned up after another job that failed for good. It
	// makes the completion also cancel the failed job, if that is still quarantined: see [JobOptions].CloseAfterGiveUp.
	ClosesGivenUp bool `json:",omitzero"`

	// Burst lets several job completions share one commit. A server sets it on the requests that it sends to the store
	// at the same time.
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

	// Discard cancels the failed job, instead of quarantining it for an operator: see [Discard]. The field Never must
	// be set too. If the job runs a workflow, it is not cancelled, but waits for a new deployment, as with the field
	// Hold.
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

	// Uncounted exempts this release from [MaxPostponements], the limit on how often a job can be delayed. [Snooze]
	// uses it.
	//
	// With Uncounted, a Delay of exactly one microsecond has a special meaning: move the job behind the other due jobs.
	// Such a release leaves [Occurrence].FailingSince unchanged.
	Uncounted bool `json:",omitzero"`

	// Throttles is the name of a [Limit] to pause: none of the limit's jobs starts until Delay has passed. The pause
	// lasts at most [MaxThrottle]: see [Limit.Throttled]. A name that no worker has defined pauses nothing.
	Throttles string `json:",omitzero"`

	// WithinQueue forbids the request to pause jobs in other queues. A server sets it for a remote caller that is not
	// authorised for all queues of Scope.EventStore. The field Throttles can then name only a limit that counts jobs
	// per key, because any other limit is shared by all those queues.
	WithinQueue guarded.Flag `json:"-"`

	// Setback is the problem that kept the job from finishing: a failure, a database outage, or an external call with
	// an unknown outcome. Operators see it in the job's status. It can change the job's position in the queue, but
	// never the job's number of attempts.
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

	// OnlyCurrentRound allows the store to omit a workflow's old step results. A result is old if it was stored before
	// the workflow last restarted itself (continue-as-new).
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
