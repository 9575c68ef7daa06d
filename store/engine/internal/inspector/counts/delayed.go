package counts

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/inspector/waits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A count that is cut has only the first delayed jobs of a trigger. Those that need somebody must not hide behind them, and have no
// index. So the count goes on where they tend to be:
//
//   - Held jobs, calls in doubt and the default back-off are due within [occurrence.LongestRetry]. It goes on up to that time.
//   - A job's own back-off can end after all that is scheduled, and waits without a timeout are last. It takes a sample at each end of
//     the rest. All triggers share sampledDelayed at each end.
const (
	sampledDelayed        = 5_000
	smallestDelayedSample = 4
	largestDelayedSample  = 500
)

// furtherLimits are how many more jobs of a trigger each round reads on the way to that time.
var furtherLimits = []int{1024, occurrence.MaxCount}

// countMoreDelayed adds to the counts that have not reached the end of the delayed jobs. It reads nothing if there are none.
func countMoreDelayed(ctx context.Context, db driver.Reader, tallies []*tally, now time.Time) error {
	horizon := now.Add(occurrence.LongestRetry).UnixMicro()
	for _, limit := range furtherLimits {
		near := slices.DeleteFunc(slices.Clone(tallies), func(t *tally) bool { return !t.hasMoreDelayed || t.lastDelayed.at > horizon })
		for some := range slices.Chunk(near, countedAtOnce/limit) {
			if err := countNextDelayed(ctx, db, some, waits.JobsAfter, limit, now); err != nil {
				return err
			}
		}
	}
	// The sample from the end comes last, because no read can go on from there.
	for _, query := range []*table.Query[schema.OccurrenceRow]{waits.JobsAfter, waits.LastJobs} {
		tallies = slices.DeleteFunc(slices.Clone(tallies), func(t *tally) bool { return !t.hasMoreDelayed })
		if len(tallies) == 0 {
			return nil
		}
		limit := min(max(sampledDelayed/len(tallies), smallestDelayedSample), largestDelayedSample)
		if err := countNextDelayed(ctx, db, tallies, query, limit, now); err != nil {
			return err
		}
	}
	return nil
}

// countNextDelayed counts delayed jobs after the last one that was counted.
func countNextDelayed(ctx context.Context, db driver.Reader, tallies []*tally, query *table.Query[schema.OccurrenceRow], limit int, now time.Time) error {
	read := table.Find(query)
	read.Limit = limit
	for _, t := range tallies {
		lookUp := t.In(schema.Delayed)
		lookUp.At = t.lastDelayed.at
		lookUp.Number = t.lastDelayed.number
		read.Add(lookUp)
		t.hasMoreDelayed = false
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return err
	}
	byKey := talliesByKey(tallies)
	found := map[*tally]int{}
	for row := range read.Each {
		t := byKey[row.QueueTrigger()]
		t.add(&row, now)
		t.addUnfinished(&row, now)
		found[t]++
		t.hasMoreDelayed = found[t] == limit
	}
	return nil
}
