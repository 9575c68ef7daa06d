package inspector

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/events"
	"github.com/countersign/countersign/store/engine/internal/inspector/counts"
	"github.com/countersign/countersign/store/engine/internal/inspector/outcomes"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// Backlog implements [inspect.Reader].
func (in *inspector) Backlog(ctx context.Context, req inspect.ReadBacklog) (b inspect.Backlog, err error) {
	if req.Effects {
		b.Effects, err = inspect.Within(ctx, req.Timeout, func(ctx context.Context) ([]inspect.EffectBacklog, error) {
			return outbox.ReadDetailedBacklog(ctx, in.db)
		})
		if err != nil {
			return inspect.Backlog{}, err
		}
	}
	if req.Observers {
		b.Observers, err = inspect.Within(ctx, req.Timeout, func(ctx context.Context) ([]inspect.ObserverBacklog, error) {
			return events.ReadDetailedBacklog(ctx, in.db)
		})
		if err != nil {
			return inspect.Backlog{}, err
		}
	}
	for scopes := range slices.Chunk(req.Scopes, table.PageRows) {
		some, err := inspect.Within(ctx, req.Timeout, func(ctx context.Context) ([]inspect.QueueBacklog, error) {
			return in.readQueueBacklogs(ctx, scopes, req)
		})
		if err != nil {
			return inspect.Backlog{}, err
		}
		b.Queues = append(b.Queues, some...)
	}
	return b, nil
}

// readQueueBacklogs reads one batch of the request's queues.
func (in *inspector) readQueueBacklogs(ctx context.Context, scopes []countersign.Scope, req inspect.ReadBacklog) ([]inspect.QueueBacklog, error) {
	queues, err := in.findQueues(ctx, scopes)
	if err != nil || len(queues) == 0 {
		return nil, err
	}
	var triggers map[int64][]inspect.TriggerBacklog
	if req.Triggers {
		if triggers, err = counts.ReadBacklogs(ctx, in.db, queues, req.IsRough); err != nil {
			return nil, err
		}
	}
	var schedules map[int64][]occurrence.ScheduleStatus
	if req.Schedules {
		if schedules, err = in.readSchedules(ctx, queues); err != nil {
			return nil, err
		}
	}
	all := make([]inspect.QueueBacklog, len(queues))
	for i, queue := range queues {
		all[i] = inspect.QueueBacklog{Scope: queue.Scope, Triggers: triggers[queue.Key], Schedules: schedules[queue.Key]}
	}
	return all, nil
}

// findQueues returns those of some queues that exist, in their order. Unlike keysOf, it does not read all queues for
// the sake of one, and it finds that one also if it is newer than the reader.
func (in *inspector) findQueues(ctx context.Context, scopes []countersign.Scope) (queues []schema.QueueRow, _ error) {
	if _, isKnown := in.keys[scopes[0]]; len(scopes) == 1 && !isKnown {
		if err := scopes[0].Check(); err != nil {
			return nil, err
		}
		read := table.Find(schema.QueueByScope, schema.QueueRow{Scope: scopes[0]})
		err := in.db.Read(ctx, &read.Read)
		return read.Rows(), err
	}
	if _, err := in.keysOf(ctx, nil); err != nil {
		return nil, err
	}
	for _, scope := range scopes {
		if key, exists := in.keys[scope]; exists {
			queues = append(queues, schema.QueueRow{Key: key, Scope: scope})
		}
	}
	return queues, nil
}

// readSchedules returns the schedules of some queues, by the keys of the queues.
func (in *inspector) readSchedules(ctx context.Context, queues []schema.QueueRow) (map[int64][]occurrence.ScheduleStatus, error) {
	read := table.Find(jobqueue.SchedulesOf)
	for _, queue := range queues {
		read.Add(schema.ScheduleRow{Queue: queue.Key})
	}
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	byQueue := map[int64][]occurrence.ScheduleStatus{}
	for row := range read.Each {
		byQueue[row.Queue] = append(byQueue[row.Queue], row.Status())
	}
	return byQueue, nil
}

// CountOutcomes implements [inspect.Reader].
func (in *inspector) CountOutcomes(ctx context.Context, req inspect.CountOutcomes) (inspect.OutcomeReport, error) {
	if _, err := in.keysOf(ctx, nil); err != nil { // it reads all queues
		return inspect.OutcomeReport{}, err
	}
	return outcomes.Count(ctx, in.db, in.keys, req)
}

// FindFailureStreaks implements [inspect.Reader].
func (in *inspector) FindFailureStreaks(ctx context.Context, scopes []countersign.Scope, length int) ([]inspect.FailureStreak, error) {
	triggers, err := in.triggersOf(ctx, inspect.ListJobs{Scopes: scopes, Flows: true})
	if err != nil {
		return nil, err
	}
	return outcomes.FindStreaks(ctx, in.db, in.scopes, triggers, length)
}
