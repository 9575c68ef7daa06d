package outcomes

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A driver can't count, so each job costs a row. Count spends a budget of rows in three steps:
//
//  1. It reads the latest row of each range in the period, where a range is one phase of a kind in a queue. An empty
//     range costs no row, so idle tenants are free. If too many tenants are busy, it skips the remaining ones. The
//     kinds are read round-robin, so each kind has some tenants that were read.
//  2. It looks for streaks of failed flows. They come this early because they must not depend on what is left.
//  3. It reads the latest rows of the busy ranges, with equal shares of the budget. Those that have filled their
//     shares are read again with what the others have left. So a small range, such as the quarantined jobs of a busy
//     kind, is counted exactly beside a large one.
//
// A count that lacks rows lacks the earliest ones, and says that it is partial. The reads don't share a snapshot, so a
// job that is retried or pruned meanwhile can be in two counts or in none.

const (
	// maxRows is the budget, including the rows of the queues. It is below the 25,000 rows with which an overview
	// counts backlogs, so that this part at most doubles the overview's cost.
	maxRows = 20_000

	// minJobRows is left for jobs however many queues there are. An overview then reads several rows for each queue.
	minJobRows = 8_000

	triggersPerRead = 200 // in the first step
)

var (
	phasesOfFlows = []schema.Phase{schema.Completed, schema.Completed + schema.Pruned, schema.Cancelled, schema.Cancelled + schema.Pruned}
	phasesOfJobs  = append([]schema.Phase{schema.Quarantined}, phasesOfFlows...) // a flow is held instead
)

// endedRows is for the ranges of which the index alone does not tell enough. Only its error tells a failed flow from a
// completed one, and only ended_at has the end of a job that was cancelled while it ran.
var endedRows = table.With(lastDueFirst, table.Show("queue_key number trigger_id phase at last_error ended_at"))

// A counter is one call of [Count].
type counter struct {
	db         *meteredReader
	budget     int
	start, end int64 // of the period, in µs; end is just after it
	report     inspect.OutcomeReport
}

// A rangeCount is what the last read of a range has counted.
type rangeCount struct {
	dueRange
	scope  countersign.Scope
	rows   int
	isCut  bool                   // the range can have more rows in the period
	counts *inspect.OutcomeCounts // nil without rows
}

// A meteredReader counts the rows that it reads.
type meteredReader struct {
	driver.Reader
	rows int
}

// Read implements [driver.Reader].
func (m *meteredReader) Read(ctx context.Context, reads ...*driver.Read) error {
	err := m.Reader.Read(ctx, reads...)
	for _, read := range reads {
		m.rows += read.Found.Len()
	}
	return err
}

// Count implements [inspect.Reader.CountOutcomes]. queues has the keys of all queues.
func Count(ctx context.Context, db driver.Reader, queues map[countersign.Scope]int64, req inspect.CountOutcomes) (inspect.OutcomeReport, error) {
	c := &counter{
		db:     &meteredReader{Reader: db},
		budget: max(maxRows-len(queues), minJobRows),
		start:  req.Since.UnixMicro(),
		end:    req.Until.UnixMicro() + 1,
		report: inspect.OutcomeReport{
			Counts:  map[inspect.QueueTrigger]*inspect.OutcomeCounts{},
			Skipped: map[inspect.QueueTrigger]bool{},
		},
	}
	busy, err := c.findBusyRanges(ctx, queues, roundRobin(req.Triggers, queues))
	if err != nil {
		return inspect.OutcomeReport{}, err
	}
	if err := c.findStreaks(ctx, busy, req.StreakLength); err != nil {
		return inspect.OutcomeReport{}, err
	}
	if err := c.countBusyRanges(ctx, busy); err != nil {
		return inspect.OutcomeReport{}, err
	}
	for _, r := range busy {
		c.addToReport(r)
	}
	return c.report, nil
}

// roundRobin returns the triggers whose queues exist: the first tenant of each kind, then the second one, and so on.
func roundRobin(triggers []inspect.QueueTrigger, queues map[countersign.Scope]int64) []inspect.QueueTrigger {
	var rounds [][]inspect.QueueTrigger
	taken := map[string]int{}
	for _, t := range triggers {
		if _, exists := queues[t.Scope]; !exists {
			continue
		}
		round := taken[t.Trigger]
		taken[t.Trigger]++
		if round == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[round] = append(rounds[round], t)
	}
	return slices.Concat(rounds...)
}

// findBusyRanges is the first step. It returns the ranges that have a row.
func (c *counter) findBusyRanges(ctx context.Context, queues map[countersign.Scope]int64, triggers []inspect.QueueTrigger) (busy []*rangeCount, _ error) {
	for some := range slices.Chunk(triggers, triggersPerRead) {
		if c.db.rows >= c.budget/5 {
			for _, t := range some {
				c.report.Skipped[t] = true
			}
			continue
		}
		var ranges []*rangeCount
		for _, t := range some {
			c.report.Counts[t] = nil
			phases := phasesOfJobs
			if jobstep.IsFlow(t.Trigger) {
				phases = phasesOfFlows
			}
			key := schema.QueueTriggerKey{Queue: queues[t.Scope], Trigger: t.Trigger}
			for _, phase := range phases {
				ranges = append(ranges, &rangeCount{dueRange: dueRange{key, phase}, scope: t.Scope})
			}
		}
		if err := c.countLatest(ctx, ranges, 1); err != nil {
			return nil, err
		}
		busy = append(busy, onlyCut(ranges)...)
	}
	return busy, nil
}

// findStreaks is the second step.
func (c *counter) findStreaks(ctx context.Context, busy []*rangeCount, length int) error {
	search := streakSearch{db: c.db, scopes: map[int64]countersign.Scope{}, since: c.start, length: length}
	var ranges []dueRange
	for _, r := range busy {
		if jobstep.IsFlow(r.Trigger) && slices.Contains(phasesOfStreaks, r.phase) {
			search.scopes[r.Queue] = r.scope
			ranges = append(ranges, r.dueRange)
		}
	}
	found, err := search.find(ctx, ranges)
	for _, failed := range found {
		c.report.Streaks = append(c.report.Streaks, search.streakOf(failed))
	}
	return err
}

// countBusyRanges is the third step.
func (c *counter) countBusyRanges(ctx context.Context, busy []*rangeCount) error {
	// More rows of pruned flows would tell nothing new, so their ranges stay cut.
	open := slices.DeleteFunc(slices.Clone(busy), (*rangeCount).hasPrunedFlows)
	for reached := 1; len(open) > 0; open = onlyCut(open) {
		limit := min((c.budget-c.db.rows)/len(open), occurrence.MaxCount)
		if limit <= reached {
			break
		}
		reached = limit
		if err := c.countLatest(ctx, open, limit); err != nil {
			return err
		}
	}
	return nil
}

func onlyCut(ranges []*rangeCount) []*rangeCount {
	return slices.DeleteFunc(slices.Clone(ranges), func(r *rangeCount) bool { return !r.isCut })
}

// countLatest counts the latest rows of each range anew, at most limit of each.
func (c *counter) countLatest(ctx context.Context, ranges []*rangeCount, limit int) error {
	fromIndex := table.Find(lastDueFirst)
	fromRows := table.Find(endedRows)
	byRange := make(map[dueRange]*rangeCount, len(ranges))
	for _, r := range ranges {
		*r = rangeCount{dueRange: r.dueRange, scope: r.scope}
		byRange[r.dueRange] = r
		read := fromIndex
		if r.hasFlowResults() || r.phase == schema.Cancelled {
			read = fromRows
		}
		read.Limit = limit
		read.Add(r.lookUp(c.start))
	}
	if err := c.db.Read(ctx, &fromIndex.Read, &fromRows.Read); err != nil {
		return err
	}
	for _, read := range []*table.Read[schema.OccurrenceRow]{fromIndex, fromRows} {
		for row := range read.Each {
			r := byRange[rangeOf(row)]
			r.rows++
			r.isCut = r.rows == limit
			c.countJob(r, &row)
		}
	}
	return nil
}

// countJob adds a job to its bucket, if it has ended in the period.
func (c *counter) countJob(r *rangeCount, row *schema.OccurrenceRow) {
	if r.counts == nil {
		r.counts = &inspect.OutcomeCounts{}
	}
	endedAt := row.At
	if row.IsStopping() { // it stands at the end of its lease
		endedAt = row.EndedAt.UnixMicro()
	}
	if endedAt < c.start || endedAt >= c.end || r.hasPrunedFlows() {
		return
	}
	outcome := r.outcome()
	if r.hasFlowResults() && row.LastError != "" {
		outcome = inspect.Failed
	}
	r.counts[outcome].Buckets[(endedAt-c.start)*inspect.OutcomeBuckets/(c.end-c.start)]++
}

// addToReport adds the counts of a range to those of its trigger.
func (c *counter) addToReport(r *rangeCount) {
	if r.counts == nil { // its jobs were pruned or retried meanwhile
		return
	}
	t := inspect.QueueTrigger{Scope: r.scope, Trigger: r.Trigger}
	sum := cmp.Or(c.report.Counts[t], &inspect.OutcomeCounts{})
	c.report.Counts[t] = sum
	for _, outcome := range r.outcomes() {
		r.counts[outcome].IsPartial = r.isCut
		sum[outcome].Add(&r.counts[outcome])
	}
}

// A dueRange is the part of the due index for one phase of a trigger in a queue.
type dueRange struct {
	schema.QueueTriggerKey
	phase schema.Phase
}

func rangeOf(row schema.OccurrenceRow) dueRange { return dueRange{row.QueueTrigger(), row.Phase} }

// lookUp returns the look-up for the rows from a time on, in µs. No job has the number 0.
func (r dueRange) lookUp(from int64) schema.OccurrenceRow {
	return schema.OccurrenceRow{Queue: r.Queue, Item: schema.ItemOf(r.Trigger), Phase: r.phase, At: from}
}

// hasFlowResults reports whether the range has both completed and failed flows.
func (r dueRange) hasFlowResults() bool {
	return r.phase == schema.Completed && jobstep.IsFlow(r.Trigger)
}

// hasPrunedFlows reports whether the range has flows that have lost their errors, so that their outcomes are unknown.
func (r dueRange) hasPrunedFlows() bool {
	return r.phase == schema.Completed+schema.Pruned && jobstep.IsFlow(r.Trigger)
}

// outcome returns that of the range's jobs, other than failed flows.
func (r dueRange) outcome() inspect.Outcome {
	switch r.phase {
	case schema.Quarantined:
		return inspect.Failed
	case schema.Cancelled, schema.Cancelled + schema.Pruned:
		return inspect.Cancelled
	}
	return inspect.Completed
}

// outcomes returns all that the range's jobs can have.
func (r dueRange) outcomes() []inspect.Outcome {
	if r.hasFlowResults() || r.hasPrunedFlows() {
		return []inspect.Outcome{inspect.Completed, inspect.Failed}
	}
	return []inspect.Outcome{r.outcome()}
}
