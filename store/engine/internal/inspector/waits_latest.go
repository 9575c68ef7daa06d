package inspector

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/inspector/waits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The time of a first failure has no index, and the back-off decides where in the due index a new failure is. So the search reads so
// many jobs from the beginning of each phase, and if there are more, so many from its end.
const (
	firstSearchedForLatest = 2 * occurrence.MaxCount
	lastSearchedForLatest  = 2_000
)

// ListLatestFailures implements [inspect.Reader].
func (in *inspector) ListLatestFailures(ctx context.Context, req inspect.ListJobs) (jobs []occurrence.Occurrence, hasMore bool, err error) {
	now, err := in.Now(ctx)
	if err != nil {
		return nil, false, err
	}
	triggers, err := in.triggersOf(ctx, req)
	if err != nil {
		return nil, false, err
	}
	type failure struct {
		row   *schema.OccurrenceRow
		since time.Time
	}
	var failures []failure
	for _, phase := range []schema.Phase{schema.Ready, schema.Delayed} {
		rows, isCut, err := section{in, triggers, []schema.Phase{phase}}.bothEnds(ctx)
		if err != nil {
			return nil, false, err
		}
		hasMore = hasMore || isCut
		for i := range rows {
			facts := waits.ReadOwnFacts(&rows[i], now)
			since := facts.FailingSince(&rows[i], now)
			isInTime := !since.Before(req.Since) && (req.Until.IsZero() || since.Before(req.Until))
			if facts.Wait() == jobwait.Retrying && isInTime {
				failures = append(failures, failure{&rows[i], since})
			}
		}
	}
	slices.SortFunc(failures, func(a, b failure) int {
		return cmp.Or(b.since.Compare(a.since), cmp.Compare(b.row.Number, a.row.Number), cmp.Compare(b.row.Queue, a.row.Queue))
	})
	latest := make([]schema.OccurrenceRow, min(len(failures), req.Limit))
	for i := range latest {
		latest[i] = *failures[i].row
	}
	jobs, err = in.readJobs(ctx, jobHeads, latest)
	return jobs, hasMore || len(failures) > req.Limit, err
}

// bothEnds returns the first and the last jobs of a section, with the waits.Columns. isCut is true if there can be others between them.
func (s section) bothEnds(ctx context.Context) (rows []schema.OccurrenceRow, isCut bool, err error) {
	rows, err = s.firstRows(ctx, waits.JobsAfter, table.LowestPosition, highestPosition, firstSearchedForLatest)
	if err != nil || len(rows) < firstSearchedForLatest {
		return rows, false, err
	}
	last, err := s.lastRows(ctx, waits.LastJobs, positionOf(rows[len(rows)-1]), lastSearchedForLatest)
	return append(rows, last...), len(last) == lastSearchedForLatest, err
}
