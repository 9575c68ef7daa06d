package inspector

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/inspector/deadlocks"
	"github.com/countersign/countersign/store/engine/internal/inspector/waits"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// needsWait reports whether [inspect.Reader.ReadWaits] has an entry for a job.
func needsWait(o occurrence.Occurrence) bool {
	hasHadFailure := o.LastError != "" || !o.FailingSince.IsZero()
	return o.State == occurrence.Waiting || (o.State == occurrence.InProgress && hasHadFailure)
}

// ReadWaits implements [inspect.Reader].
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
	read := table.Find(waits.JobAt)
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
			byID[job.ID] = waits.ExplainRunning(&row, now)
		}
	}
	if len(waiting) == 0 {
		return byID, nil
	}
	explained, err := waits.Explain(ctx, in.db, in.scopes, waiting, now)
	if err != nil {
		return nil, err
	}
	for i, row := range waiting {
		byID[asked[jobqueue.KeyOf(row)].ID] = explained[i]
	}
	return byID, in.addDeadlocks(ctx, jobs, byID, now)
}

// addDeadlocks completes the waits of those jobs that are deadlocked.
func (in *inspector) addDeadlocks(ctx context.Context, jobs []occurrence.Occurrence, byID map[string]inspect.JobWait, now time.Time) error {
	var suspects []schema.OccurrenceRow
	for _, o := range jobs {
		_, _, isChild := jobstep.ParseChildID(o.IdempotencyID)
		reason := byID[o.ID].Reason
		if (reason == jobwait.Children && (isChild || o.OrderKey != "")) || (reason == jobwait.Ordered && isChild) {
			suspects = append(suspects, schema.OccurrenceRowAt(in.keys[o.Scope], o.Number))
		}
	}
	found, err := deadlocks.Find(ctx, in.db, in.scopes, suspects, now)
	for _, flow := range found {
		id := occurrence.ID(in.scopes[flow.Row.Queue], flow.Row.Trigger, flow.Row.IdempotencyID)
		if wait, isAsked := byID[id]; isAsked {
			wait.Deadlock = flow.Deadlock
			byID[id] = wait
		}
	}
	return err
}
