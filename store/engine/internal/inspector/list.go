package inspector

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/inspector/counts"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	lastPlaces = table.With(jobqueue.PlacesAfter, table.Reversed)

	errCursor = &countersign.MalformedError{Field: "after", Reason: "is not from another page"}
)

// sectionsOf are the sections of each state's list. The phases of one section are merged.
var sectionsOf = map[occurrence.State][][]schema.Phase{
	occurrence.Waiting:     {{schema.Ready}, {schema.Delayed}},
	occurrence.InProgress:  {{schema.Leased}},
	occurrence.Quarantined: {{schema.Quarantined}},
	occurrence.Completed:   {{schema.Completed, schema.Completed + schema.Pruned}},
	occurrence.Cancelled:   {{schema.Cancelled, schema.Cancelled + schema.Pruned}},
}

// A jobCursor is where a page has ended.
type jobCursor struct {
	section     int
	first, last table.Position // of the page's jobs
}

const jobCursorFormat = "%d.%d.%d.%d.%d.%d.%d"

func (c jobCursor) String() string {
	return fmt.Sprintf(jobCursorFormat, c.section, c.first[0], c.first[1], c.first[2], c.last[0], c.last[1], c.last[2])
}

func parseJobCursor(text string, sections int) (c jobCursor, err error) {
	_, err = fmt.Sscanf(text, jobCursorFormat, &c.section, &c.first[0], &c.first[1], &c.first[2], &c.last[0], &c.last[1], &c.last[2])
	if err != nil || c.section < 0 || c.section >= sections || c.String() != text {
		return c, errCursor
	}
	return c, nil
}

// positionOf orders the jobs of all queues: as the due index does, and then by queue.
func positionOf(r schema.OccurrenceRow) table.Position {
	return table.Position{r.At, int64(r.Number), r.Queue}
}

// A dueRange is the part of the due index for one phase of a trigger.
type dueRange struct {
	schema.QueueTriggerKey
	phase schema.Phase
}

func dueRangeOf(r schema.OccurrenceRow) dueRange { return dueRange{r.QueueTrigger(), r.Phase} }

// A section is the ranges whose jobs a list has in one order.
type section struct {
	*inspector
	triggers []schema.QueueTriggerRow
	phases   []schema.Phase
}

// ListJobs implements [inspect.Reader].
func (in *inspector) ListJobs(ctx context.Context, req inspect.ListJobs) (page occurrence.Page, err error) {
	switch {
	case req.Held || req.Wait == jobwait.Held:
		return in.listHeld(ctx, req)
	case req.Deadlocked:
		return in.listDeadlocked(ctx, req)
	case req.List != "":
		return in.listFlows(ctx, req)
	case req.Wait != "":
		return in.listByWait(ctx, req)
	}
	sections := sectionsOf[req.State]
	var cursor jobCursor
	hasCursor := req.After != ""
	if hasCursor {
		cursor, err = parseJobCursor(req.After, len(sections))
		if err != nil {
			return page, err
		}
	}
	triggers, err := in.triggersOf(ctx, req)
	if err != nil {
		return page, err
	}
	lowest, highest := boundsOf(req)
	var places []schema.OccurrenceRow
	for n := cursor.section; n < len(sections) && page.Next == ""; n++ {
		s := section{in, triggers, sections[n]}
		want := req.Limit - len(places)
		var some []schema.OccurrenceRow
		backward := table.Backward[schema.OccurrenceRow]{PositionOf: positionOf, Read: s.between}
		switch {
		case req.Newest && hasCursor:
			some, err = backward.Last(ctx, lowest, cursor.last, cursor.first, want)
		case req.Newest && highest != highestPosition:
			top := highest
			top[0] += time.Minute.Microseconds() // a first guess of the time that a page covers
			some, err = backward.Last(ctx, lowest, highest, top, want)
		case req.Newest:
			some, err = s.last(ctx, lowest, want)
		case hasCursor && n == cursor.section:
			some, err = s.between(ctx, cursor.last, highest, want)
		default:
			some, err = s.between(ctx, lowest, highest, want)
		}
		if err != nil {
			return page, err
		}
		places = append(places, some...)
		if len(some) == want {
			page.Next = jobCursor{n, positionOf(some[0]), positionOf(some[want-1])}.String()
		}
	}
	jobs, err := in.readJobs(ctx, jobHeads, places)
	page.Occurrences = slices.DeleteFunc(jobs, func(o occurrence.Occurrence) bool { return o.State != req.State }) // it has moved on
	return page, err
}

// boundsOf returns the positions between which the jobs of a list are.
func boundsOf(req inspect.ListJobs) (lowest, highest table.Position) {
	lowest = table.LowestPosition
	if !req.Since.IsZero() {
		lowest[0] = req.Since.UnixMicro()
	}
	if req.Until.IsZero() {
		return lowest, highestPosition
	}
	until := req.Until
	if req.State == occurrence.Cancelled { // one that was running has its place at the end of its lease
		until = until.Add(occurrence.MaxLease)
	}
	return lowest, table.Position{until.UnixMicro(), math.MaxInt64, math.MaxInt64}
}

// triggersOf returns the triggers that a list chooses.
func (in *inspector) triggersOf(ctx context.Context, req inspect.ListJobs) ([]schema.QueueTriggerRow, error) {
	triggers, err := in.triggersIn(ctx, req.Scopes)
	return slices.DeleteFunc(triggers, func(t schema.QueueTriggerRow) bool {
		isOther := req.Trigger != "" && t.Trigger != req.Trigger
		hasOtherName := req.Name != "" && !inspect.IsNamed(t.Trigger, req.Name)
		return isOther || hasOtherName || (req.Flows && !jobstep.IsFlow(t.Trigger))
	}), err
}

var highestPosition = table.Position{math.MaxInt64, math.MaxInt64, math.MaxInt64}

// between returns the first places between two positions.
func (s section) between(ctx context.Context, after, before table.Position, n int) ([]schema.OccurrenceRow, error) {
	return s.firstRows(ctx, jobqueue.PlacesAfter, after, before, n)
}

// firstRows is between for a variant of jobqueue.PlacesAfter that shows more columns.
func (s section) firstRows(ctx context.Context, query *table.Query[schema.OccurrenceRow], after, before table.Position, n int) ([]schema.OccurrenceRow, error) {
	merge := table.Merge[schema.OccurrenceRow, dueRange]{
		Query:   query,
		RangeOf: dueRangeOf,
		Compare: func(a, b schema.OccurrenceRow) int { return positionOf(a).Compare(positionOf(b)) },
		Within:  func(r schema.OccurrenceRow) bool { return positionOf(r).Compare(before) < 0 },
	}
	return merge.First(ctx, s.db, s.lookUps(after), n)
}

// last returns the last places after a position, the last one first.
func (s section) last(ctx context.Context, after table.Position, n int) ([]schema.OccurrenceRow, error) {
	return s.lastRows(ctx, lastPlaces, after, n)
}

// lastRows is last for a variant of lastPlaces that shows more columns.
func (s section) lastRows(ctx context.Context, query *table.Query[schema.OccurrenceRow], after table.Position, n int) ([]schema.OccurrenceRow, error) {
	merge := table.Merge[schema.OccurrenceRow, dueRange]{
		Query:   query,
		RangeOf: dueRangeOf,
		Compare: func(a, b schema.OccurrenceRow) int { return positionOf(b).Compare(positionOf(a)) },
	}
	return merge.First(ctx, s.db, s.lookUps(after), n)
}

// lookUps returns a look-up for each range, which finds its places after a position.
func (s section) lookUps(after table.Position) []schema.OccurrenceRow {
	all := make([]schema.OccurrenceRow, 0, len(s.triggers)*len(s.phases))
	for _, t := range s.triggers {
		number := after[1]
		if t.Queue > after[2] && number > math.MinInt64 { // in this queue, a job with the same place comes later
			number--
		}
		for _, phase := range s.phases {
			row := t.In(phase)
			row.At = after[0]
			row.Number = uint64(number)
			all = append(all, row)
		}
	}
	return all
}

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
