package claims

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	leaseOfJob   = table.NewQuery(schema.OccurrenceTable, "queue_key number", "", table.Show("queue_key number trigger_id phase at priority idempotency_id epoch worker ended_at"))
	firstWaiting = table.With(jobqueue.DueAfter, table.Show("queue_key number trigger_id phase at priority"))
)

// A LeasedJob was inserted with the lease of a [Slot].
type LeasedJob struct {
	occurrence.Claimed
	Queue int64
}

// Job implements the interface by which a worker gets the job.
func (j *LeasedJob) Job() *occurrence.Claimed { return &j.Claimed }

func (j *LeasedJob) kind() schema.QueueTriggerKey {
	return schema.QueueTriggerKey{Queue: j.Queue, Trigger: j.Trigger}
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
func (k *kindState) isAhead(job *schema.OccurrenceRow) bool {
	for _, first := range k.waiting {
		isInOrder := first.Section() == schema.ReadySection && !first.IsInSlot()
		if !isInOrder || first.Priority > job.Priority || first.Number < job.Number {
			return true
		}
	}
	return false
}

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

var errCheckPanicked = errors.New("engine: the check of leased jobs has panicked")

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
		leases.Add(schema.OccurrenceRowAt(j.Queue, j.Number))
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
	stored := make(map[jobqueue.JobKey]int, len(jobs))
	for i := range leases.Found.Len() {
		row := leases.Row(i)
		stored[jobqueue.JobKey{Queue: row.Queue, Number: row.Number}] = i
	}
	verdicts := make([]jobhost.Verdict, len(jobs))
	for i, job := range jobs {
		j := job.(*LeasedJob)
		at, exists := stored[jobqueue.JobKey{Queue: j.Queue, Number: j.Number}]
		if !exists {
			continue
		}
		if row := leases.Row(at); j.isIn(&row) {
			verdicts[i] = in.judge(&row, kinds[j.kind()], now)
			j.GlobalID = jobstep.GlobalID(storeID, j.ID)
		}
	}
	return verdicts, nil
}

// judge returns the verdict for a row that has the worker's lease.
func (in *intake) judge(row *schema.OccurrenceRow, kind *kindState, now time.Time) jobhost.Verdict {
	isOld := time.UnixMicro(row.At).Sub(now) < in.claim.Lease/2
	switch {
	case row.Phase != schema.Leased, !kind.isOpen, isOld:
		return jobhost.GiveBack
	case kind.isAhead(row):
		return jobhost.Behind
	}
	return jobhost.Start
}
