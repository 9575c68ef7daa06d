package jobhost

import "context"

// An Intake is a worker's offer to take the jobs that its own process records. The store then inserts such a job with
// the worker's lease. occurrence/intake.go has the steps. An Intake is safe for concurrent use.
//
// Its methods are those that claims use. A store gets the others from [ReceiverOf].
type Intake interface {
	// NoteBacklog says that a job for this worker is recorded without a lease, because no worker had a slot.
	NoteBacklog()

	// IsNeeded reports whether the claim that waits must return, because the worker has no free slot or other things to
	// do.
	IsNeeded() bool
	// Promise returns how many jobs the current poll may lease, which can be 0. It keeps their slots free.
	Promise(wanted int) int
	// NoteEmptyPoll follows a poll that has leased nothing. isIdle says that no job was there to take.
	NoteEmptyPoll(isIdle bool)
}

// A Receiver is an [Intake] with the methods that pass jobs. J is occurrence.Claimed, whose package imports this one.
type Receiver[J any] interface {
	Intake
	// Connect registers the store's side. A store calls it for each claim, and the intake calls open for the first one.
	Connect(open func() IntakeStore[J])
	// Reserve returns a slot for a job that is about to be recorded, or nil.
	Reserve(id string) Reservation[J]
}

// ReceiverOf returns the intake of a link's worker, or nil if it has none.
func ReceiverOf[J any](link *Link) Receiver[J] {
	receiver, _ := link.Slots().Intake.(Receiver[J])
	return receiver
}

// A LeasedJob is a job that was inserted with a worker's lease, and must pass [IntakeStore].Check before it starts.
type LeasedJob[J any] struct {
	Job      J
	Queue    int64 // the key of the job's queue
	Priority int

	// IsSure reports that the job's row is known to be committed, so the first check need not read it. A later check
	// does, because the job may have been cancelled while it waited.
	IsSure bool
}

// A Reservation is the slot of one job. It is ended by exactly one call of Commit or Cancel.
type Reservation[J any] interface {
	// Seal says that the transaction is about to commit. It reports false if the worker stops.
	Seal() bool
	// Commit hands the job to the worker, after Seal and the commit.
	Commit(job *LeasedJob[J])
	// Cancel gives the slot back. isInDoubt says that the lease may have been committed all the same.
	Cancel(isInDoubt bool)
}

// An IntakeStore is the store's side of an [Intake].
type IntakeStore[J any] interface {
	// Check returns a verdict for each job of Commit, on committed rows. It completes the jobs that may start.
	Check(ctx context.Context, jobs []*LeasedJob[J]) ([]Verdict, error)
	// WakeClaims makes the workers of this process look for jobs now.
	WakeClaims()
	// Close ends the offer.
	Close()
}

// A Verdict says what becomes of a job that was recorded with a lease.
type Verdict uint8

// The results of [IntakeStore].Check.
const (
	Gone     Verdict = iota // no row has the lease: it was rolled back to a savepoint, or the job was a duplicate
	Start                   // the job may start
	Behind                  // an earlier job of its kind waits
	GiveBack                // its kind is paused or limited, it was cancelled, or its lease is old
)
