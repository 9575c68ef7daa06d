package inspector

import (
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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
		for _, phase := range phasesWithPayload {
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
