package inspector

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/inspector/waits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The reason of a wait has no index. So a list by it goes through the waiting jobs, and passes over those with
// other reasons. It leaves out the triggers and the parts of the due index in which the reason can't occur.

// searchedAtOnce is how many more jobs a page looks at in a phase, if the first ones have not filled it. Then it ends.
const searchedAtOnce = 2_000

// A waitRange is the part of a phase in which jobs can have some reason. It excludes both positions.
type waitRange struct {
	phase         schema.Phase
	after, before table.Position
}

// rangesOf returns the ranges for a reason. Only their positions depend on the time, so a cursor can name one by its index.
func rangesOf(wait jobwait.Wait, now time.Time) []waitRange {
	present := table.Position{now.UnixMicro(), math.MaxInt64, math.MaxInt64}
	ready := waitRange{schema.Ready, table.LowestPosition, highestPosition}
	switch wait {
	case jobwait.Scheduled, jobwait.Sleeping, jobwait.Signal:
		return []waitRange{{schema.Delayed, present, highestPosition}}
	case jobwait.Due, jobwait.RateLimited, jobwait.Ordered:
		return []waitRange{ready, {schema.Delayed, table.LowestPosition, present}}
	default: // such jobs are mostly delayed, and a backlog of ready ones must not come before them
		return []waitRange{{schema.Delayed, table.LowestPosition, highestPosition}, ready}
	}
}

// A waitSearch fills one page.
type waitSearch struct {
	*inspector
	req      inspect.ListJobs
	now      time.Time
	triggers []schema.QueueTriggerRow
	found    []schema.OccurrenceRow
}

// listByWait is ListJobs for the waiting jobs with one reason.
func (in *inspector) listByWait(ctx context.Context, req inspect.ListJobs) (page occurrence.Page, err error) {
	s := waitSearch{inspector: in, req: req}
	s.now, err = in.Now(ctx)
	if err != nil {
		return page, err
	}
	ranges := rangesOf(req.Wait, s.now)
	var cursor jobCursor
	if req.After != "" {
		cursor, err = parseJobCursor(req.After, len(ranges))
		if err != nil {
			return page, err
		}
		if r := &ranges[cursor.section]; cursor.last.Compare(r.after) > 0 {
			r.after = cursor.last
		}
	}
	triggers, err := in.triggersOf(ctx, req)
	if err != nil {
		return page, err
	}
	s.triggers, err = waits.FilterTriggers(ctx, in.db, in.scopes, triggers, req.Wait, s.now)
	if err != nil {
		return page, err
	}
	for n := cursor.section; n < len(ranges) && page.Next == ""; n++ {
		last, hasMore, err := s.search(ctx, ranges[n])
		if err != nil {
			return page, err
		}
		if hasMore {
			page.Next = jobCursor{n, last, last}.String()
		}
	}
	jobs, err := in.readJobs(ctx, jobHeads, s.found)
	page.Occurrences = slices.DeleteFunc(jobs, func(o occurrence.Occurrence) bool { return o.State != occurrence.Waiting }) // it has moved on
	return page, err
}

// search adds jobs of a range to the page. If the range can have more, last is where the next page goes on.
func (s *waitSearch) search(ctx context.Context, r waitRange) (last table.Position, hasMore bool, err error) {
	jobs := section{s.inspector, s.triggers, []schema.Phase{r.phase}}
	last = r.after
	limits := []int{s.req.Limit - len(s.found), searchedAtOnce}
	if len(s.found) > 0 { // most jobs with the reason were in the first range, so a short read would rarely fill the page
		limits = limits[1:]
	}
	for _, limit := range limits {
		rows, err := jobs.firstRows(ctx, waits.JobsAfter, last, r.before, limit)
		if err != nil {
			return last, false, err
		}
		reasons, err := s.reasonsOf(ctx, rows)
		if err != nil {
			return last, false, err
		}
		for i, row := range rows {
			last = positionOf(row)
			if reasons[i] == s.req.Wait {
				s.found = append(s.found, row)
			}
			if len(s.found) == s.req.Limit {
				return last, true, nil
			}
		}
		if len(rows) < limit {
			return last, false, nil
		}
	}
	return last, true, nil
}

// reasonsOf returns the reasons of jobs. It tells those that other rows decide from "due" only if the list is about one of the three.
func (s *waitSearch) reasonsOf(ctx context.Context, rows []schema.OccurrenceRow) ([]jobwait.Wait, error) {
	reasons := make([]jobwait.Wait, len(rows))
	if s.req.Wait != jobwait.Due && s.req.Wait != jobwait.RateLimited && s.req.Wait != jobwait.Ordered {
		for i := range rows {
			reasons[i] = waits.ReadOwnFacts(&rows[i], s.now).Wait()
		}
		return reasons, nil
	}
	explained, err := waits.Explain(ctx, s.db, s.scopes, rows, s.now)
	for i, w := range explained {
		reasons[i] = w.Reason
	}
	return reasons, err
}
