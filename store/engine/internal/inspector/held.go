package inspector

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var firstDelayed = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "", table.Show("queue_key number trigger_id phase at acts"))

// heldLimits are how many delayed jobs of a trigger findHeld reads in each round. Most triggers need only the first.
var heldLimits = []int{16, 1024, occurrence.MaxCount}

// heldAtOnce is the most rows that one read of findHeld can return.
const heldAtOnce = 100_000

// findHeld returns the places of the triggers' held jobs. These have no index. But each is due within [occurrence.LongestRetry],
// so they are among the first delayed jobs of their trigger, of which at most [occurrence.MaxCount] are read.
func findHeld(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow, now time.Time) (held []schema.OccurrenceRow, err error) {
	horizon := now.Add(occurrence.LongestRetry).UnixMicro()
	for _, limit := range heldLimits {
		var cut []schema.QueueTriggerRow // the triggers that have more jobs before the horizon
		for some := range slices.Chunk(triggers, heldAtOnce/limit) {
			byTrigger, err := readFirstDelayed(ctx, db, some, limit)
			if err != nil {
				return nil, err
			}
			for _, t := range some {
				rows := byTrigger[t.Key()]
				if len(rows) == limit && rows[limit-1].At <= horizon && limit < occurrence.MaxCount {
					cut = append(cut, t)
					continue
				}
				held = append(held, slices.DeleteFunc(rows, isNotHeld)...)
			}
		}
		triggers = cut
	}
	return held, nil
}

func isNotHeld(row schema.OccurrenceRow) bool {
	return len(row.Acts) == 0 || row.DecodeActs().HeldSince.IsZero()
}

func readFirstDelayed(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow, limit int) (map[schema.QueueTriggerKey][]schema.OccurrenceRow, error) {
	read := table.Find(firstDelayed)
	read.Limit = limit
	for _, t := range triggers {
		read.Add(t.In(schema.Delayed))
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	byTrigger := map[schema.QueueTriggerKey][]schema.OccurrenceRow{}
	for row := range read.Each {
		byTrigger[row.QueueTrigger()] = append(byTrigger[row.QueueTrigger()], row)
	}
	return byTrigger, nil
}

const recordingCursorFormat = "%d.%d"

// parseRecordingCursor returns the place of the last job of the page before.
func parseRecordingCursor(text string) (after schema.OccurrenceRow, err error) {
	if text == "" {
		return after, nil
	}
	if _, err := fmt.Sscanf(text, recordingCursorFormat, &after.Number, &after.Queue); err != nil {
		return after, errCursor
	}
	return after, nil
}

// pageByRecording returns the page that a request wants of the jobs at some places.
func (in *inspector) pageByRecording(ctx context.Context, req inspect.ListJobs, places []schema.OccurrenceRow) (page occurrence.Page, err error) {
	after, err := parseRecordingCursor(req.After)
	if err != nil {
		return page, err
	}
	places = slices.DeleteFunc(places, func(row schema.OccurrenceRow) bool { return jobqueue.CompareRecording(row, after) <= 0 })
	slices.SortFunc(places, jobqueue.CompareRecording)
	if len(places) > req.Limit {
		places = places[:req.Limit]
		last := places[req.Limit-1]
		page.Next = fmt.Sprintf(recordingCursorFormat, last.Number, last.Queue)
	}
	page.Occurrences, err = in.readJobs(ctx, jobHeads, places)
	return page, err
}

// listHeld is ListJobs for held jobs.
func (in *inspector) listHeld(ctx context.Context, req inspect.ListJobs) (page occurrence.Page, err error) {
	triggers, err := in.triggersOf(ctx, req)
	if err != nil {
		return page, err
	}
	now, err := in.Now(ctx)
	if err != nil {
		return page, err
	}
	places, err := findHeld(ctx, in.db, triggers, now)
	if err != nil {
		return page, err
	}
	page, err = in.pageByRecording(ctx, req, places)
	page.Occurrences = slices.DeleteFunc(page.Occurrences, func(o occurrence.Occurrence) bool { return o.HeldSince.IsZero() }) // it has moved on
	return page, err
}
