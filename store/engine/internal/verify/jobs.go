package verify

import (
	"context"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// queues verifies the work queue.
func (v *verifier) queues(ctx context.Context, first, last int64) error {
	lanes, occurrences, ids, schedules := table.NewScan(schema.QueueTriggerTable, first), table.NewScan(schema.OccurrenceTable, first), table.NewScan(schema.IDTable, first), table.NewScan(schema.ScheduleTable, first)
	return parents(ctx, v, schema.QueueTable, first, last, func(key int64, q *schema.QueueRow) error {
		leases := map[string]int{}
		known := map[string]int{}
		recorded := 0
		err := together(ctx, v, lanes, key, func(l *schema.QueueTriggerRow) { known[l.Trigger] = l.Leases })
		if err == nil {
			err = together(ctx, v, occurrences, key, func(o *schema.OccurrenceRow) {
				if recorded++; o.Phase == schema.Leased {
					leases[o.Trigger]++
				}
				v.occurrence(key, q.Scope, o, known)
			})
		}
		var some []schema.IDRow
		if err == nil {
			err = together(ctx, v, ids, key, func(r *schema.IDRow) { recorded, some = recorded-1, append(some, *r) })
		}
		for page := range slices.Chunk(some, table.PageRows) {
			if err == nil {
				err = v.ids(ctx, q.Scope, page)
			}
		}
		if recorded != 0 {
			v.wrong(key, "occurrence_ids", fmt.Sprintf("queue %+v", q.Scope), "%d ids are missing", recorded)
		}
		if err == nil {
			err = together(ctx, v, schedules, key, func(s *schema.ScheduleRow) {
				if !v.types["trigger/"+q.EventStore+"\x00"+s.Trigger] {
					v.wrong(key, "schedule_trigger", fmt.Sprintf("schedule %q of %+v", s.ID, q.Scope), "trigger %q is not registered", s.Trigger)
				}
			})
		}
		for trigger, n := range leases {
			if n > known[trigger] {
				v.wrong(key, "queue_leases", fmt.Sprintf("trigger %q of %+v", trigger, q.Scope), "it has %d leases, and counts %d", n, known[trigger])
			}
		}
		return err
	})
}

// ids verifies that the ids of occurrences lead to them.
func (v *verifier) ids(ctx context.Context, scope countersign.Scope, some []schema.IDRow) error {
	read := schema.OccurrenceNames.Find()
	want := map[uint64]schema.IDRow{}
	for _, r := range some {
		want[r.Number] = r
		read.Add(schema.OccurrenceRowAt(r.Queue, r.Number))
	}
	if err := v.db.Read(ctx, &read.Read); err != nil {
		return err
	}
	for o := range read.Each {
		if schema.IDOf(o.ToItem(scope).ID) != want[o.Number].ID {
			v.wrong(o.Queue, "occurrence_id", fmt.Sprintf("occurrence %q of trigger %q", o.IdempotencyID, o.Trigger), "its id is not that of its names")
		}
	}
	return nil
}

func (v *verifier) occurrence(key int64, scope countersign.Scope, o *schema.OccurrenceRow, lanes map[string]int) {
	what := fmt.Sprintf("occurrence %q of trigger %q", o.IdempotencyID, o.Trigger)
	ended := o.Phase >= schema.Completed
	if _, ok := lanes[o.Trigger]; !ok {
		v.wrong(key, "occurrence_without_trigger", what, "no worker finds it, because the queue does not know its trigger")
	}
	switch {
	case o.Phase < schema.Ready || o.Phase > schema.Cancelled && o.Phase != schema.Completed+schema.Pruned && o.Phase != schema.Cancelled+schema.Pruned:
		v.wrong(key, "occurrence_phase", what, "phase %d is unknown", o.Phase)
	case uint64(max(o.Attempt, 0)) > o.Epoch: //nolint:gosec // it is not negative
		v.wrong(key, "occurrence_attempt", what, "attempt %d came with epoch %d", o.Attempt, o.Epoch)
	case ended == o.EndedAt.IsZero():
		v.wrong(key, "occurrence_end", what, "phase %d does not fit the time of its end", o.Phase)
	case o.Phase == schema.Leased && o.Worker == "":
		v.wrong(key, "occurrence_worker", what, "it is leased to nobody")
	case !v.types["trigger/"+scope.EventStore+"\x00"+o.Trigger]:
		v.wrong(key, "occurrence_trigger", what, "the trigger is not registered")
	}
}
