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

// Change runs body in a transaction of its own. op names it in an [occurrence.UnknownOutcomeError].
func Change(ctx context.Context, db driver.Driver, op string, body func(ctx context.Context, tx driver.Tx) error) error {
	return txn.RunContended(ctx, db, body, func(err error) error { return &occurrence.UnknownOutcomeError{Op: op, Err: err} })
}

// AfterCommit returns the error of a request whose earlier transaction has committed. Only an unknown outcome says that something may
// have been written. In a user's transaction, nothing has committed yet.
func AfterCommit(h *txn.Handle, op string, err error) error {
	if h.Joined || errors.Is(err, countersign.ErrUnknownOutcome) {
		return err
	}
	return &occurrence.UnknownOutcomeError{Op: op, Err: err}
}

// Notice wakes those who wait for work in an event store.
func Notice(eventStore string) string { return txn.WorkNotice + eventStore }

// HurryNotice ends the pauses of busy workers, because a job is due on which others wait: the next one of an order key, a child, a
// flow that was woken, or one whose caller waits for it. It is told only within the process. Other workers come within their pause.
func HurryNotice(eventStore string) string { return "hurry\x1f" + eventStore }

// CancelNotice wakes the workers of an event store when a running job was cancelled.
func CancelNotice(eventStore string) string { return "cancel\x1f" + eventStore }

// QueueKey returns the key of the queue that was read. If it does not exist, created is its new row.
func QueueKey(keyMaker txn.KeyMaker, queue *table.Read[schema.QueueRow], scope countersign.Scope, now time.Time) (key int64, created *table.Write[schema.QueueRow]) {
	created = table.Insert(schema.QueueTable)
	if known := queue.Rows(); len(known) > 0 {
		return known[0].Key, created
	}
	key = keyMaker.NewKey(now, scope.EventStore, scope.Namespace)
	created.Add(schema.QueueRow{Key: key, Scope: scope})
	return key, created
}

// ReplacementRoom is how many numbers stay free before a job with a unique key. Its replacements take them, from the last one
// downwards, and so keep its place. It puts the number 8 µs ahead of the time, which is less than it takes to store the job.
const ReplacementRoom = 1 << 13

// AssignNumber gives a new job a number after last, unless it has one from the job that it replaces. It returns the row of its id.
func AssignNumber(added *queuerules.Item, queue int64, last uint64, now time.Time) schema.IDRow {
	if added.Number == 0 {
		added.Number = max(last+1, schema.NumberAt(now))
		if added.UniqueKey != "" {
			added.Number += ReplacementRoom
		}
	}
	return schema.NewIDRow(queue, added)
}

// EndWait is [queuerules.DecideWake] for a job that has got what it has waited for. One that was due for a check is written too,
// because its stored reason no longer holds.
func EndWait(i queuerules.Item, now time.Time) (queuerules.Decision, error) {
	d, err := queuerules.DecideWake(i, now)
	if err == nil && jobwait.Wait(d.Item.WaitReason).OutlastsDueTime() {
		d.Item.WaitReason = ""
		d.Item.WaitsFor = ""
		d.Writes = true
	}
	return d, err
}
