package ops

import (
	"context"

	"github.com/countersign/countersign"
)

func scheduleParts(ctx context.Context, l *look, f Filter) ([]part, error) {
	state := string(f.State)
	if f.Kind == "" {
		state = stateFailing
	}
	scopes, name, err := queuesOf(ctx, l, f)
	bySubject := map[countersign.Subject]placedSchedule{}
	all := sortedPart(countersign.ScheduleSubject, func(ctx context.Context) ([]Item, error) {
		items := []Item{}
		for _, scope := range scopes {
			schedules, err := l.db.ListSchedules(ctx, scope)
			if err != nil {
				return nil, err
			}
			for _, s := range schedules {
				if (name == "" || s.Trigger == name) && (state != stateFailing || s.LastError != "") {
					items = append(items, scheduleItem(scope, s))
					bySubject[scheduleSubject(scope, s.ID)] = placedSchedule{scope, s}
				}
			}
		}
		return keepState(f.keep(items), state), nil
	})
	return []part{{all.place, func(ctx context.Context, after string, limit int) ([]Item, string, error) {
		items, next, err := all.list(ctx, after, limit)
		if err != nil {
			return nil, "", err
		}
		return items, next, l.noteLastRuns(ctx, items, bySubject)
	}}}, err
}

// noteLastRuns adds the last run to the schedules of one page.
func (l *look) noteLastRuns(ctx context.Context, items []Item, bySubject map[countersign.Subject]placedSchedule) error {
	schedules := make([]placedSchedule, len(items))
	for n, i := range items {
		schedules[n] = bySubject[i.Subject]
	}
	runs, err := l.lastRuns(ctx, schedules, runsOfRow)
	if err != nil {
		return err
	}
	for n, s := range schedules {
		s.noteLastRun(&items[n], runs[s.name()])
	}
	return nil
}
