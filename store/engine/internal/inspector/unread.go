package inspector

import (
	"context"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// mostUnread is how many flows with unread signals are counted of one trigger.
const mostUnread = 1_000

var phaseAt = table.With(schema.OccurrenceAt, table.Show("queue_key number phase"))

var _ inspect.UnreadReader = (*inspector)(nil)

// countUnread counts the flows that have ended with unread signals. It reads nothing if no trigger has flows.
func countUnread(ctx context.Context, db driver.Reader, scopes scopesByKey, tallies []*tally) error {
	var triggers []flows.UnreadOf
	for _, t := range tallies {
		if jobstep.IsFlow(t.Trigger) {
			triggers = append(triggers, flows.UnreadOf{Scope: scopes[t.Queue], Queue: t.Queue, Trigger: t.Trigger})
		}
	}
	if len(triggers) == 0 {
		return nil
	}
	found, err := flows.ListUnread(ctx, db, triggers, mostUnread)
	byKey := talliesByKey(tallies)
	for _, flow := range found {
		byKey[flow.Job.QueueTrigger()].unread++
	}
	return err
}

// listUnread is ListJobs for the flows that have ended with unread signals.
func (in *inspector) listUnread(ctx context.Context, req inspect.ListJobs) (page occurrence.Page, err error) {
	after, err := parseRecordingCursor(req.After)
	if err != nil {
		return page, err
	}
	req.Flows = true
	chosen, err := in.triggersOf(ctx, req)
	if err != nil || len(chosen) == 0 {
		return page, err
	}
	triggers := make([]flows.UnreadOf, len(chosen))
	for i, t := range chosen {
		triggers[i] = flows.UnreadOf{Scope: in.scopes[t.Queue], Queue: t.Queue, Trigger: t.Trigger, After: after.Number}
		if after.Number > 0 && t.Queue > after.Queue { // in this queue, a job with the same number comes later
			triggers[i].After--
		}
	}
	found, err := flows.ListUnread(ctx, in.db, triggers, req.Limit+1)
	if err != nil {
		return page, err
	}
	places := make([]schema.OccurrenceRow, len(found))
	for i, flow := range found {
		places[i] = schema.OccurrenceRowAt(flow.Job.Queue, flow.Job.Number)
	}
	return in.pageByRecording(ctx, req, places)
}

// CountUnread implements [inspect.UnreadReader].
func (in *inspector) CountUnread(ctx context.Context, jobs []occurrence.Occurrence) (map[string]int, error) {
	entries := table.Find(receiptAt)
	byKey := map[receipt.Key]occurrence.Occurrence{}
	for _, o := range jobs {
		key := flowstore.ListOfUnread.Key(o.Scope, o.Trigger, o.Number, o.ID)
		byKey[key] = o
		entries.Add(receipt.Receipt{Key: key})
	}
	if err := in.db.Read(ctx, &entries.Read); err != nil || entries.Found.Len() == 0 {
		return nil, err
	}
	if _, err := in.keysOf(ctx, nil); err != nil {
		return nil, err
	}
	phases := table.Find(phaseAt)
	for entry := range entries.Each {
		phases.Add(schema.OccurrenceRowAt(in.keys[byKey[entry.Key].Scope], byKey[entry.Key].Number))
	}
	if err := in.db.Read(ctx, &phases.Read); err != nil {
		return nil, err
	}
	isKept := map[jobqueue.JobKey]bool{} // an older release leaves the entry when it prunes the flow
	for row := range phases.Each {
		isKept[jobqueue.KeyOf(row)] = row.Phase < schema.Pruned
	}
	counts := map[string]int{}
	for entry := range entries.Each {
		if o := byKey[entry.Key]; isKept[jobqueue.JobKey{Queue: in.keys[o.Scope], Number: o.Number}] {
			content, _ := flowstore.DecodeUnreadEntry(entry) // Verify reports a damaged one
			counts[o.ID] = content.Signals
		}
	}
	return counts, nil
}
