package counts

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const dueTimeColumns = "queue_key number trigger_id phase at order_key idempotency_id recorded_at due_at acts"

var (
	dueTimesAfter = table.NewQuery(schema.OccurrenceTable, "queue_key trigger_id phase", "at number", table.Show(dueTimeColumns))
	headsOfOrder  = table.With(jobqueue.FirstOfOrder, table.Show("queue_key number trigger_id phase at order_key recorded_at not_before due_at acts"))
)

const (
	// mostPriorities is how many priorities of a trigger are looked at for [occurrence.TriggerStatus].WaitingSince.
	mostPriorities = 10

	// behindPriorities is greater than the place of every priority. Ready jobs that wait for their order key can lie behind it, again
	// in the order of their priorities.
	behindPriorities = occurrence.MaxPriority + 1

	// The ready jobs of a priority are ordered by their numbers, so the first one need not be due longest: it can have been retried or
	// delayed. So several are looked at. All triggers share sampledJobs.
	sampledJobs    = 4_000
	smallestSample = 2
	largestSample  = 100

	// sampledHeads is how many jobs of an order key are looked at in each phase.
	sampledHeads = 4
)

// A waitingJob is due, or its lease has ended.
type waitingJob struct {
	number        uint64
	idempotencyID string
	orderKey      string    // empty if no other job can hold it up
	since         time.Time // when it could first have run; later than now if it can't yet
}

// A sample has the first waiting jobs of a trigger.
type sample struct {
	tally *tally
	jobs  []waitingJob
}

// findOldest sets the job of each trigger that could have run for the longest time.
func findOldest(ctx context.Context, db driver.Reader, tallies []*tally, now time.Time) error {
	samples, err := readSamples(ctx, db, tallies)
	if err != nil {
		return err
	}
	// Mostly the oldest job is the first of its order key. Only if it isn't, the keys of the others are looked at.
	keys := map[*sample][]string{}
	for _, s := range samples {
		s.tally.oldest = s.oldest(now)
		if key := s.tally.oldest.orderKey; key != "" {
			keys[s] = []string{key}
		}
	}
	if err := applyOrder(ctx, db, keys, now); err != nil {
		return err
	}
	for s := range keys {
		if s.oldest(now) == s.tally.oldest {
			delete(keys, s)
		} else {
			keys[s] = s.orderKeys()
		}
	}
	if err := applyOrder(ctx, db, keys, now); err != nil {
		return err
	}
	for s := range keys {
		s.tally.oldest = s.oldest(now)
	}
	return nil
}

// readSamples returns the samples of the triggers at which something is due.
func readSamples(ctx context.Context, db driver.Reader, tallies []*tally) (map[schema.QueueTriggerKey]*sample, error) {
	samples := map[schema.QueueTriggerKey]*sample{}
	next := table.Find(dueTimesAfter)
	for _, t := range tallies {
		starts := []schema.OccurrenceRow{t.after(schema.Ready, int64(schema.LastSlot)), t.after(schema.Delayed, math.MinInt64), t.after(schema.Leased, math.MinInt64)}
		for i, due := range []int{t.counts[schema.Ready], t.counts[schema.Delayed] - t.later, t.abandoned} {
			if due > 0 {
				samples[t.Key()] = &sample{tally: t}
				next.Add(starts[i])
			}
		}
	}
	limit := min(max(sampledJobs/max(len(samples), 1), smallestSample), largestSample)
	// All triggers take a step in each round, to the first jobs of their next priority.
	for round := 1; round <= 2*mostPriorities && next.LookUps.Len() > 0; round++ {
		firsts := next
		firsts.Limit = limit
		if err := db.Read(ctx, &firsts.Read); err != nil {
			return nil, err
		}
		next = table.Find(dueTimesAfter)
		ready := map[*sample]int{}
		for row := range firsts.Each {
			s := samples[row.QueueTrigger()]
			s.add(row)
			if row.Phase != schema.Ready {
				continue
			}
			ready[s]++
			if ready[s] < limit {
				continue
			}
			if round >= mostPriorities {
				row.At = max(row.At, behindPriorities)
			}
			next.Add(s.tally.after(schema.Ready, row.At))
		}
	}
	return samples, sampleSlots(ctx, db, samples, limit)
}

// after returns the look-up for the jobs in a phase whose place is greater than at.
func (t *tally) after(phase schema.Phase, at int64) schema.OccurrenceRow {
	row := t.In(phase)
	row.At = at
	row.Number = math.MaxInt64
	return row
}

func (s *sample) add(row schema.OccurrenceRow) {
	job := waitingJob{number: row.Number, idempotencyID: row.IdempotencyID, since: dueTime(row)}
	if row.Phase != schema.Leased { // a job that was claimed has had its turn
		job.orderKey = row.OrderKey
	}
	s.jobs = append(s.jobs, job)
}

// dueTime returns from when on a claim can take an unfinished job, if no other job holds it up.
func dueTime(row schema.OccurrenceRow) time.Time {
	due := row.DueAt
	if row.Phase != schema.Ready {
		due = time.UnixMicro(row.At).UTC()
	}
	if !due.Before(row.RecordedAt) {
		return due
	}
	// It was recorded for a time in the past. A debounced job stands for those that it has replaced, or it would be new for ever.
	recorded := cmp.Or(row.DecodeActs().FirstRecordedAt, row.RecordedAt)
	if recorded.After(due) {
		return recorded
	}
	return due
}

// oldest returns the zero value if no job could run.
func (s *sample) oldest(now time.Time) (oldest waitingJob) {
	for _, job := range s.jobs {
		isOlder := oldest.since.IsZero() || job.since.Before(oldest.since) || job.since.Equal(oldest.since) && job.number < oldest.number
		if isOlder && !job.since.After(now) {
			oldest = job
		}
	}
	return oldest
}

func (s *sample) orderKeys() (keys []string) {
	seen := map[string]bool{"": true}
	for _, job := range s.jobs {
		if !seen[job.orderKey] {
			seen[job.orderKey] = true
			keys = append(keys, job.orderKey)
		}
	}
	return keys
}

// applyOrder makes the jobs with some order keys no older than the earlier jobs with their key.
func applyOrder(ctx context.Context, db driver.Reader, keys map[*sample][]string, now time.Time) error {
	if len(keys) == 0 {
		return nil
	}
	heads := table.Find(headsOfOrder)
	heads.Limit = sampledHeads
	compensations := table.Find(headsOfOrder)
	compensations.Limit = sampledHeads
	samples := map[schema.QueueTriggerKey]*sample{}
	for s, some := range keys {
		samples[s.tally.Key()] = s
		jobqueue.AddOrderKeys(heads, s.tally.QueueTriggerRow, some)
		jobqueue.AddOrderKeys(compensations, jobqueue.GiveUpTriggerOf(s.tally.QueueTriggerRow), some)
	}
	if err := db.Read(ctx, &heads.Read, &compensations.Read); err != nil {
		return err
	}
	for head := range heads.Each {
		samples[head.QueueTrigger()].waitBehind(head, now)
	}
	for head := range compensations.Each {
		head.Number = 0 // it comes before all jobs of its key
		samples[jobqueue.CompensatedKey(head.QueueTrigger())].waitBehind(head, now)
	}
	return nil
}

// waitBehind makes the later jobs with the order key of head no older than it.
func (s *sample) waitBehind(head schema.OccurrenceRow, now time.Time) {
	from := dueTime(head)
	if head.Phase == schema.Leased && from.After(now) { // it runs. Those behind it wait as they would for a free worker
		from = head.NotBefore
	}
	for i, job := range s.jobs {
		if job.orderKey == head.OrderKey && job.number > head.Number && from.After(job.since) {
			s.jobs[i].since = from
		}
	}
}

// Ready jobs with a limit key are ordered by a hash of it, so the oldest one can be anywhere among them. The count reads them anyway,
// and notes the oldest. If it is cut, a few more reads step from key to key, so that one long line does not hide all that come after it.
// Requeued jobs come before the slots, and count as one of them.

// mostSlotSteps is how many such reads there are. The second half of them step from priority to priority.
const mostSlotSteps = 2 * mostPriorities

var dueTimeAt = table.With(schema.OccurrenceAt, table.Show(dueTimeColumns))

// slotCounts are what a count notes of the jobs in slots.
type slotCounts struct {
	oldestInSlots []waitingJob // only their numbers and their times
	lastSlot      schema.Slot  // of the last ready job that was counted; 0 if it is in none
}

// addReady notes a ready job. They must come in the order of the due index.
func (c *slotCounts) addReady(row *schema.OccurrenceRow) {
	c.lastSlot = 0
	if schema.Slot(row.At) >= schema.LastSlot {
		return
	}
	c.lastSlot = schema.Slot(max(row.At, schema.LastRequeued))
	c.oldestInSlots = append(c.oldestInSlots, waitingJob{number: row.Number, since: dueTime(*row)})
	if len(c.oldestInSlots) == 4*largestSample {
		c.keepOldest(largestSample)
	}
}

func (c *slotCounts) keepOldest(n int) {
	slices.SortFunc(c.oldestInSlots, func(a, b waitingJob) int {
		return cmp.Or(a.since.Compare(b.since), cmp.Compare(a.number, b.number))
	})
	c.oldestInSlots = c.oldestInSlots[:min(len(c.oldestInSlots), n)]
}

// sampleSlots adds jobs in slots to the samples. It reads nothing if no job has a limit key.
func sampleSlots(ctx context.Context, db driver.Reader, samples map[schema.QueueTriggerKey]*sample, limit int) error {
	counted := table.Find(dueTimeAt)
	uncounted := map[*sample]schema.Slot{}
	for _, s := range samples {
		t := s.tally
		t.keepOldest(limit)
		for _, job := range t.oldestInSlots {
			counted.Add(schema.OccurrenceRowAt(t.Queue, job.number))
		}
		t.oldestInSlots = nil // a survey keeps its tallies
		if t.hasMoreReady && t.lastSlot != 0 {
			uncounted[s] = t.lastSlot
		}
	}
	if counted.LookUps.Len() == 0 {
		return nil
	}
	if err := db.Read(ctx, &counted.Read); err != nil {
		return err
	}
	for row := range counted.Each {
		if s := samples[row.QueueTrigger()]; s != nil && row.Phase == schema.Ready { // otherwise it has moved on
			s.add(row)
		}
	}
	return stepThroughSlots(ctx, db, samples, uncounted, limit)
}

// stepThroughSlots adds the first jobs after some slots.
func stepThroughSlots(ctx context.Context, db driver.Reader, samples map[schema.QueueTriggerKey]*sample, after map[*sample]schema.Slot, limit int) error {
	for step := 1; step <= mostSlotSteps && len(after) > 0; step++ {
		read := table.Find(dueTimesAfter)
		read.Limit = limit
		for s, slot := range after {
			if step > mostSlotSteps/2 {
				slot = slot.Last()
			}
			read.Add(s.tally.after(schema.Ready, int64(slot)))
		}
		if err := db.Read(ctx, &read.Read); err != nil {
			return err
		}
		clear(after)
		found := map[*sample]int{}
		for row := range read.Each {
			if !row.IsInSlot() {
				continue
			}
			s := samples[row.QueueTrigger()]
			s.add(row)
			found[s]++
			if found[s] == limit {
				after[s] = schema.Slot(row.At)
			}
		}
	}
	return nil
}
