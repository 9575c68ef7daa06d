package claims

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const wakeColumns = "queue_key number trigger_id phase at ended_at event_store wake_at"

var (
	wakesAfter = table.NewQuery(schema.OccurrenceTable, "event_store", "wake_at trigger_id queue_key number", table.Show(wakeColumns))
	lockWake   = table.With(lockJobIfFree, table.Show(wakeColumns+" order_key"))
	// An update that sets one column of an index must set all, and trigger_id is in each.
	setWake = table.Setting(&schema.OccurrenceTable.Table, "trigger_id phase at order_key ended_at event_store wake_at")
)

const (
	firstTimers = 8   // how many timed entries a scan reads at first: mostly none is due
	moreTimers  = 128 // in each later read
	repairPage  = 512 // how many entries one repair checks
)

// A wakeScan takes the triggers that may be due from the wake index of jobs, for one search. It has three sources:
//
//   - Delayed jobs and leases are ordered by time. If many are due, their entries are moved to the ready ones.
//   - Ready jobs are ordered by trigger and queue: see [readyScan].
//   - The triggers that the index misses, because an older release has written their jobs, are in [scopeState].
type wakeScan struct {
	claimer *Claimer
	request occurrence.ClaimOccurrences
	state   *scopeState
	now     time.Time
	ready   readyScan

	lastTimer     schema.OccurrenceRow     // the cursor in the timed entries; all up to it were due at now
	hasMoreTimers bool                     // false once a read has reached an entry that is not due, or the end
	unindexed     []schema.QueueTriggerKey // that are due, and were not returned yet
	next          time.Duration            // until the first timed entry or unindexed trigger that is not due; at most an hour
}

// newWakeScan takes the large view of the scope, which has the key of a single queue.
func newWakeScan(cl *Claimer, req occurrence.ClaimOccurrences, state *scopeState, view jobqueue.View, now time.Time) *wakeScan {
	s := &wakeScan{claimer: cl, request: req, state: state, now: now, hasMoreTimers: true}
	s.lastTimer.Wake = schema.TimedWake(req.Scope.EventStore, 0)
	s.ready = newReadyScan(req, view, state.hintsOf(req.Triggers).rotation)
	s.unindexed, s.next = state.dueUnindexed(func(trigger string) bool { return wantsTrigger(req, trigger) }, now)
	return s
}

func (s *wakeScan) isDone() bool {
	return !s.hasMoreTimers && s.ready.isDone() && len(s.unindexed) == 0
}

// nextKeys returns some triggers of each source, so that none has to wait for another.
func (s *wakeScan) nextKeys(ctx context.Context) ([]schema.QueueTriggerKey, error) {
	timed, err := s.nextTimed(ctx)
	if err != nil {
		return nil, err
	}
	ready, err := s.nextReady(ctx)
	if err != nil {
		return nil, err
	}
	n := min(len(s.unindexed), s.ready.batchSize())
	keys := slices.Concat(timed, ready, s.unindexed[:n])
	s.unindexed = s.unindexed[n:]
	slices.SortFunc(keys, schema.QueueTriggerKey.Compare)
	return slices.Compact(keys), nil
}

// nextTimed returns the wanted triggers of the next timed entries that are due.
func (s *wakeScan) nextTimed(ctx context.Context) (keys []schema.QueueTriggerKey, err error) {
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
	for _, row := range due {
		if s.ready.wants(row.QueueTrigger()) {
			keys = append(keys, row.QueueTrigger())
		}
	}
	needsRepair := len(due) > 0 && (s.hasMoreTimers || slices.ContainsFunc(due, s.isWrong))
	if !needsRepair {
		return keys, nil
	}
	// These can belong to a paused trigger, or to another worker. Without the repair, each poll would read them again.
	s.ready.restart()
	return keys, s.repairFrom(ctx, due[0])
}

func (s *wakeScan) readDueTimers(ctx context.Context, limit int) (due []schema.OccurrenceRow, err error) {
	read := table.Find(wakesAfter, s.lastTimer)
	read.Limit = limit
	if err := s.claimer.handle.DB.Read(ctx, &read.Read); err != nil {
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

func (s *wakeScan) nextReady(ctx context.Context) ([]schema.QueueTriggerKey, error) {
	if s.ready.isDone() {
		return nil, nil
	}
	found, err := s.ready.nextJobs(ctx, s.claimer.handle.DB)
	if err != nil {
		return nil, err
	}
	s.state.updateHints(s.request.Triggers, func(h *claimHints) { h.rotation = s.ready.rotation })
	var keys []schema.QueueTriggerKey
	for _, row := range found {
		keys = append(keys, row.QueueTrigger())
	}
	if i := slices.IndexFunc(found, s.isWrong); i >= 0 {
		return keys, s.repairFrom(ctx, found[i])
	}
	return keys, nil
}

func (s *wakeScan) isWrong(row schema.OccurrenceRow) bool {
	return !row.HasRightWake(s.request.Scope.EventStore, s.now)
}

// repairFrom corrects a page of entries from a job on. Those of due jobs are moved to the ready ones.
func (s *wakeScan) repairFrom(ctx context.Context, first schema.OccurrenceRow) error {
	eventStore := s.request.Scope.EventStore
	return jobqueue.Change(ctx, s.claimer.handle.DB, "claim", func(ctx context.Context, tx driver.Tx) error {
		page := table.Find(wakesAfter, first)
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
			if row.Wake != repairedWake(row, eventStore, now) {
				locked.Add(row)
			}
		}
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		repaired := table.Update(schema.OccurrenceTable, setWake)
		for row := range locked.Each {
			row.Wake = repairedWake(row, eventStore, now)
			repaired.Add(row)
		}
		return tx.Write(ctx, repaired.Write)
	})
}

func repairedWake(row schema.OccurrenceRow, eventStore string, now time.Time) schema.Wake {
	if row.IsDue(now) {
		return schema.Wake{EventStore: eventStore, At: schema.WakeNow}
	}
	row.SetWake(eventStore)
	return row.Wake
}
