package inspector

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// This file gathers the [jobwait.Facts] of single jobs, for items and lists. Counts gather the same facts from the rows that they read
// anyway: see tallies_waits.go.

// waitColumns are what [readOwnFacts] needs.
const waitColumns = "queue_key number trigger_id phase at attempt order_key recorded_at not_before due_at epoch failed acts limit_key"

var (
	waitAt     = table.With(schema.OccurrenceAt, table.Show(waitColumns))
	waitsAfter = table.With(placesAfter, table.Show(waitColumns))
)

// ownFacts are what the row of an unfinished job says by itself.
type ownFacts struct {
	jobwait.Facts
	acts schema.OccurrenceActs
}

func readOwnFacts(row *schema.OccurrenceRow, now time.Time) (f ownFacts) {
	if len(row.Acts) > 0 {
		f.acts = row.DecodeActs()
	}
	f.IsHeld = !f.acts.HeldSince.IsZero()
	f.HasFailed = row.Failed || !f.acts.FailingSince.IsZero()
	f.IsLater = row.Phase == schema.Delayed && row.At > now.UnixMicro()
	f.Stored = f.acts.Wait
	return f
}

// failingSince returns [inspect.FailingSince] of the row that has these facts.
func (f ownFacts) failingSince(row *schema.OccurrenceRow, now time.Time) time.Time {
	job := row.Occurrence
	job.FailingSince = f.acts.FailingSince
	return inspect.FailingSince(job, now)
}

// needsWait reports whether [inspect.WaitReader] has an entry for a job.
func needsWait(o occurrence.Occurrence) bool {
	hasHadFailure := o.LastError != "" || !o.FailingSince.IsZero()
	return o.State == occurrence.Waiting || (o.State == occurrence.InProgress && hasHadFailure)
}

// explainRunning returns the entry of a running job that has had a failure.
func explainRunning(row *schema.OccurrenceRow, now time.Time) inspect.JobWait {
	switch f := readOwnFacts(row, now); {
	case f.IsHeld:
		return inspect.JobWait{Reason: jobwait.Held}
	case f.HasFailed:
		return inspect.JobWait{Reason: jobwait.Retrying, LosesLeases: f.acts.Failures.EndsWithLosses()}
	}
	return inspect.JobWait{}
}

// ReadWaits implements [inspect.WaitReader].
func (in *inspector) ReadWaits(ctx context.Context, jobs []occurrence.Occurrence) (map[string]inspect.JobWait, error) {
	var scopes []countersign.Scope
	for _, o := range jobs {
		if needsWait(o) {
			scopes = append(scopes, o.Scope)
		}
	}
	if len(scopes) == 0 {
		return map[string]inspect.JobWait{}, nil
	}
	if _, err := in.keysOf(ctx, scopes); err != nil {
		return nil, err
	}
	asked := map[jobqueue.JobKey]*occurrence.Occurrence{}
	read := table.Find(waitAt)
	for i, o := range jobs {
		if queue, exists := in.keys[o.Scope]; exists && needsWait(o) {
			asked[jobqueue.JobKey{Queue: queue, Number: o.Number}] = &jobs[i]
			read.Add(schema.OccurrenceRowAt(queue, o.Number))
		}
	}
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	now, err := in.Now(ctx)
	if err != nil {
		return nil, err
	}
	byID := make(map[string]inspect.JobWait, len(asked))
	var waiting []schema.OccurrenceRow
	for row := range read.Each {
		switch job := asked[jobqueue.KeyOf(row)]; {
		case row.Epoch != job.Epoch:
		case row.Phase <= schema.Delayed && job.State == occurrence.Waiting:
			waiting = append(waiting, row)
		case row.Phase == schema.Leased:
			byID[job.ID] = explainRunning(&row, now)
		}
	}
	if len(waiting) == 0 {
		return byID, nil
	}
	explained, err := explain(ctx, in.db, in.scopes, waiting, now)
	if err != nil {
		return nil, err
	}
	for i, row := range waiting {
		byID[asked[jobqueue.KeyOf(row)].ID] = explained[i]
	}
	return byID, in.addDeadlocks(ctx, jobs, byID, now)
}

// explain returns why each of some jobs waits. The rows need the waitColumns. It takes two reads at most, and a few more to find
// out about named limits.
func explain(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, rows []schema.OccurrenceRow, now time.Time) ([]inspect.JobWait, error) {
	keys := make([]schema.QueueTriggerKey, len(rows))
	facts := make([]ownFacts, len(rows))
	var due []*schema.OccurrenceRow // by their own facts
	for i := range rows {
		keys[i] = rows[i].QueueTrigger()
		facts[i] = readOwnFacts(&rows[i], now)
		if facts[i].Wait() == jobwait.Due {
			due = append(due, &rows[i])
		}
	}
	o := newObstacles(now)
	if err := o.readTriggers(ctx, db, keys); err != nil {
		return nil, err
	}
	mayBeLimited := map[limitedJobs]bool{}
	for i, f := range facts {
		if wait := f.Wait(); wait == jobwait.Due || wait == jobwait.Retrying || wait == jobwait.Scheduled {
			mayBeLimited[limitedJobs{trigger: keys[i], limitKey: rows[i].LimitKey}] = true
		}
	}
	if err := o.readLimits(ctx, db, scopes, mayBeLimited); err != nil {
		return nil, err
	}
	if err := o.readJobsAhead(ctx, db, due); err != nil {
		return nil, err
	}
	waits := make([]inspect.JobWait, len(rows))
	for i, f := range facts {
		limit, isLimited := o.limitOf(limitedJobs{trigger: keys[i], limitKey: rows[i].LimitKey})
		f.IsBehindOrderKey = o.isBehind(keys[i], rows[i].OrderKey, rows[i].Number)
		f.IsRateLimited = isLimited || o.isRateLimited(keys[i])
		waits[i] = inspect.JobWait{Reason: f.Wait(), IsPaused: o.isPaused(keys[i])}
		if isLimited && explainsWait(limit, f.Facts, rows[i].DueAt) {
			waits[i].Limit = limit
		}
		if waits[i].Reason == jobwait.Retrying {
			waits[i].FailingSince = f.failingSince(&rows[i], now)
			waits[i].LosesLeases = f.acts.Failures.EndsWithLosses()
		}
	}
	return waits, nil
}
