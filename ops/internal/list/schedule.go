package list

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

func scheduleParts(ctx context.Context, v *record.View, f model.Filter) ([]part, error) {
	state := string(f.State)
	if f.Kind == "" {
		state = record.StateFailing
	}
	scopes, name, err := QueuesOf(ctx, v, f)
	bySubject := map[countersign.Subject]record.PlacedSchedule{}
	all := sortedPart(countersign.ScheduleSubject, func(ctx context.Context) ([]model.Item, error) {
		b, err := v.Reader.Backlog(ctx, inspect.ReadBacklog{Schedules: true, Scopes: scopes})
		if err != nil {
			return nil, err
		}
		items := []model.Item{}
		for _, queue := range b.Queues {
			scope := queue.Scope
			for _, s := range queue.Schedules {
				if (name == "" || s.Trigger == name) && (state != record.StateFailing || s.LastError != "") {
					items = append(items, record.ScheduleItem(scope, s))
					bySubject[record.ScheduleSubject(scope, s.ID)] = record.PlacedSchedule{Scope: scope, ScheduleStatus: s}
				}
			}
		}
		return keepState(keepMatching(f, items), state), nil
	})
	return []part{{all.place, func(ctx context.Context, after string, limit int) ([]model.Item, string, error) {
		items, next, err := all.list(ctx, after, limit)
		if err != nil {
			return nil, "", err
		}
		return items, next, noteLastRuns(ctx, v, items, bySubject)
	}}}, err
}

// noteLastRuns adds the last run to the schedules of one page.
func noteLastRuns(ctx context.Context, v *record.View, items []model.Item, bySubject map[countersign.Subject]record.PlacedSchedule) error {
	schedules := make([]record.PlacedSchedule, len(items))
	for n, i := range items {
		schedules[n] = bySubject[i.Subject]
	}
	runs, err := v.LastRuns(ctx, schedules, record.RunsOfRow)
	if err != nil {
		return err
	}
	for n, s := range schedules {
		s.NoteLastRun(&items[n], runs[s.Name()])
	}
	return nil
}
