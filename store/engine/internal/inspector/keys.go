package inspector

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// No index leads from a unique key to its earlier jobs, or from a schedule to its ticks. So if a search has found such a key or
// schedule, it looks at all jobs of that trigger that still have a payload.

// mostKeyBytes limits what each search reads of the quarantined jobs.
const mostKeyBytes = 1 << 20

var (
	keysInPhase    = schema.OccurrenceTable.Query("queue_key trigger_id phase", "at number").Show("queue_key number trigger_id phase at order_key idempotency_id unique_key")
	someKeys       = keysInPhase.With(func(q *driver.Query) { q.MaxBytes = mostKeyBytes })
	jobsOfOrderKey = schema.OccurrenceTable.Query("queue_key trigger_id order_key", "").Show("queue_key number")
	scheduleByID   = schema.ScheduleTable.Query("queue_key schedule_id", "")
)

// phasesWithPayload are in the order in which most jobs pass them, so that one that moves on meanwhile is found later.
var phasesWithPayload = []schema.Phase{schema.Delayed, schema.Ready, schema.Leased, schema.Quarantined, schema.Cancelled, schema.Completed}

func startOfPhase(queue int64, trigger string, phase schema.Phase) schema.OccurrenceRow {
	return schema.OccurrenceRow{Queue: queue, Item: schema.ItemOf(trigger), Phase: phase, At: math.MinInt64}
}

// placesWithKey returns the jobs that have a key, the latest first:
//
//   - all with this unique key, as long as the latest one is not pruned;
//   - unfinished ones with this order key;
//   - quarantined ones with either, because they outlive the pruning of later ones.
func (in *inspector) placesWithKey(ctx context.Context, triggers []schema.QueueTriggerRow, key string) ([]schema.OccurrenceRow, error) {
	latest := numberByKey.Find()
	ordered := jobsOfOrderKey.Find()
	quarantined := someKeys.Find()
	quarantined.Limit = table.PageRows
	for _, t := range triggers {
		latest.Add(schema.UniqueKeyRow{Queue: t.Queue, Trigger: t.Trigger, Key: key})
		withKey := schema.OccurrenceRow{Queue: t.Queue, Item: schema.ItemOf(t.Trigger)}
		withKey.OrderKey = key
		ordered.Add(withKey)
		quarantined.Add(startOfPhase(t.Queue, t.Trigger, schema.Quarantined))
	}
	if err := in.db.Read(ctx, &latest.Read, &ordered.Read, &quarantined.Read); err != nil {
		return nil, err
	}
	lacksKey := func(r schema.OccurrenceRow) bool { return r.UniqueKey != key && r.OrderKey != key }
	places := append(ordered.Rows(), slices.DeleteFunc(quarantined.Rows(), lacksKey)...)
	for row := range latest.Each {
		all, err := in.placesInTrigger(ctx, row.Queue, row.Trigger, func(r schema.OccurrenceRow) bool { return r.UniqueKey == key })
		if err != nil {
			return nil, err
		}
		places = append(places, schema.OccurrenceRowAt(row.Queue, row.Number))
		places = append(places, all...)
	}
	slices.SortStableFunc(places, func(a, b schema.OccurrenceRow) int { return cmp.Compare(b.Number, a.Number) })
	return places, nil
}

// placesInTrigger looks at all jobs of a trigger that are not pruned.
func (in *inspector) placesInTrigger(ctx context.Context, queue int64, trigger string, isWanted func(schema.OccurrenceRow) bool) (places []schema.OccurrenceRow, err error) {
	for _, phase := range phasesWithPayload {
		err := table.EachPage(ctx, in.db, keysInPhase, startOfPhase(queue, trigger, phase), func(page *table.Read[schema.OccurrenceRow]) error {
			for row := range page.Each {
				if isWanted(row) {
					places = append(places, row)
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return places, nil
}

// FindSchedules implements [inspect.Reader].
func (in *inspector) FindSchedules(ctx context.Context, scopes []countersign.Scope, id string) (map[countersign.Scope]occurrence.ScheduleStatus, error) {
	keys, err := in.keysOf(ctx, scopes)
	if err != nil {
		return nil, err
	}
	read := scheduleByID.Find()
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

// FindTicks implements [inspect.Reader].
func (in *inspector) FindTicks(ctx context.Context, scope countersign.Scope, s occurrence.Schedule) (ids []string, err error) {
	keys, err := in.keysOf(ctx, []countersign.Scope{scope})
	if err != nil || len(keys) == 0 {
		return nil, err
	}
	places, err := in.placesInTrigger(ctx, keys[0], s.Trigger, func(r schema.OccurrenceRow) bool {
		at, err := time.Parse(time.RFC3339, r.IdempotencyID[strings.LastIndex(r.IdempotencyID, "/")+1:])
		return err == nil && s.Tick(at).IdempotencyID == r.IdempotencyID
	})
	for _, place := range places {
		ids = append(ids, occurrence.ID(scope, place.Trigger, place.IdempotencyID))
	}
	return ids, err
}
