package claims

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A job for an idle worker of the same process needs no claim: the job is inserted with that worker's lease. An intake
// is the store's record of a worker that accepts such jobs. For the worker's side, see [jobhost.Intake].
//
// # Steps
//
//  1. A worker's first claim registers its intake ([Claimer.connectIntake]).
//  2. Package jobs asks for a worker's slot before it inserts a job ([Claimer.Reserve]). It gets one only if the job's
//     kind had no limit or pause when the kind's row was last read.
//  3. That row may have been out of date. So after the commit, one read checks the kinds of many such jobs again
//     ([intake.Check]), and only then do the jobs' handlers start.

// intakes lists the workers of one [Claimer] to which a job can be leased as it is enqueued, without a claim. It is
// safe for concurrent use.
type intakes struct {
	// mu serialises changes of the list of workers in the field all. Readers take no lock.
	mu sync.Mutex
	// all points to the list of registered workers. A change replaces the whole slice.
	all atomic.Pointer[[]*intake]
	// turn counts the attempts to reserve a worker for a new job, so that jobs go to the workers round-robin.
	turn  atomic.Uint32
	kinds jobqueue.OpenKinds
}

// list returns the workers that are registered to get jobs as they are enqueued. The caller must not change the slice.
func (all *intakes) list() []*intake {
	if list := all.all.Load(); list != nil {
		return *list
	}
	return nil
}

// change replaces the list of registered workers with the result of edit, which receives a copy of that list.
func (all *intakes) change(edit func([]*intake) []*intake) {
	all.mu.Lock()
	defer all.mu.Unlock()
	changed := edit(slices.Clone(all.list()))
	all.all.Store(&changed)
}

// An intake is the store's record of one worker to which a job can be leased as it is enqueued, without a claim. It
// implements [jobhost.IntakeStore].
type intake struct {
	claimer *Claimer
	worker  jobhost.Receiver[occurrence.Claimed]
	link    *jobhost.Link
	claim   occurrence.ClaimOccurrences
	// defined has the worker's definition (the options in its code) of each job kind, encoded as in the kind's row.
	defined map[string]string
}

// connectIntake registers the claim's worker to get jobs that are leased as they are enqueued, unless the worker is
// registered already. It returns nil if the worker accepts no such jobs, or the claim runs in a user's transaction.
func (cl *Claimer) connectIntake(link *jobhost.Link, req occurrence.ClaimOccurrences) jobhost.Intake {
	worker := jobhost.ReceiverOf[occurrence.Claimed](link)
	if worker == nil || cl.handle.Joined {
		return nil
	}
	worker.Connect(func() jobhost.IntakeStore[occurrence.Claimed] {
		in := &intake{claimer: cl, worker: worker, link: link, claim: req, defined: map[string]string{}}
		for kind, definition := range req.Definitions {
			in.defined[kind] = schema.EncodeDefinition(definition)
		}
		cl.intakes.change(func(all []*intake) []*intake { return append(all, in) })
		return in
	})
	return worker
}

// WakeClaims makes all workers of this process that use the same event store poll for jobs at once, whether they are
// idle or pausing between claims. It implements [jobhost.IntakeStore].
func (in *intake) WakeClaims() {
	signals := &in.claimer.handle.Shared.Signals
	signals.Wake(jobqueue.HurryNotice(in.claim.Scope.EventStore))
	signals.Wake(jobqueue.Notice(in.claim.Scope.EventStore))
}

// Close unregisters the worker, so that no more jobs are leased to it as they are enqueued. It implements
// [jobhost.IntakeStore].
func (in *intake) Close() {
	in.claimer.intakes.change(func(all []*intake) []*intake {
		return slices.DeleteFunc(all, func(other *intake) bool { return other == in })
	})
}

// A Slot is a worker's capacity for one job, reserved for a job that is being enqueued.
type Slot struct {
	jobhost.Reservation[occurrence.Claimed]
	intake *intake
}

// Reserve reserves a worker's slot for a new job that is due at once, so that the job can be inserted with its lease.
// It tries the workers round-robin. ok is false if the kind has limits or no worker is free. cl can be nil.
func (cl *Claimer) Reserve(queue countersign.Scope, kind, id string) (_ Slot, ok bool) {
	row, isOpen := cl.FindOpen(queue, kind)
	if !isOpen {
		return Slot{}, false
	}
	all := cl.intakes.list()
	first := int(cl.intakes.turn.Add(1) % math.MaxInt16)
	var full []*intake
	for i := range all {
		in := all[(first+i)%len(all)]
		if !in.takes(queue, row) || in.link.IsExclusive() {
			continue
		}
		if reservation := in.worker.Reserve(id); reservation != nil {
			return Slot{reservation, in}, true
		}
		full = append(full, in)
	}
	for _, in := range full {
		in.worker.NoteBacklog()
	}
	return Slot{}, false
}

// FindOpen returns the cached row of a job kind. isOpen reports that the kind had no limit or pause when the row was
// last read, so its jobs can be leased as they are enqueued. cl can be nil.
func (cl *Claimer) FindOpen(queue countersign.Scope, kind string) (row schema.QueueTriggerRow, isOpen bool) {
	row, isOpen = cl.OpenKinds().Find(queue, kind)
	return row, isOpen && !cl.cache.limits.Of(queue.EventStore).Has(kind)
}

// OpenKinds returns the cache of the job kinds whose jobs can be leased as they are enqueued. It returns nil if no
// worker of this Claimer accepts such jobs. cl can be nil.
func (cl *Claimer) OpenKinds() *jobqueue.OpenKinds {
	if cl == nil || len(cl.intakes.list()) == 0 {
		return nil
	}
	return &cl.intakes.kinds
}

// takes reports whether a new job can be leased to this worker as it is enqueued. row is the row of the job's kind. The
// worker must handle that kind, no limit may apply, and the row must already store the options that the worker's code
// gives the kind.
func (in *intake) takes(queue countersign.Scope, row schema.QueueTriggerRow) bool {
	isHandled := jobqueue.Covers(in.claim.Scope, queue) && slices.Contains(in.claim.Triggers, row.Trigger)
	isCompensation := jobqueue.CompensatedKey(row.Key()) != row.Key()
	definition, isDefined := in.defined[row.Trigger]
	isCurrent := !isDefined || jobqueue.HasApplied(row, definition)
	return isHandled && !isCompensation && len(in.claim.Limits[row.Trigger]) == 0 && jobqueue.IsOpen(row) && isCurrent
}

// Claim returns the request with which the reserved worker claims jobs. A job that is leased as it is enqueued takes
// its worker name and lease duration from this request.
func (s Slot) Claim() occurrence.ClaimOccurrences { return s.intake.claim }

// Fits reports whether a new job can still be leased to the worker that was reserved for it. row is the row of the
// job's kind, which the caller has just read. Fits also caches that row.
func (s Slot) Fits(queue countersign.Scope, row schema.QueueTriggerRow) bool {
	s.intake.claimer.intakes.kinds.Update(queue, row)
	return s.intake.takes(queue, row)
}

// A LeasedJob is a job that was leased to a worker as it was enqueued, without a claim. Its handler starts only after
// [intake.Check] has confirmed the lease, and that no limit or pause holds the job back.
type LeasedJob = jobhost.LeasedJob[occurrence.Claimed]

func kindOfLeased(j *LeasedJob) schema.QueueTriggerKey {
	return schema.QueueTriggerKey{Queue: j.Queue, Trigger: j.Job.Trigger}
}

// The queries with which [intake.Check] reads the lease of a job that was leased as it was enqueued, and finds the
// first waiting job of the same kind.
var (
	leaseOfJob   = table.NewQuery(schema.OccurrenceTable, "queue_key number", "", table.Show("queue_key number trigger_id phase at idempotency_id epoch worker ended_at"))
	firstWaiting = table.With(jobqueue.DueAfter, table.Show("queue_key number trigger_id phase at priority"))
)

var errCheckPanicked = errors.New("engine: the check of leased jobs has panicked")

// Check decides for each job that was leased as it was enqueued whether its handler may start. It implements
// [jobhost.IntakeStore].
//
// Call it after the jobs have committed. A limit or pause that is stored after Check's read does not stop these jobs,
// just as it does not stop jobs that were claimed earlier.
func (in *intake) Check(ctx context.Context, jobs []*LeasedJob) (verdicts []jobhost.Verdict, err error) {
	// Check runs in the background, so catch a panic here. The next call of Claim raises it.
	defer in.claimer.panics.Catch()
	err = errCheckPanicked //nolint:wastedassign // it is the result after a panic
	verdicts, err = in.check(ctx, jobs)
	return verdicts, err
}

// check decides for each job that was leased as it was enqueued whether it may start. It reads the jobs' rows, their
// kinds' rows and each kind's first waiting jobs in one round trip.
func (in *intake) check(ctx context.Context, jobs []*LeasedJob) ([]jobhost.Verdict, error) {
	h := in.claimer.handle
	storeID, err := h.ID.Use(ctx)
	if err != nil {
		return nil, err
	}
	leases := table.Find(leaseOfJob)
	rows := table.Find(jobqueue.QueueTriggerByID)
	limited := table.Find(limits.TriggerByName)
	heads := table.Find(firstWaiting)
	heads.Limit = 1
	kinds := map[schema.QueueTriggerKey]*kindState{}
	for _, j := range jobs {
		if !j.IsSure {
			leases.Add(schema.OccurrenceRowAt(j.Queue, j.Job.Number))
		}
		if kinds[kindOfLeased(j)] != nil {
			continue
		}
		kinds[kindOfLeased(j)] = &kindState{queue: j.Job.Scope}
		kind := schema.QueueTriggerRow{Queue: j.Queue, Trigger: j.Job.Trigger}
		rows.Add(kind)
		limited.Add(schema.LimitedTriggerRow{EventStore: j.Job.Scope.EventStore, Trigger: j.Job.Trigger})
		for _, phase := range [...]schema.Phase{schema.Ready, schema.Delayed} {
			start := kind.In(phase)
			start.At = math.MinInt64
			heads.Add(start)
		}
	}
	if err := h.DB.Read(ctx, &leases.Read, &rows.Read, &limited.Read, &heads.Read); err != nil {
		return nil, err
	}
	now, err := h.DB.Now(ctx)
	if err != nil {
		return nil, err
	}

	hasLimits := map[string]bool{}
	for row := range limited.Each {
		hasLimits[row.Trigger] = true
	}
	for row := range rows.Each {
		kind := kinds[row.Key()]
		in.claimer.intakes.kinds.Update(kind.queue, row)
		kind.isOpen = in.takes(kind.queue, row) && !hasLimits[row.Trigger]
	}
	for row := range heads.Each {
		if kind := kinds[row.QueueTrigger()]; row.IsDue(now) {
			kind.waiting = append(kind.waiting, row)
		}
	}
	stored := make(map[jobqueue.JobKey]int, leases.Found.Len())
	for i := range leases.Found.Len() {
		row := leases.Row(i)
		stored[jobqueue.JobKey{Queue: row.Queue, Number: row.Number}] = i
	}
	verdicts := make([]jobhost.Verdict, len(jobs))
	for i, j := range jobs {
		isThere, isLeased := j.IsSure, j.IsSure
		if at, exists := stored[jobqueue.JobKey{Queue: j.Queue, Number: j.Job.Number}]; exists {
			row := leases.Row(at)
			isThere, isLeased = hasFirstLease(j, &row), row.Phase == schema.Leased
		}
		j.IsSure = false
		j.Job.GlobalID = jobstep.GlobalID(storeID, j.Job.ID)
		kind := kinds[kindOfLeased(j)]
		switch {
		case !isThere:
			verdicts[i] = jobhost.Gone
		case !isLeased, !kind.isOpen, j.Job.LeaseUntil.Sub(now) < in.claim.Lease/2:
			verdicts[i] = jobhost.GiveBack
		case kind.isAhead(j):
			verdicts[i] = jobhost.Behind
		default:
			verdicts[i] = jobhost.Start
		}
	}
	return verdicts, nil
}

// hasFirstLease reports whether row is the job j and still has the lease with which j was inserted, even if the job has
// been cancelled since.
func hasFirstLease(j *LeasedJob, row *schema.OccurrenceRow) bool {
	isSame := row.Trigger == j.Job.Trigger && row.IdempotencyID == j.Job.IdempotencyID && row.Worker == j.Job.Worker
	return isSame && (row.Phase == schema.Leased && row.Epoch == j.Job.Epoch || row.IsStopping() && row.Epoch == j.Job.Epoch+1)
}

// A kindState tells whether a job kind still has no limits, and which of its jobs are waiting to be claimed.
// [intake.Check] reads it to decide whether a job that was leased as it was enqueued may start.
type kindState struct {
	queue  countersign.Scope
	isOpen bool
	// waiting has the kind's first ready job and its first delayed job. A job that is not due is left out.
	waiting []schema.OccurrenceRow
}

// isAhead reports whether a claim could take one of the kind's waiting jobs before job.
func (k *kindState) isAhead(job *LeasedJob) bool {
	for _, first := range k.waiting {
		isInOrder := first.Section() == schema.ReadySection && !first.IsInSlot()
		if !isInOrder || first.Priority > job.Priority || first.Number < job.Job.Number {
			return true
		}
	}
	return false
}
