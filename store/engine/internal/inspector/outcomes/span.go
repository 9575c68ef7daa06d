package outcomes

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// endedRows is for the ranges of which the index alone does not tell enough. Only its error tells a failed flow from a
// completed one, and only ended_at has the end of a job that was cancelled while it ran.
var endedRows = table.With(jobqueue.PlacesAfter, table.Show("queue_key number trigger_id phase at last_error ended_at"))

// A period is the times from start to just before end, in µs.
type period struct{ start, end int64 }

func (p period) length() int64 { return max(p.end-p.start, 0) }

func (p period) overlap(other period) period {
	return period{max(p.start, other.start), min(p.end, other.end)}
}

// part returns the i-th of n equal parts.
func (p period) part(i, n int64) period {
	return period{p.start + p.length()*i/n, p.start + p.length()*(i+1)/n}
}

// A dueRange is the part of the due index for one phase of a trigger in a queue.
type dueRange struct {
	schema.QueueTriggerKey
	phase schema.Phase
}

func rangeOf(row schema.OccurrenceRow) dueRange { return dueRange{row.QueueTrigger(), row.Phase} }

// lookUp returns the look-up for the rows after a position.
func (r dueRange) lookUp(after position) schema.OccurrenceRow {
	row := schema.OccurrenceRow{Queue: r.Queue, Item: schema.ItemOf(r.Trigger), Phase: r.phase, At: after.at}
	row.Number = after.number
	return row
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
	if r.hasFlowResults() {
		return []inspect.Outcome{inspect.Completed, inspect.Failed}
	}
	return []inspect.Outcome{r.outcome()}
}

// A position is the place of a row in its range. No job has the number 0.
type position struct {
	at     int64
	number uint64
}

func (p position) compare(other position) int {
	return cmp.Or(cmp.Compare(p.at, other.at), cmp.Compare(p.number, other.number))
}

// An endedJob is what a count needs of a row.
type endedJob struct {
	position
	endedAt      int64
	isFailedFlow bool
}

// A span is a period of one range, which is read from its start. The spans of a range never overlap.
type span struct {
	dueRange
	period
	scope  countersign.Scope
	cursor position // the rows up to here are counted
	isDone bool
	size   int // the size class of its range: see [counter.sizeOf]

	// These describe the rows that were read, which are the sample for the rest of the span.
	rows         int
	failedFlows  int
	firstAt      int64
	rowsAtCursor int // those with the cursor's time, of which there can be more
}

func newSpan(r dueRange, scope countersign.Scope, p period) *span {
	return &span{dueRange: r, period: p, scope: scope, cursor: position{at: p.start}}
}

// add moves the cursor to the next job.
func (s *span) add(job endedJob) {
	if s.rows == 0 {
		s.firstAt = job.at
	}
	if job.at != s.cursor.at {
		s.rowsAtCursor = 0
	}
	s.cursor = job.position
	s.rows++
	s.rowsAtCursor++
	if job.isFailedFlow {
		s.failedFlows++
	}
}

// rowsWith returns how many rows of the sample have one of the range's outcomes.
func (s *span) rowsWith(outcome inspect.Outcome) int {
	if outcome == s.outcome() {
		return s.rows - s.failedFlows
	}
	return s.failedFlows
}

func openSpans(spans []*span) []*span {
	return slices.DeleteFunc(slices.Clone(spans), func(s *span) bool { return s.isDone })
}

// advance reads and counts the next rows of each span, at most limit of each.
func (c *counter) advance(ctx context.Context, spans []*span, limit int) error {
	found, err := readAfterCursors(ctx, c.db, spans, limit)
	if err != nil {
		return err
	}
	for _, s := range spans {
		// The range also has the rows of other look-ups. But the first ones after the cursor are those of this span's.
		jobs := found[s.dueRange]
		next, isAtCursor := slices.BinarySearchFunc(jobs, s.cursor, endedJob.compare)
		if isAtCursor {
			next++
		}
		taken := 0
		for _, job := range jobs[next:min(next+limit, len(jobs))] {
			if job.at >= s.end {
				break
			}
			taken++
			s.add(job)
			c.count(s, job)
		}
		s.isDone = taken < limit
	}
	return nil
}

// readAfterCursors makes one look-up for each span. It returns the jobs of each range in their order, each once. A
// driver can return rows beyond the end of a span.
func readAfterCursors(ctx context.Context, db driver.Reader, spans []*span, limit int) (map[dueRange][]endedJob, error) {
	fromIndex := table.Find(jobqueue.PlacesAfter)
	fromRows := table.Find(endedRows)
	for _, s := range spans {
		read := fromIndex
		if s.hasFlowResults() || s.phase == schema.Cancelled {
			read = fromRows
		}
		read.Limit = limit
		read.Add(s.lookUp(s.cursor))
		read.Until = append(read.Until, s.end-1)
	}
	if err := db.Read(ctx, &fromIndex.Read, &fromRows.Read); err != nil {
		return nil, err
	}
	found := map[dueRange][]endedJob{}
	for _, read := range []*table.Read[schema.OccurrenceRow]{fromIndex, fromRows} {
		for row := range read.Each {
			r := rangeOf(row)
			job := endedJob{position: position{row.At, row.Number}, endedAt: row.At}
			job.isFailedFlow = r.hasFlowResults() && row.LastError != ""
			if row.IsStopping() {
				job.endedAt = row.EndedAt.UnixMicro()
			}
			found[r] = append(found[r], job)
		}
	}
	for r, jobs := range found {
		slices.SortFunc(jobs, func(a, b endedJob) int { return a.compare(b.position) })
		found[r] = slices.Compact(jobs)
	}
	return found, nil
}
