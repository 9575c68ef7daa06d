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

// intakes are the workers on a handle that take the jobs which it records: see [jobhost.Intake].
type intakes struct {
	mu    sync.Mutex                // is held to change all
	all   atomic.Pointer[[]*intake] // is replaced as a whole
	turn  atomic.Uint32             // spreads the jobs over the workers
	kinds jobqueue.OpenKinds
}

func (all *intakes) list() []*intake {
	if list := all.all.Load(); list != nil {
		return *list
	}
	return nil
}

func (all *intakes) change(edit func([]*intake) []*intake) {
	all.mu.Lock()
	defer all.mu.Unlock()
	changed := edit(slices.Clone(all.list()))
	all.all.Store(&changed)
}

// An intake implements [jobhost.IntakeStore] for one worker.
type intake struct {
	claimer *Claimer
	worker  jobhost.Intake
	link    *jobhost.Link
	claim   occurrence.ClaimOccurrences
	defined map[string]string // the definitions of claim, as a row has them
}

// connectIntake returns the intake of a claim's worker, or nil.
func (cl *Claimer) connectIntake(link *jobhost.Link, req occurrence.ClaimOccurrences) jobhost.Intake {
	worker := link.Slots().Intake
	if worker == nil || cl.handle.Joined {
		return nil
	}
	worker.Connect(func() jobhost.IntakeStore {
		in := &intake{claimer: cl, worker: worker, link: link, claim: req, defined: map[string]string{}}
		for trigger, definition := range req.Definitions {
			in.defined[trigger] = schema.EncodeDefinition(definition)
		}
		cl.intakes.change(func(all []*intake) []*intake { return append(all, in) })
		return in
	})
	return worker
}

// WakeClaims implements [jobhost.IntakeStore].
func (in *intake) WakeClaims() {
	signals := &in.claimer.handle.Shared.Signals
	signals.Wake(jobqueue.HurryNotice(in.claim.Scope.EventStore))
	signals.Wake(jobqueue.Notice(in.claim.Scope.EventStore))
}

// Close implements [jobhost.IntakeStore].
func (in *intake) Close() {
	in.claimer.intakes.change(func(all []*intake) []*intake {
		return slices.DeleteFunc(all, func(other *intake) bool { return other == in })
	})
}

// A Slot is a worker's reservation for a job that is being recorded.
type Slot struct {
	jobhost.Reservation
	intake *intake
}

// Reserve finds a worker with a slot for a new job that is due at once. cl can be nil.
func (cl *Claimer) Reserve(queue countersign.Scope, trigger, id string) (_ Slot, ok bool) {
	row, isOpen := cl.FindOpen(queue, trigger)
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

// FindOpen returns the row of a trigger that had no limit of any sort when it was read last. cl can be nil.
func (cl *Claimer) FindOpen(queue countersign.Scope, trigger string) (row schema.QueueTriggerRow, isOpen bool) {
	row, isOpen = cl.OpenKinds().Find(queue, trigger)
	return row, isOpen && !cl.cache.limits.Of(queue.EventStore).Has(trigger)
}

// OpenKinds returns nil unless a worker on the handle has an intake. cl can be nil.
func (cl *Claimer) OpenKinds() *jobqueue.OpenKinds {
	if cl == nil || len(cl.intakes.list()) == 0 {
		return nil
	}
	return &cl.intakes.kinds
}

// takes reports whether the worker's claims would lease a job of the trigger as the row is.
func (in *intake) takes(queue countersign.Scope, row schema.QueueTriggerRow) bool {
	isHandled := jobqueue.Covers(in.claim.Scope, queue) && slices.Contains(in.claim.Triggers, row.Trigger)
	isCompensation := jobqueue.CompensatedKey(row.Key()) != row.Key()
	definition, isDefined := in.defined[row.Trigger]
	isCurrent := !isDefined || jobqueue.HasApplied(row, definition)
	return isHandled && !isCompensation && len(in.claim.Limits[row.Trigger]) == 0 && jobqueue.IsOpen(row) && isCurrent
}

// Claim returns the request whose lease the job gets.
func (s Slot) Claim() occurrence.ClaimOccurrences { return s.intake.claim }

// Fits reports whether the job can have the lease, by a row of its trigger that was just read.
func (s Slot) Fits(queue countersign.Scope, row schema.QueueTriggerRow) bool {
	s.intake.claimer.intakes.kinds.Note(queue, row)
	return s.intake.takes(queue, row)
}

// A LeasedJob was inserted with the lease of a [Slot].
type LeasedJob struct {
	occurrence.Claimed
	Queue    int64
	Priority int

	// IsSure says that the commit has stored the row, so that the first check need not read it. A later one does,
	// because the job may have been cancelled while it waited.
	IsSure bool
}

// Job implements the interface by which a worker gets the job.
func (j *LeasedJob) Job() *occurrence.Claimed { return &j.Claimed }

func (j *LeasedJob) kind() schema.QueueTriggerKey {
	return schema.QueueTriggerKey{Queue: j.Queue, Trigger: j.Trigger}
}

var (
	leaseOfJob   = table.NewQuery(schema.OccurrenceTable, "queue_key number", "", table.Show("queue_key number trigger_id phase at idempotency_id epoch worker ended_at"))
	firstWaiting = table.With(jobqueue.DueAfter, table.Show("queue_key number trigger_id phase at priority"))
)

var errCheckPanicked = errors.New("engine: the check of leased jobs has panicked")

// Check implements [jobhost.IntakeStore]. Each job is a *[LeasedJob].
//
// The read follows the commits. So a limit or a pause that it does not see comes later, and finds these leases as it
// finds those of any claim.
func (in *intake) Check(ctx context.Context, jobs []any) (verdicts []jobhost.Verdict, err error) {
	defer in.claimer.panics.Catch() // the next claim panics instead
	err = errCheckPanicked          //nolint:wastedassign // it is the result after a panic
	verdicts, err = in.check(ctx, jobs)
	return verdicts, err
}

func (in *intake) check(ctx context.Context, jobs []any) ([]jobhost.Verdict, error) {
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
	for _, job := range jobs {
		j := job.(*LeasedJob)
		if !j.IsSure {
			leases.Add(schema.OccurrenceRowAt(j.Queue, j.Number))
		}
		if kinds[j.kind()] != nil {
			continue
		}
		kinds[j.kind()] = &kindState{queue: j.Scope}
		kind := schema.QueueTriggerRow{Queue: j.Queue, Trigger: j.Trigger}
		rows.Add(kind)
		limited.Add(schema.LimitedTriggerRow{EventStore: j.Scope.EventStore, Trigger: j.Trigger})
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
		in.claimer.intakes.kinds.Note(kind.queue, row)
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
	for i, job := range jobs {
		j := job.(*LeasedJob)
		isThere, isLeased := j.IsSure, j.IsSure
		if at, exists := stored[jobqueue.JobKey{Queue: j.Queue, Number: j.Number}]; exists {
			row := leases.Row(at)
			isThere, isLeased = j.isIn(&row), row.Phase == schema.Leased
		}
		j.IsSure = false
		j.GlobalID = jobstep.GlobalID(storeID, j.ID)
		kind := kinds[j.kind()]
		switch {
		case !isThere:
			verdicts[i] = jobhost.Gone
		case !isLeased, !kind.isOpen, j.LeaseUntil.Sub(now) < in.claim.Lease/2:
			verdicts[i] = jobhost.GiveBack
		case kind.isAhead(j):
			verdicts[i] = jobhost.Behind
		default:
			verdicts[i] = jobhost.Start
		}
	}
	return verdicts, nil
}

// isIn reports whether a row has the job's first lease, also if the job was cancelled since.
func (j *LeasedJob) isIn(row *schema.OccurrenceRow) bool {
	isSame := row.Trigger == j.Trigger && row.IdempotencyID == j.IdempotencyID && row.Worker == j.Worker
	return isSame && (row.Phase == schema.Leased && row.Epoch == j.Epoch || row.IsStopping() && row.Epoch == j.Epoch+1)
}

// A kindState is what a check has found of a trigger in a queue.
type kindState struct {
	queue   countersign.Scope
	isOpen  bool
	waiting []schema.OccurrenceRow // the first ready and the first delayed job, if they are due
}

// isAhead reports whether a claim could take a waiting job before this one.
func (k *kindState) isAhead(job *LeasedJob) bool {
	for _, first := range k.waiting {
		isInOrder := first.Section() == schema.ReadySection && !first.IsInSlot()
		if !isInOrder || first.Priority > job.Priority || first.Number < job.Number {
			return true
		}
	}
	return false
}
