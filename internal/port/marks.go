package port

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port/handlertx"
	"github.com/countersign/countersign/internal/port/jobhost"
)

// Marks travel with a public call in its context, from one of our packages to a store or a source. They are no arguments, because
// the signatures are frozen, and a user's wrapper must see the call. No mark makes a read write. A wrapper can lose
// them, so what guards a right or a write is a [Flag] in the request instead.
//
// Each mark here is set by released modules, or must cross a wrapper or a user's function. Pass anything else as an argument.
type Marks struct {
	// Urgent is for short requests that running handlers depend on, such as the renewal of a lease. A store does not let them queue
	// behind the handlers' own transactions.
	Urgent bool
	// Renewal is the lease that the request renews. A database with one writer lets it go first after a stall.
	Renewal Lease
	// Waits learns whether the requests of a handler have waited in vain for the store. It also tells a runner's work
	// from a request: see runner.InBackground.
	Waits *Waits
	// Burst counts the requests that have begun together with this one, and are not queued for a commit yet.
	Burst *atomic.Int64

	// ForHandler is for a transaction that the library begins for one message or job. A sharded store gives it no snapshot of all
	// shards, whose cost would grow with their number.
	ForHandler bool
	// IsLeased tells InTx that another process may take its work over after the context's deadline, so a server may end
	// the transaction then. Only runner.InLeasedTx sets it.
	IsLeased bool
	// Endings learns whether a handler has called Commit or Rollback on the handle of its transaction.
	Endings *handlertx.Endings
	// IsLastRun reports whether the running handler can't be repeated. Its requests then make no guess that another run would correct.
	IsLastRun func() bool
	// SkippedStandby lets reads return without the standby's confirmation, and is set by one that does. It is for a caller that
	// commits afterwards, because a commit confirms all earlier ones.
	SkippedStandby *atomic.Bool
	// FeedAsListed lets a read-only store return the feed without the owners that it can't number. It is for a caller
	// that reads those owners itself.
	FeedAsListed bool

	// FreshID names a job whose id was just made up. The store need not look for it to know that it is new, and retention need not
	// keep it. A wrapper can record other jobs with the same context.
	FreshID JobName
	// FreshIDs is FreshID for the records of a remote caller.
	FreshIDs map[JobName]bool
	// WithoutFlows has the effect of the flag of that name in a lease. Released servers set only this.
	WithoutFlows bool
	// Trace is stored with the jobs that a remote caller records, in place of the trace of the store's own telemetry.
	Trace string
	// Setback tells ReleaseOccurrence that the job is given back after a failure, or with an effect in doubt. After an outage,
	// no postponement counts.
	Setback jobwait.Setback
	// Link connects the claims of a worker with the other jobs of its process. Suspect jobs then run apart, and the worker
	// learns of cancellations, backlogs and the leases of a lost claim.
	Link *jobhost.Link
	// RemoteBytes is positive in a claim that a server makes for a worker in another process. It limits the size of the claimed jobs.
	RemoteBytes int
	// NoIsolation says that such a claim is not that of a worker's process, so it gets suspect jobs like any others.
	NoIsolation bool
	// AttendedProcess is the [Attendance].Process of such a claim, if that must take no job after its process has gone.
	AttendedProcess string
	// NoteAttemptLimit learns the attempt limit of each job that such a claim leases, also if the transaction then
	// fails.
	NoteAttemptLimit func(jobID string, limit int)
	// Logger is that of the worker or consumer that asks for jobs. It learns of the jobs that are quarantined on its behalf.
	Logger *slog.Logger
	// ScheduleWatcher learns what TickSchedules finds.
	ScheduleWatcher jobhost.ScheduleWatcher
	// Parked learns of each effect that a relay's claim or settlement has parked.
	Parked func(owner, effect, reason string)

	// Survey makes ReadQueue and ListSchedules parts of one look at the whole store.
	Survey *Survey
	// Focus has the only queues that the survey is going to ask for, so that it reads no others ahead. Nil is all.
	Focus map[countersign.Scope]bool
	// RoughCounts lets ReadQueue stop counting early if many triggers have many jobs. Their details then say IsCut.
	RoughCounts bool
	// Details receive what the engine knows about backlogs.
	Details *Details
	// BeforeSnapshot is called before ObserveOccurrences loads each snapshot, so that a server can wait for memory.
	// Its error ends the observation.
	BeforeSnapshot func() error

	// Service has the settings of the service that runs a consumer. A function of Service.Add has no other parameter than its context.
	Service Service

	// KeepsLetters tells a source that its caller keeps rejected messages as dead letters, so the source can't lose them.
	KeepsLetters bool
	// KeepLetter stores the message that a source is told to reject, if its dead-letter destination refuses it.
	KeepLetter func(ctx context.Context, refusal error) error
	// HasOwnAlarm tells AdmitDelivery that an exhausted message becomes a dead letter that can be replayed, or a
	// quarantined job. Those raise the alarm, so the store does not note it as its consumer's latest refusal.
	HasOwnAlarm bool
	// Capacity tells a source how many more deliveries its caller can begin at once.
	Capacity func() int

	probe *probe // see find_probe.go
}

// A Service has what a consumer takes from the options of package app. It is zero outside of a service.
type Service struct {
	StopTimeout time.Duration // for a consumer that has none
	Logger      *slog.Logger  // likewise; can be nil
}

// A JobName is the trigger and the idempotency id of a job.
type JobName struct{ Trigger, ID string }

// A Lease is a *runner.Lease, whose package imports this one.
type Lease interface{ Renewed(asked time.Time) }

// Waits is what a store has noted about the requests of one call of a handler: see runner.Starvation.
type Waits struct {
	InVain    atomic.Bool // a request has waited in vain for a connection or the write lock
	ForItself atomic.Bool // the handler itself held that lock
	ByOthers  atomic.Bool // another request has waited for that lock while the handler held it
}

type marksKey struct{}

// A markedContext has its marks in itself, so that a change of them takes one allocation.
type markedContext struct {
	context.Context
	marks Marks
}

// Value implements [context.Context].
func (c *markedContext) Value(key any) any {
	if key == (marksKey{}) {
		return &c.marks
	}
	return c.Context.Value(key)
}

// Mark returns a context that has the marks of ctx, as change leaves them.
func Mark(ctx context.Context, change func(*Marks)) context.Context {
	marked := &markedContext{Context: ctx, marks: MarksOf(ctx)}
	change(&marked.marks)
	return marked
}

// MarksOf returns the marks of a context.
func MarksOf(ctx context.Context) Marks {
	if m, ok := ctx.Value(marksKey{}).(*Marks); ok {
		return *m
	}
	return Marks{}
}
