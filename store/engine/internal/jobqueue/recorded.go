package jobqueue

import (
	"cmp"
	"context"
	"maps"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// The numbers of a queue never go back. So after one job was recorded while the clock was ahead, the later ones have numbers from the
// future too, and a search by number misses them. They are still in the order of their recording, so a bisection finds a time there.

var recordedAfter = table.NewQuery(schema.OccurrenceTable, "queue_key", "number", table.Show("queue_key number trigger_id idempotency_id recorded_at cause"))

// recordingMargin is how far the times of jobs can be out of the order of their numbers.
const recordingMargin = time.Second

// NumbersAhead are the queues whose numbers lie in the future.
type NumbersAhead struct {
	now  time.Time
	last map[int64]uint64 // the greatest number, by queue
}

// FindNumbersAhead looks for such numbers in some queues. It reads forwards first, because MongoDB then needs one statement for all.
func FindNumbersAhead(ctx context.Context, db driver.Reader, queues []int64) (NumbersAhead, error) {
	now, err := db.Now(ctx)
	if err != nil {
		return NumbersAhead{}, err
	}
	first := table.Find(recordedAfter)
	first.Limit = 1
	for _, key := range queues {
		first.Add(schema.OccurrenceRowAt(key, schema.NumberAt(now.Add(clockjump.Slack))))
	}
	if err := db.Read(ctx, &first.Read); err != nil || first.Found.Len() == 0 {
		return NumbersAhead{}, err
	}
	last := table.Find(LastOccurrence, first.Rows()...)
	last.Limit = 1
	err = db.Read(ctx, &last.Read)
	ahead := NumbersAhead{now: now, last: map[int64]uint64{}}
	for row := range last.Each {
		ahead.last[row.Queue] = row.Number
	}
	return ahead, err
}

// RecordedBetween returns the jobs with such numbers that were recorded between two times, with their ids and causes. It looks at n
// jobs in each queue. isPartial says that there can be more.
func (a NumbersAhead) RecordedBetween(ctx context.Context, db driver.Reader, from, until time.Time, n int) (found []schema.OccurrenceRow, isPartial bool, err error) {
	if len(a.last) == 0 {
		return nil, false, nil
	}
	starts, err := a.bisect(ctx, db, from.Add(-recordingMargin))
	if err != nil {
		return nil, false, err
	}
	page := table.Find(recordedAfter)
	page.Limit = n
	for key, number := range starts {
		page.Add(schema.OccurrenceRowAt(key, number))
	}
	if err := db.Read(ctx, &page.Read); err != nil {
		return nil, false, err
	}
	near := map[int64]int{}
	for row := range page.Each {
		if !row.RecordedAt.After(until.Add(recordingMargin)) {
			near[row.Queue]++
			isPartial = isPartial || near[row.Queue] == n
		}
		if !row.RecordedAt.Before(from) && !row.RecordedAt.After(until) {
			found = append(found, row)
		}
	}
	return found, isPartial, nil
}

// bisect returns for each queue the number up to which its jobs were recorded before a time, or while the clock was ahead. Each read
// halves the ranges of all queues.
func (a NumbersAhead) bisect(ctx context.Context, db driver.Reader, from time.Time) (low map[int64]uint64, _ error) {
	low = map[int64]uint64{}
	high := map[int64]uint64{}
	for key, last := range a.last {
		low[key] = schema.NumberAt(a.now)
		high[key] = last
	}
	for {
		next := table.Find(recordedAfter)
		next.Limit = 1
		middle := map[int64]uint64{}
		for key := range a.last {
			if low[key] < high[key] {
				middle[key] = low[key] + (high[key]-low[key])/2
				next.Add(schema.OccurrenceRowAt(key, middle[key]))
			}
		}
		if len(middle) == 0 {
			return low, nil
		}
		if err := db.Read(ctx, &next.Read); err != nil {
			return nil, err
		}
		for row := range next.Each {
			if row.RecordedAt.Before(from) || clockjump.IsAhead(row.RecordedAt, a.now) {
				low[row.Queue] = row.Number
				delete(middle, row.Queue)
			}
		}
		maps.Copy(high, middle)
	}
}

// A replacement that keeps the place of a job has a number from that job's time, so a search of the numbers misses it. But it was
// recorded when that job was cancelled, and it has the number before. So the due index leads to it, and nothing more is stored.

var (
	cancelledAfter = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at", table.Show("queue_key number trigger_id phase at recorded_at acts"))
	replacementAt  = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id idempotency_id recorded_at cause"))
)

// FindReplacements returns the jobs of some triggers that have taken the place of another one between two times, with their ids and
// causes. It looks at the first n jobs that were cancelled then. isPartial says that there can be more.
func FindReplacements(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow, from, until time.Time, n int) (found []schema.OccurrenceRow, isPartial bool, err error) {
	cancelled, err := cancelledBetween(ctx, db, triggers, from, until, n)
	if err != nil || len(cancelled) == 0 {
		return nil, false, err
	}
	before := table.Find(replacementAt)
	replaced := map[JobKey]schema.OccurrenceRow{} // by the key of the replacement
	for _, row := range cancelled {
		if row.DecodeActs().Cancelled.Operator == queuerules.Replacer {
			before.Add(schema.OccurrenceRowAt(row.Queue, row.Number-1))
			replaced[JobKey{row.Queue, row.Number - 1}] = row
		}
	}
	if err := db.Read(ctx, &before.Read); err != nil {
		return nil, false, err
	}
	for row := range before.Each {
		if old := replaced[KeyOf(row)]; row.Trigger == old.Trigger && row.RecordedAt.Equal(old.RecordedAt) {
			found = append(found, row)
		}
	}
	return found, len(cancelled) == n, nil
}

// cancelledBetween returns the first n jobs that were cancelled between two times, also if they are pruned.
func cancelledBetween(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow, from, until time.Time, n int) ([]schema.OccurrenceRow, error) {
	type indexRange struct {
		trigger schema.QueueTriggerKey
		phase   schema.Phase
	}
	var lookUps []schema.OccurrenceRow
	for _, t := range triggers {
		for _, phase := range []schema.Phase{schema.Cancelled, schema.Cancelled + schema.Pruned} {
			lookUp := t.In(phase)
			lookUp.At = from.UnixMicro() - 1
			lookUps = append(lookUps, lookUp)
		}
	}
	merge := table.Merge[schema.OccurrenceRow, indexRange]{
		Query:   cancelledAfter,
		RangeOf: func(r schema.OccurrenceRow) indexRange { return indexRange{r.QueueTrigger(), r.Phase} },
		Compare: func(a, b schema.OccurrenceRow) int {
			return cmp.Or(cmp.Compare(a.At, b.At), cmp.Compare(a.Queue, b.Queue), cmp.Compare(a.Number, b.Number))
		},
		Within: func(r schema.OccurrenceRow) bool { return r.At <= until.UnixMicro() },
	}
	return merge.First(ctx, db, lookUps, n)
}
