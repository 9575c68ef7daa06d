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

// Every write of jobs uses the same few things: a transaction whose unknown outcome is reported in one way, the
// notifications that wake workers, and the keys of new queues and jobs.

// Change runs body in a transaction of its own, which the driver may retry. If the commit's outcome is unknown, the
// error is an [occurrence.UnknownOutcomeError] that names op.
func Change(ctx context.Context, db driver.Driver, op string, body func(ctx context.Context, tx driver.Tx) error) error {
	return txn.RunContended(ctx, db, body, func(err error) error { return &occurrence.UnknownOutcomeError{Op: op, Err: err} })
}

// AfterCommit turns err into an unknown outcome, for a request that has failed after one of its transactions has
// committed. No other error tells the caller that something may have been written. In a user's transaction nothing has
// committed yet, so err stays as it is.
func AfterCommit(h *txn.Handle, op string, err error) error {
	if h.Joined || errors.Is(err, countersign.ErrUnknownOutcome) {
		return err
	}
	return &occurrence.UnknownOutcomeError{Op: op, Err: err}
}

// Notice returns the name of the notification that wakes the idle workers of an event store.
func Notice(eventStore string) string { return txn.WorkNotice + eventStore }

// HurryNotice returns the name of the notification that ends the pauses of busy workers. It is sent when a job is due
// on which others wait: the next one of an order key, a child, a flow that was woken, or one whose caller waits for it.
// It stays within the process. Other workers poll when their pause ends.
func HurryNotice(eventStore string) string { return "hurry\x1f" + eventStore }

// CancelNotice returns the name of the notification that tells the workers of an event store that a running job was
// cancelled.
func CancelNotice(eventStore string) string { return "cancel\x1f" + eventStore }

// QueueKey returns the key of a scope's queue, given the finished read of its row. If the queue does not exist, the key
// is new, and the caller must write created to insert it.
func QueueKey(keyMaker txn.KeyMaker, queue *table.Read[schema.QueueRow], scope countersign.Scope, now time.Time) (key int64, created *table.Write[schema.QueueRow]) {
	created = table.Insert(schema.QueueTable)
	if known := queue.Rows(); len(known) > 0 {
		return known[0].Key, created
	}
	key = keyMaker.NewKey(now, scope.EventStore, scope.Namespace)
	created.Add(schema.QueueRow{Key: key, Scope: scope})
	return key, created
}

// ReplacementRoom is how many job numbers stay free before a job with a unique key. Its replacements take them, from
// the highest downwards, and so keep its position in the queue. The gap puts the number 8 µs ahead of the time, which
// is less than it takes to store the job.
const ReplacementRoom = 1 << 13

// AssignNumber gives a new job a number that is based on now and greater than last, unless it has one from the job that
// it replaces. It returns the row that maps the job's id to that number.
func AssignNumber(added *queuerules.Item, queue int64, last uint64, now time.Time) schema.IDRow {
	if added.Number == 0 {
		added.Number = max(last+1, schema.NumberAt(now))
		if added.UniqueKey != "" {
			added.Number += ReplacementRoom
		}
	}
	return schema.NewIDRow(queue, added)
}

// EndWait is [queuerules.DecideWake] for a job whose awaited event has happened. It also writes a job that was already
// due for a check, to clear the stored reason of its wait.
func EndWait(i queuerules.Item, now time.Time) (queuerules.Decision, error) {
	d, err := queuerules.DecideWake(i, now)
	if err == nil && jobwait.Wait(d.Item.WaitReason).OutlastsDueTime() {
		d.Item.WaitReason = ""
		d.Item.WaitsFor = ""
		d.Writes = true
	}
	return d, err
}
