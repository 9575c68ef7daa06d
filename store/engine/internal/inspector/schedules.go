package inspector

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/inspector/recent"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// FindSchedules implements [inspect.Reader].
func (in *inspector) FindSchedules(ctx context.Context, scopes []countersign.Scope, id string) (map[countersign.Scope]occurrence.ScheduleStatus, error) {
	keys, err := in.keysOf(ctx, scopes)
	if err != nil {
		return nil, err
	}
	read := table.Find(scheduleByID)
	for _, key := range keys {
		row := schema.ScheduleRow{Queue: key}
		row.ID = id
		read.Add(row)
	}
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	found := map[countersign.Scope]occurrence.ScheduleStatus{}
	for row := range read.Each {
		found[in.scopes[row.Queue]] = row.Status()
	}
	return found, nil
}

// FindTicks implements [inspect.Reader]. It looks at all triggers, because the schedule can have had another one.
func (in *inspector) FindTicks(ctx context.Context, scope countersign.Scope, s occurrence.Schedule, depth inspect.Depth) (ids []string, isPartial bool, err error) {
	triggers, err := in.triggersIn(ctx, []countersign.Scope{scope})
	if err != nil {
		return nil, false, err
	}
	for _, t := range triggers {
		places, hasMore, err := in.ticksInTrigger(ctx, t, s.ID, depth)
		if err != nil {
			return nil, false, err
		}
		for _, place := range places {
			ids = append(ids, occurrence.ID(scope, place.Trigger, place.IdempotencyID))
		}
		isPartial = isPartial || hasMore
	}
	return ids, isPartial, nil
}

func (in *inspector) ticksInTrigger(ctx context.Context, t schema.QueueTriggerRow, schedule string, depth inspect.Depth) (places []schema.OccurrenceRow, isPartial bool, err error) {
	isTick := func(r schema.OccurrenceRow) bool {
		id, ok := inspect.ScheduleOfTick(r.IdempotencyID)
		return ok && id == schedule
	}
	if depth == inspect.AllJobs {
		places, err = in.placesInTrigger(ctx, t.Queue, t.Trigger, isTick)
		return places, false, err
	}
	last, cut, err := recent.Jobs(ctx, in.db, t.Queue, t.Trigger)
	return slices.DeleteFunc(last, func(r schema.OccurrenceRow) bool { return !isTick(r) }), len(cut) > 0, err
}

var lastIDsInPhase = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number",
	table.Reversed, table.Show("queue_key number trigger_id phase at idempotency_id"))

// RecentTicks implements [inspect.Reader].
func (in *inspector) RecentTicks(ctx context.Context, schedules []inspect.ScheduleName, limit int) (map[inspect.ScheduleName][]time.Time, error) {
	if _, err := in.keysOf(ctx, nil); err != nil {
		return nil, err
	}
	read := table.Find(lastIDsInPhase)
	read.Limit = limit
	isAsked := map[inspect.ScheduleName]bool{} // without their ids, because schedules can share a trigger
	for _, s := range schedules {
		s.ID = ""
		queue, exists := in.keys[s.Scope]
		if !exists || isAsked[s] {
			continue
		}
		isAsked[s] = true
		for _, phase := range recent.PhasesWithPayload {
			read.Add(startOfPhase(queue, s.Trigger, phase))
		}
	}
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	ticks := map[inspect.ScheduleName][]time.Time{}
	for row := range read.Each {
		id, isTick := inspect.ScheduleOfTick(row.IdempotencyID)
		if !isTick {
			continue
		}
		at, err := time.Parse(time.RFC3339, row.IdempotencyID[strings.LastIndex(row.IdempotencyID, "/")+1:])
		if err != nil {
			return nil, err
		}
		name := inspect.ScheduleName{Scope: in.scopes[row.Queue], ID: id, Trigger: row.Trigger}
		ticks[name] = append(ticks[name], at)
	}
	return ticks, nil
}
