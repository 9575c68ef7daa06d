package occurrence

import (
	"context"
	"iter"
	"time"

	"github.com/countersign/countersign"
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

	// CompleteOccurrence marks the occurrence as completed. If it was already completed under this lease, Already is set.
	CompleteOccurrence(ctx context.Context, req CompleteOccurrence) (Settled, error)

	// FailOccurrence says that the attempt has failed. The occurrence waits before it is tried
	// again. After the last attempt it is quarantined.
	FailOccurrence(ctx context.Context, req FailOccurrence) (Settled, error)

	// ReleaseOccurrence returns an occurrence to the queue, and the attempt does not count. A second call with the same lease gets a [*LeaseLostError].
	ReleaseOccurrence(ctx context.Context, req ReleaseOccurrence) (Settled, error)

	// ReadOccurrence returns an occurrence with the receipts of its effects. If there is none with
	// this id, the error is an [*UnknownOccurrenceError].
	ReadOccurrence(ctx context.Context, req ReadOccurrence) (Occurrence, error)
}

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

// A Recorded is the result of one [Record]: the occurrence's id, or an error.
type Recorded struct {
	ID              string
	AlreadyRecorded bool // it was recorded before with the same payload, or another job holds its unique key
	// Err is an [*UnknownTriggerError], an [*IDConflictError], a [*PayloadInvalidError], or an error
	// of the record's form.
	Err error
	// Settlement tells whether the transaction has committed. It is nil if the occurrence is
	// already durable.
	Settlement *countersign.Settlement
}

// AckSafe reports whether the occurrence is known to be durable. Inside a transaction it returns
// false until that has committed.
func (r Recorded) AckSafe() bool { return r.ID != "" && r.Err == nil && r.Settlement.Settled() }

// Settled is what became of an occurrence.
type Settled struct {
	State      State
	Already    bool      // the same request has succeeded before, under this lease
	LeaseUntil time.Time // if it is InProgress
	DueAt      time.Time // if it is Waiting
	// Settlement tells whether the transaction has committed. It is nil if the change is already
	// durable.
	Settlement *countersign.Settlement
}

// A Page of [Operations.ListOccurrences].
type Page struct {
	Occurrences []Occurrence
	Next        string // where the next page begins; empty if there is none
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

// Settings of a trigger in one queue.
type Settings struct {
	AttemptLimit int // after so many failures an occurrence is quarantined
	// LiveLeases is how many occurrences can be in progress at the same time. There can be more for a moment
	// if somebody renews a lease that has ended, which a [Worker] does not do.
	LiveLeases int
	Paused     Act // who has paused the trigger, or zero

	RateLimit RateLimit `json:",omitzero"` // zero if there is none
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
