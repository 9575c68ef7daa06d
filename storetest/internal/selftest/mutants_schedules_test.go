package selftest

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/sample"
)

var scheduleMutants = []mutant{
	{"lets ticks pile up", "queues/schedule_skips_ticks_while_one_is_unfinished", sends(func(_ *broken, r *occurrence.SetSchedule) {
		r.Schedule.SkipIfUnfinished = false
	})},
	{"a skipped tick stays due", "queues/schedule_moves_on_past_a_late_tick", shows(func(all *[]occurrence.ScheduleStatus) {
		for i := range *all {
			(*all)[i].Through = (*all)[i].Through.Add(-time.Hour)
		}
	})},
	{"forgets the due ticks of a changed schedule", "queues/changed_schedule_records_its_due_ticks_once", sends(func(b *broken, r *occurrence.SetSchedule) {
		if b.outside == nil {
			_ = b.Backend.RemoveSchedule(context.Background(), occurrence.RemoveSchedule{Scope: r.Scope, ID: r.Schedule.ID})
		}
	})},
	{"a restart loses the place of a schedule whose clock was wrong", "queues/schedule_recovers_from_a_wrong_clock", sends(func(b *broken, r *occurrence.SetSchedule) {
		_ = b.Backend.RemoveSchedule(context.Background(), occurrence.RemoveSchedule{Scope: r.Scope, ID: r.Schedule.ID})
	})},
	{"a rate limit waits for a time in the future", "queues/rate_limit_recovers_from_a_wrong_clock", sends(func(_ *broken, r *occurrence.ConfigureTrigger) {
		r.RateLimit.Period = sample.Year
	})},
	{"lets any trigger replace a schedule", "queues/schedule_belongs_to_its_trigger", fails(func(*occurrence.ScheduleConflictError) error { return nil })},
	{"removes the schedule of another trigger", "queues/schedule_belongs_to_its_trigger", sends(func(_ *broken, r *occurrence.RemoveSchedule) { r.Trigger = "" })},
	{"a new default replaces the limits of a tenant", "queues/limits_of_a_tenant_hold_until_they_are_reset", sends(func(b *broken, r *claiming) {
		if d, ok := r.Definitions["a"]; ok {
			_, _ = b.Backend.ConfigureTrigger(context.Background(), occurrence.ConfigureTrigger{Scope: r.Scope, Trigger: "a", LiveLeases: d.LiveLeases})
		}
	})},
	{"ignores the reset of limits", "queues/limits_of_a_tenant_hold_until_they_are_reset", sends(func(_ *broken, r *occurrence.ConfigureTrigger) { r.Reset = false })},
	{"a definition replaces configured limits", "queues/configured_limits_hold_until_the_code_changes", sends(func(b *broken, r *claiming) {
		if d, ok := r.Definitions["a"]; ok {
			_, _ = b.Backend.ConfigureTrigger(context.Background(), occurrence.ConfigureTrigger{Scope: r.Scope, Trigger: "a", LiveLeases: d.LiveLeases})
		}
	})},
}

func (b *broken) RemoveSchedule(ctx context.Context, r occurrence.RemoveSchedule) error {
	_, err := through(ctx, b, r, func(ctx context.Context, r occurrence.RemoveSchedule) (any, error) {
		return nil, b.Backend.RemoveSchedule(ctx, r)
	})
	return err
}

func (b *broken) SetSchedule(ctx context.Context, r occurrence.SetSchedule) error {
	_, err := through(ctx, b, r, func(ctx context.Context, r occurrence.SetSchedule) (any, error) {
		return nil, b.Backend.SetSchedule(ctx, r)
	})
	return err
}

func (b *broken) ListSchedules(ctx context.Context, scope countersign.Scope) ([]occurrence.ScheduleStatus, error) {
	return through(ctx, b, listSchedules{scope}, func(ctx context.Context, r listSchedules) ([]occurrence.ScheduleStatus, error) {
		return b.Backend.ListSchedules(ctx, r.Scope)
	})
}

// listSchedules tells this request from others that are only a scope.
type listSchedules struct{ Scope countersign.Scope }
