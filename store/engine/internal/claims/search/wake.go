package search

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	lockWake = table.With(jobqueue.LockJobIfFree, table.Show(jobqueue.WakeColumns+" order_key limit_key due_at acts"))
	// An update that sets one column of an index must set all, and trigger_id is in each.
	setWake = table.Setting(&schema.OccurrenceTable.Table, "trigger_id phase at order_key ended_at event_store wake_at")
)

const (
	firstTimers = 8   // how many timed entries a scan reads at first: mostly none is due
	moreTimers  = 128 // in each later read
	repairPage  = 512 // how many entries one repair checks
)

// A wakeScan finds jobs that may be due in the wake index, for one search. The index has two parts:
//
//   - Delayed jobs and leases are ordered by time. If many are due, they are moved to the ready ones.
//   - Ready jobs are ordered by the level of their priority, by kind and by queue: see [readyScan]. Searches go round
//     through these, each from where the last one has stopped.
type wakeScan struct {
	db     driver.Driver
	filter kindFilter
	stops  *knownStops
	now    time.Time

	ready    readyScan
	endsLeft int // how often it has still to reach the end of the ready entries: twice if it has begun in the middle

	lastTimer     schema.OccurrenceRow // the cursor in the timed entries; all up to it were due at now
	hasMoreTimers bool                 // false once a read has reached an entry that is not due, or the end
	next          time.Duration        // until the first timed entry that is not due; at most an hour
}

// firstReady is the position before all ready entries.
var firstReady = position{level: schema.WakeNow}

// newWakeScan returns a scan that goes round from a position.
func newWakeScan(db driver.Driver, filter kindFilter, stops *knownStops, from position, now time.Time) *wakeScan {
	s := &wakeScan{db: db, filter: filter, stops: stops, now: now, hasMoreTimers: true, next: time.Hour}
	s.lastTimer.Wake = schema.Wake{EventStore: s.eventStore(), At: schema.FirstWakeTime}
	s.restart(from)
	return s
}

func (s *wakeScan) eventStore() string { return s.filter.request.Scope.EventStore }

func (s *wakeScan) scanFrom(p position, end int64) readyScan {
	return readyScan{filter: s.filter, stops: s.stops, at: p, end: end}
}

// restart lets the scan see all ready entries once more.
func (s *wakeScan) restart(from position) {
	s.ready = s.scanFrom(from, schema.FirstWakeTime)
	s.endsLeft = 2
	if from == firstReady {
		s.endsLeft = 1
	}
}

func (s *wakeScan) hasMoreReady() bool { return s.endsLeft > 0 }

// nextTimed returns the wanted jobs of the next timed entries that are due.
func (s *wakeScan) nextTimed(ctx context.Context) ([]schema.OccurrenceRow, error) {
	var due []schema.OccurrenceRow
	for _, limit := range []int{firstTimers, moreTimers} {
		if !s.hasMoreTimers {
			break
		}
		page, err := s.readDueTimers(ctx, limit)
		if err != nil {
			return nil, err
		}
		due = append(due, page...)
	}
	needsRepair := len(due) > 0 && (s.hasMoreTimers || slices.ContainsFunc(due, s.isWrong))
	if needsRepair {
		// These can belong to a paused kind, or to another worker. Without the repair, each poll would read them again.
		moved, err := s.repairFrom(ctx, due[0])
		if err != nil {
			return nil, err
		}
		due = append(due, moved...)
		s.restart(s.ready.at)
	}
	return slices.DeleteFunc(due, func(row schema.OccurrenceRow) bool { return !s.filter.wants(row.QueueTrigger()) }), nil
}

func (s *wakeScan) readDueTimers(ctx context.Context, limit int) (due []schema.OccurrenceRow, err error) {
	read := table.Find(jobqueue.WakesAfter, s.lastTimer)
	read.Limit = limit
	if err := s.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		if wait := row.Wake.At - s.now.UnixMicro(); wait > 0 {
			s.next = min(s.next, time.Duration(min(wait, time.Hour.Microseconds()))*time.Microsecond)
			break
		}
		due = append(due, row)
		s.lastTimer = row
	}
	s.hasMoreTimers = len(due) == limit
	return due, nil
}

// nextReady goes on through the ready entries, for so many known stops, and returns the first jobs of the wanted kinds.
func (s *wakeScan) nextReady(ctx context.Context, stops int) (all []schema.OccurrenceRow, err error) {
	for stops > 0 && s.hasMoreReady() {
		var found []schema.OccurrenceRow
		found, stops, err = s.ready.advance(ctx, s.db, stops)
		if err != nil {
			return nil, err
		}
		all = append(all, found...)
		if s.ready.isDone {
			s.ready = s.scanFrom(firstReady, schema.FirstWakeTime)
			s.endsLeft--
		}
	}
	return all, s.repairWrong(ctx, all)
}

// readyAbove returns the first jobs of the wanted kinds in all levels above that of a priority.
func (s *wakeScan) readyAbove(ctx context.Context, priority int) (all []schema.OccurrenceRow, err error) {
	from, end := schema.LevelsAbove(priority)
	for scan := s.scanFrom(position{level: from}, end); from < end && !scan.isDone; {
		found, _, err := scan.advance(ctx, s.db, stopsAtOnce)
		if err != nil {
			return nil, err
		}
		all = append(all, found...)
	}
	return all, s.repairWrong(ctx, all)
}

func (s *wakeScan) isWrong(row schema.OccurrenceRow) bool {
	return !row.HasRightWake(s.eventStore(), s.now)
}

// repairWrong repairs a page from the first of these jobs on that has a wrong entry, if there is one.
func (s *wakeScan) repairWrong(ctx context.Context, jobs []schema.OccurrenceRow) (err error) {
	if i := slices.IndexFunc(jobs, s.isWrong); i >= 0 {
		_, err = s.repairFrom(ctx, jobs[i])
	}
	return err
}

// repairFrom corrects a page of entries from a job on. Due jobs are moved to the ready ones, and returned.
func (s *wakeScan) repairFrom(ctx context.Context, first schema.OccurrenceRow) (moved []schema.OccurrenceRow, err error) {
	err = jobqueue.Change(ctx, s.db, "claim", func(ctx context.Context, tx driver.Tx) error {
		moved = nil
		page := table.Find(jobqueue.WakesAfter, first)
		page.Limit = repairPage
		if err := tx.Read(ctx, &page.Read); err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		locked := table.Find(lockWake, first)
		for row := range page.Each {
			if row.Wake != repaired(row, s.eventStore(), now).Wake {
				locked.Add(row)
			}
		}
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		write := table.Update(schema.OccurrenceTable, setWake)
		for row := range locked.Each {
			row = repaired(row, s.eventStore(), now)
			write.Add(row)
			if row.IsDue(now) {
				moved = append(moved, row)
			}
		}
		return tx.Write(ctx, write.Write)
	})
	return moved, err
}

// repaired returns a job with the entry that it should have. A delayed job that is due becomes ready, so that a probe
// sees its priority.
func repaired(row schema.OccurrenceRow, eventStore string, now time.Time) schema.OccurrenceRow {
	switch {
	case !row.IsDue(now):
		row.SetWake(eventStore)
	case row.Phase == schema.Leased:
		row.Wake = schema.ReadyWake(eventStore, row.Priority)
	default:
		row.SetReady(eventStore, false)
	}
	return row
}
