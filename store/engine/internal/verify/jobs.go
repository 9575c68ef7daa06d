package verify

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/trigger"
)

var triggerByID = schema.TriggerTable.Query("event_store trigger_id", "").Show("event_store trigger_id")

// queues verifies the work queue.
func (v *verifier) queues(ctx context.Context, first, last int64) error {
	queueTriggers := table.NewScan(schema.QueueTriggerTable, first)
	occurrences := table.NewScan(schema.OccurrenceTable, first)
	ids := table.NewScan(schema.IDTable, first)
	schedules := table.NewScan(schema.ScheduleTable, first)
	return parents(ctx, v, schema.QueueTable, first, last, func(key int64, q *schema.QueueRow) error {
		leases := map[string]int{}
		known := map[string]int{}
		recorded := 0
		err := together(ctx, v, queueTriggers, key, func(t *schema.QueueTriggerRow) { known[t.Trigger] = t.Leases })
		if err == nil {
			err = together(ctx, v, occurrences, key, func(o *schema.OccurrenceRow) {
				if recorded++; o.Phase == schema.Leased {
					leases[o.Trigger]++
				}
				v.occurrence(key, q.Scope, o, known)
			})
		}
		if err == nil {
			err = together(ctx, v, ids, key, func(r *schema.IDRow) {
				recorded--
				v.id(q.Scope, *r)
			})
		}
		if recorded != 0 {
			v.wrong(key, "occurrence_ids", fmt.Sprintf("queue %+v", q.Scope), "%d ids are missing", recorded)
		}
		if err == nil {
			err = together(ctx, v, schedules, key, func(s *schema.ScheduleRow) { v.schedule(q.Scope, s) })
		}
		for trigger, n := range leases {
			if n > known[trigger] {
				v.wrong(key, "queue_leases", fmt.Sprintf("trigger %q of %+v", trigger, q.Scope), "it has %d leases, and counts %d", n, known[trigger])
			}
		}
		return err
	})
}

// id verifies that the id of an occurrence leads to it.
func (v *verifier) id(scope countersign.Scope, r schema.IDRow) {
	refer(v, schema.OccurrenceNames, schema.OccurrenceRowAt(r.Queue, r.Number), func(o *schema.OccurrenceRow) {
		if o != nil && schema.IDOf(o.ToItem(scope).ID) != r.ID {
			v.wrong(o.Queue, "occurrence_id", fmt.Sprintf("occurrence %q of trigger %q", o.IdempotencyID, o.Trigger), "its id is not that of its names")
		}
	})
}

func (v *verifier) schedule(scope countersign.Scope, s *schema.ScheduleRow) {
	what := fmt.Sprintf("schedule %q of %+v", s.ID, scope)
	v.requireTrigger(s.Queue, scope, s.Trigger, violation{"schedule_trigger", what, fmt.Sprintf("trigger %q is not registered", s.Trigger)})
}

// requireTrigger reports the violation unless the trigger is registered.
func (v *verifier) requireTrigger(key int64, scope countersign.Scope, id string, missing violation) {
	wanted := schema.TriggerRow{EventStore: scope.EventStore, Definition: trigger.Definition{Trigger: trigger.Trigger{ID: id}}}
	refer(v, triggerByID, wanted, func(found *schema.TriggerRow) {
		if found == nil {
			v.wrong(key, missing.Rule, missing.Record, "%s", missing.Detail)
		}
	})
}

func (v *verifier) occurrence(key int64, scope countersign.Scope, o *schema.OccurrenceRow, queueTriggers map[string]int) {
	what := fmt.Sprintf("occurrence %q of trigger %q", o.IdempotencyID, o.Trigger)
	ended := o.Phase >= schema.Completed
	if _, ok := queueTriggers[o.Trigger]; !ok {
		v.wrong(key, "occurrence_without_trigger", what, "no worker finds it, because the queue does not know its trigger")
	}
	switch {
	case o.Phase < schema.Ready || o.Phase > schema.Cancelled && o.Phase != schema.Completed+schema.Pruned && o.Phase != schema.Cancelled+schema.Pruned:
		v.wrong(key, "occurrence_phase", what, "phase %d is unknown", o.Phase)
	case uint64(max(o.Attempt, 0)) > o.Epoch: //nolint:gosec // it is not negative
		v.wrong(key, "occurrence_attempt", what, "attempt %d came with epoch %d", o.Attempt, o.Epoch)
	case ended == o.EndedAt.IsZero():
		v.wrong(key, "occurrence_end", what, "phase %d does not fit the time of its end", o.Phase)
	case o.IsBlocked() && o.OrderKey == "":
		v.wrong(key, "occurrence_blocked", what, "it waits for an earlier job, and has no order key")
	case o.Phase == schema.Leased && o.Worker == "":
		v.wrong(key, "occurrence_worker", what, "it is leased to nobody")
	default:
		v.requireTrigger(key, scope, o.Trigger, violation{"occurrence_trigger", what, "the trigger is not registered"})
	}
}
