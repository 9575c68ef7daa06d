package jobqueue

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// This file has what every write of jobs uses: a transaction that reports an unknown commit outcome in one uniform way,
// the notifications that wake workers, and the keys of new queues and jobs.

// Change runs body in a transaction of its own, which the driver may retry. If the commit's outcome is unknown, the
// error is an [occurrence.UnknownOutcomeError] that names op.
func Change(ctx context.Context, db driver.Driver, op string, body func(ctx context.Context, tx driver.Tx) error) error {
	return txn.RunContended(ctx, db, body, func(err error) error { return &occurrence.UnknownOutcomeError{Op: op, Err: err} })
}

// AfterCommit wraps err in an [occurrence.UnknownOutcomeError], to tell the caller that something may have been
// written. Use it if a request fails after one of its transactions has committed. Inside a user's transaction nothing
// has committed yet, so AfterCommit returns err unchanged.
func AfterCommit(h *txn.Handle, op string, err error) error {
	if h.Joined || errors.Is(err, countersign.ErrUnknownOutcome) {
		return err
	}
	return &occurrence.UnknownOutcomeError{Op: op, Err: err}
}

// Notice returns the name of the notification that wakes the idle workers of an event store.
func Notice(eventStore string) string { return txn.WorkNotice + eventStore }

// HurryNotice returns the name of the notification that makes busy workers end their pause between two claims. It is
// sent when a job is due that something else waits for: the next job of an order key, a child job, a workflow that was
// woken, or a job whose caller waits for the result. The notification stays within the process. Workers of other
// processes poll when their pause ends.
func HurryNotice(eventStore string) string { return "hurry\x1f" + eventStore }

// CancelNotice returns the name of the notification that tells the workers of an event store that a running job was
// cancelled.
func CancelNotice(eventStore string) string { return "cancel\x1f" + eventStore }

// QueueKey returns the primary key of the queue that scope names, given the finished read of the queue's row. If the
// queue does not exist, the key is new, and the caller must write created to insert the queue.
func QueueKey(keyMaker txn.KeyMaker, queue *table.Read[schema.QueueRow], scope countersign.Scope, now time.Time) (key int64, created *table.Write[schema.QueueRow]) {
	created = table.Insert(schema.QueueTable)
	if known := queue.Rows(); len(known) > 0 {
		return known[0].Key, created
	}
	key = keyMaker.NewKey(now, scope.EventStore, scope.Namespace)
	created.Add(schema.QueueRow{Key: key, Scope: scope})
	return key, created
}

// ReplacementRoom is how many job numbers are left unused before a job with a unique key, for jobs that later replace
// it. Job numbers are timestamps that order a queue. A replacement takes the highest unused number, and so keeps the
// old job's place in the queue.
//
// The gap puts the job's number 8 µs ahead of the clock, which is less than it takes to store the job.
const ReplacementRoom = 1 << 13

// AssignNumber gives a new job its number, the key that orders the jobs of a queue. The number is based on now and
// greater than last. A job that already has a number, from the job that it replaces, keeps it. AssignNumber returns the
// row that maps the job's id to the number.
func AssignNumber(added *queuerules.Item, queue int64, last uint64, now time.Time) schema.IDRow {
	if added.Number == 0 {
		added.Number = max(last+1, schema.NumberAt(now))
		if added.UniqueKey != "" {
			added.Number += ReplacementRoom
		}
	}
	return schema.NewIDRow(queue, added)
}

// EndWait returns the state change that makes a waiting job due, because the event that it waits for has happened.
//
// Some jobs become due periodically during their wait, to check for the event. For such a job, EndWait also clears the
// stored wait reason, even if the job is already due. [queuerules.DecideWake] does not.
func EndWait(i queuerules.Item, now time.Time) (queuerules.Decision, error) {
	d, err := queuerules.DecideWake(i, now)
	if err == nil && jobwait.Wait(d.Item.WaitReason).OutlastsDueTime() {
		d.Item.WaitReason = ""
		d.Item.WaitsFor = ""
		d.Writes = true
	}
	return d, err
}
