package claims

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// intakes are the workers on a handle that take the jobs which it records: see [jobhost.Intake].
type intakes struct {
	mu    sync.Mutex                // is held to change all
	all   atomic.Pointer[[]*intake] // is replaced as a whole
	turn  atomic.Uint32             // spreads the jobs over the workers
	kinds jobqueue.OpenKinds
}

// An intake implements [jobhost.IntakeStore] for one worker.
type intake struct {
	claimer *Claimer
	worker  jobhost.Intake
	link    *jobhost.Link
	claim   occurrence.ClaimOccurrences
	defined map[string]string // the definitions of claim, as a row has them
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

// takes reports whether the worker's claims would lease a job of the trigger as the row is.
func (in *intake) takes(queue countersign.Scope, row schema.QueueTriggerRow) bool {
	isHandled := jobqueue.Covers(in.claim.Scope, queue) && slices.Contains(in.claim.Triggers, row.Trigger)
	isCompensation := jobqueue.CompensatedKey(row.Key()) != row.Key()
	definition, isDefined := in.defined[row.Trigger]
	isCurrent := !isDefined || jobqueue.HasApplied(row, definition)
	return isHandled && !isCompensation && len(in.claim.Limits[row.Trigger]) == 0 && jobqueue.IsOpen(row) && isCurrent
}

// OpenKinds returns nil unless a worker on the handle has an intake. cl can be nil.
func (cl *Claimer) OpenKinds() *jobqueue.OpenKinds {
	if cl == nil || len(cl.intakes.list()) == 0 {
		return nil
	}
	return &cl.intakes.kinds
}

// FindOpen returns the row of a trigger that had no limit of any sort when it was read last. cl can be nil.
func (cl *Claimer) FindOpen(queue countersign.Scope, trigger string) (row schema.QueueTriggerRow, isOpen bool) {
	row, isOpen = cl.OpenKinds().Find(queue, trigger)
	return row, isOpen && !cl.cache.limits.Of(queue.EventStore).Has(trigger)
}

// A Slot is a worker's reservation for a job that is being recorded.
type Slot struct {
	jobhost.Reservation
	intake *intake
}

// Claim returns the request whose lease the job gets.
func (s Slot) Claim() occurrence.ClaimOccurrences { return s.intake.claim }

// Fits reports whether the job can have the lease, by a row of its trigger that was just read.
func (s Slot) Fits(queue countersign.Scope, row schema.QueueTriggerRow) bool {
	s.intake.claimer.intakes.kinds.Note(queue, row)
	return s.intake.takes(queue, row)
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
