package inspector

import (
	"context"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/inspector/counts"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// listDeadlocked is ListJobs for deadlocked flows. It counts as a status does, so that the two agree.
func (in *inspector) listDeadlocked(ctx context.Context, req inspect.ListJobs) (page occurrence.Page, err error) {
	chosen, err := in.triggersOf(ctx, req)
	if err != nil {
		return page, err
	}
	isChosen := map[schema.QueueTriggerKey]bool{}
	for _, t := range chosen {
		if jobstep.IsFlow(t.Trigger) {
			isChosen[t.Key()] = true
		}
	}
	if len(isChosen) == 0 {
		return page, nil
	}
	all, err := in.triggersOf(ctx, inspect.ListJobs{Scopes: req.Scopes, Flows: true}) // a cycle can go through other kinds
	if err != nil {
		return page, err
	}
	found, err := counts.FindDeadlocks(ctx, in.db, in.scopes, all)
	if err != nil {
		return page, err
	}
	var places []schema.OccurrenceRow
	for _, flow := range found {
		if isChosen[flow.Row.QueueTrigger()] {
			places = append(places, flow.Row)
		}
	}
	return in.pageByRecording(ctx, req, places)
}

// listFlows is ListJobs for the flows in a [flowstore.List].
func (in *inspector) listFlows(ctx context.Context, req inspect.ListJobs) (page occurrence.Page, err error) {
	after, err := parseRecordingCursor(req.After)
	if err != nil {
		return page, err
	}
	req.Flows = true
	chosen, err := in.triggersOf(ctx, req)
	if err != nil || len(chosen) == 0 {
		return page, err
	}
	ranges := make([]flows.ListRange, len(chosen))
	for i, t := range chosen {
		ranges[i] = flows.ListRange{List: req.List, Scope: in.scopes[t.Queue], Queue: t.Queue, Trigger: t.Trigger, After: after.Number}
		if after.Number > 0 && t.Queue > after.Queue { // in this queue, a job with the same number comes later
			ranges[i].After--
		}
	}
	found, err := flows.ReadLists(ctx, in.db, ranges, req.Limit+1)
	if err != nil {
		return page, err
	}
	places := make([]schema.OccurrenceRow, len(found))
	for i, flow := range found {
		places[i] = schema.OccurrenceRowAt(flow.Job.Queue, flow.Job.Number)
	}
	return in.pageByRecording(ctx, req, places)
}
