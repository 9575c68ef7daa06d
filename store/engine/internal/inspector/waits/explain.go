package waits

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Explain returns why each of some jobs waits. The rows need the Columns. It takes two reads at most, and a few more to find
// out about named limits.
func Explain(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, rows []schema.OccurrenceRow, now time.Time) ([]inspect.JobWait, error) {
	keys := make([]schema.QueueTriggerKey, len(rows))
	facts := make([]OwnFacts, len(rows))
	var due []*schema.OccurrenceRow // by their own facts
	for i := range rows {
		keys[i] = rows[i].QueueTrigger()
		facts[i] = ReadOwnFacts(&rows[i], now)
		if facts[i].Wait() == jobwait.Due {
			due = append(due, &rows[i])
		}
	}
	o := NewObstacles(now)
	if err := o.readTriggers(ctx, db, keys); err != nil {
		return nil, err
	}
	mayBeLimited := map[LimitedJobs]bool{}
	for i, f := range facts {
		if wait := f.Wait(); wait == jobwait.Due || wait == jobwait.Retrying || wait == jobwait.Scheduled {
			mayBeLimited[LimitedJobs{Trigger: keys[i], LimitKey: rows[i].LimitKey}] = true
		}
	}
	if err := o.ReadLimits(ctx, db, scopes, mayBeLimited); err != nil {
		return nil, err
	}
	if err := o.readJobsAhead(ctx, db, due); err != nil {
		return nil, err
	}
	waits := make([]inspect.JobWait, len(rows))
	for i, f := range facts {
		limit, isLimited := o.LimitOf(LimitedJobs{Trigger: keys[i], LimitKey: rows[i].LimitKey})
		f.IsBehindOrderKey = o.IsBehind(keys[i], rows[i].OrderKey, rows[i].Number)
		f.IsRateLimited = isLimited || o.IsRateLimited(keys[i])
		waits[i] = inspect.JobWait{Reason: f.Wait(), IsPaused: o.isPaused(keys[i])}
		if isLimited && explainsWait(limit, f.Facts, rows[i].DueAt) {
			waits[i].Limit = limit
		}
		if waits[i].Reason == jobwait.Retrying {
			waits[i].FailingSince = f.FailingSince(&rows[i], now)
			waits[i].LosesLeases = f.Acts.Failures.EndsWithLosses()
		}
	}
	return waits, nil
}

// ExplainRunning returns the entry of a running job that has had a failure.
func ExplainRunning(row *schema.OccurrenceRow, now time.Time) inspect.JobWait {
	switch f := ReadOwnFacts(row, now); {
	case f.IsHeld:
		return inspect.JobWait{Reason: jobwait.Held}
	case f.HasFailed:
		return inspect.JobWait{Reason: jobwait.Retrying, LosesLeases: f.Acts.Failures.EndsWithLosses()}
	}
	return inspect.JobWait{}
}

// FilterTriggers returns the triggers whose jobs can wait for a reason. It changes the slice in place.
func FilterTriggers(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, triggers []schema.QueueTriggerRow, wait jobwait.Wait, now time.Time) (_ []schema.QueueTriggerRow, err error) {
	if wait == jobwait.Signal || wait == jobwait.Children {
		triggers = slices.DeleteFunc(triggers, func(t schema.QueueTriggerRow) bool { return !jobstep.IsFlow(t.Trigger) })
	}
	if wait != jobwait.RateLimited && wait != jobwait.Due {
		return triggers, nil
	}
	keys := make([]schema.QueueTriggerKey, len(triggers))
	for i, t := range triggers {
		keys[i] = t.Key()
	}
	o := NewObstacles(now)
	if err := o.readTriggers(ctx, db, keys); err != nil {
		return nil, err
	}
	var books limitBooks
	if wait == jobwait.RateLimited {
		books, err = readLimitBooks(ctx, db, scopes, keys)
	}
	triggers = slices.DeleteFunc(triggers, func(t schema.QueueTriggerRow) bool {
		isUsedUp, wasUsedUp := o.hadNoAllowance(t.Key())
		if wait == jobwait.Due {
			return isUsedUp
		}
		return !wasUsedUp && len(books.limitsOf(scopes[t.Queue], t.Trigger)) == 0
	})
	return triggers, err
}

// Columns are what [ReadOwnFacts] needs.
const Columns = "queue_key number trigger_id phase at attempt order_key recorded_at not_before due_at epoch failed acts limit_key"

// These queries read the Columns.
var (
	JobAt     = table.With(schema.OccurrenceAt, table.Show(Columns))
	JobsAfter = table.With(jobqueue.PlacesAfter, table.Show(Columns))
	LastJobs  = table.With(JobsAfter, table.Reversed)
)

// OwnFacts are what the row of an unfinished job says by itself.
type OwnFacts struct {
	jobwait.Facts
	Acts schema.OccurrenceActs
}

// ReadOwnFacts decodes a row that has the [Columns].
func ReadOwnFacts(row *schema.OccurrenceRow, now time.Time) (f OwnFacts) {
	if len(row.Acts) > 0 {
		f.Acts = row.DecodeActs()
	}
	f.IsHeld = !f.Acts.HeldSince.IsZero()
	f.HasFailed = row.Failed || !f.Acts.FailingSince.IsZero()
	f.IsLater = row.Phase == schema.Delayed && row.At > now.UnixMicro()
	f.Stored = f.Acts.Wait
	return f
}

// FailingSince returns [inspect.FailingSince] of the row that has these facts.
func (f OwnFacts) FailingSince(row *schema.OccurrenceRow, now time.Time) time.Time {
	job := row.Occurrence
	job.FailingSince = f.Acts.FailingSince
	return inspect.FailingSince(job, now)
}
