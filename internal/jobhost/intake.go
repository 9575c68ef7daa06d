package jobhost

import "context"

// An Intake is a worker's offer to take the jobs that its own process records. The store then inserts such a job with
// the worker's lease. occurrence/intake.go has the steps. An Intake is safe for concurrent use.
//
// A job has the method Job() *occurrence.Claimed, whose package imports this one.
type Intake interface {
	// Connect is called by a store for each claim. The intake calls open for the first one.
	Connect(open func() IntakeStore)

	// Reserve returns a slot for a job that is about to be recorded, or nil.
	Reserve(id string) Reservation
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

// A Reservation is the slot of one job. It is ended by exactly one call of Commit or Cancel.
type Reservation interface {
	// Seal says that the transaction is about to commit. It reports false if the worker stops.
	Seal() bool
	// Commit hands the job to the worker, after Seal and the commit.
	Commit(job any)
	// Cancel gives the slot back. isInDoubt says that the lease may have been committed all the same.
	Cancel(isInDoubt bool)
}

// An IntakeStore is the store's side of an [Intake].
type IntakeStore interface {
	// Check returns a verdict for each job of Commit, on committed rows. It completes the jobs that may start.
	Check(ctx context.Context, jobs []any) ([]Verdict, error)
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
