package claims

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const timeColumns = jobqueue.WakeColumns + " order_key due_at postponed acts"

var (
	timesAfter = table.With(jobqueue.WakesAfter, table.Show(timeColumns))
	lockTimes  = table.With(jobqueue.LockJobIfFree, table.Show(timeColumns))
	setTimes   = table.Setting(&schema.OccurrenceTable.Table, "trigger_id phase at order_key due_at ended_at event_store wake_at")
)

// timesPage is how many entries of the wake index a step reads.
const timesPage = 512

// longestOwnWait is the longest lease, and the longest delay that the store chooses by itself.
const longestOwnWait = max(occurrence.MaxLease, occurrence.LongestRetry)

// A clockRepair brings back the leases and retries that were written while the store's clock was ahead. It begins when a
// search sees the time go back, or when a probe or the [timeSweep] finds such a job. Then it waits until each live lease must have been
// renewed, and reads the later part of the wake index once, a page in each poll.
type clockRepair struct {
	watch clockjump.Watch

	mu    sync.Mutex           // is held during a step; nobody waits for it
	since time.Time            // of the repair that last belongs to
	last  schema.OccurrenceRow // the next step goes on behind its entry
}

// noteJob asks for a repair if a job needs one.
func (r *clockRepair) noteJob(row schema.OccurrenceRow, now time.Time) {
	if _, isAhead := broughtBack(row, now, now); isAhead {
		r.watch.Suspect(now)
	}
}

// broughtBack returns a job with the time that it would have got if it had been written at since. It is false for a job whose time
// is right, or was chosen by the user: a delay can't be told from a date.
func broughtBack(row schema.OccurrenceRow, since, now time.Time) (schema.OccurrenceRow, bool) {
	if row.Phase == schema.Ready || !clockjump.IsAhead(time.UnixMicro(row.At).Add(-longestOwnWait), now) {
		return row, false
	}
	switch {
	case row.Phase == schema.Leased:
		row.At = now.UnixMicro()
		return row, true
	case row.IsStopping():
		row.At = row.EndedAt.UnixMicro()
		return row, true
	case row.Phase != schema.Delayed || len(row.Acts) == 0:
		return row, false
	}
	due, isRetry := retryAfter(row, since)
	row.At = due.UnixMicro()
	row.DueAt = time.UnixMicro(row.At).UTC()
	return row, isRetry
}

// retryAfter returns when a delayed job would be tried again if it had failed at since.
func retryAfter(row schema.OccurrenceRow, since time.Time) (due time.Time, isRetry bool) {
	acts := row.DecodeActs()
	if !acts.HeldSince.IsZero() {
		return since.Add(occurrence.LongestRetry), true
	}
	if acts.Wait == jobwait.InDoubt && row.Postponed == 0 { // otherwise a consumer may have chosen the delay
		return since, true
	}
	if acts.FailingSince.IsZero() || (acts.Wait != "" && acts.Wait != jobwait.Scheduled) {
		return time.Time{}, false
	}
	failures := acts.Failures.Failures()
	if len(failures) == 0 {
		return time.Time{}, false
	}
	failedAt := failures[len(failures)-1].At
	delay := time.UnixMicro(row.At).Sub(failedAt)
	due = since.Add(delay)
	return due, delay >= 0 && due.Before(failedAt) // the failure keeps its time, so the next look finds a negative delay
}

// beforeLateTimes returns the position in the wake index behind which jobs can need a repair.
func beforeLateTimes(scope countersign.Scope, now time.Time) schema.OccurrenceRow {
	return schema.OccurrenceRow{Wake: schema.TimedWake(scope.EventStore, now.Add(longestOwnWait).UnixMicro())}
}

// The pauses of a [timeSweep]. A process that ends before the first one is over could not wait for a repair, so it reads nothing.
const (
	beforeFirstTimeRound = occurrence.MaxLease
	betweenTimeRounds    = 24 * time.Hour
)

// A timeSweep looks for jobs that need a repair, for a process that has not seen the jump. A probe is not enough: it sees only the
// first job in each phase, and that can be an ordinary delayed job or a live lease. The sweep only reads, because a repair must wait
// from when it was asked for.
type timeSweep struct {
	mu   sync.Mutex           // is held during a step; nobody waits for it
	last schema.OccurrenceRow // the next step goes on behind its entry; without one between rounds
	pace jobqueue.Pace        // zero before the first search
}

// sweepTimes reads a page of the later part of the wake index, if a step is due.
func (cl *Claimer) sweepTimes(ctx context.Context, state *scopeState, now time.Time) error {
	s := &state.times
	if !s.mu.TryLock() {
		return nil
	}
	defer s.mu.Unlock()
	began := time.Now()
	if s.pace.Ended.IsZero() {
		s.pace = jobqueue.PaceAfter(began, now)
		s.pace.Pause = beforeFirstTimeRound
	}
	if !s.pace.HasWaited(s.pace.Pause, now) {
		return nil
	}
	from := s.last
	if from.Wake == (schema.Wake{}) {
		from = beforeLateTimes(state.scope, now)
	}
	page := table.Find(timesAfter, from)
	page.Limit = timesPage
	if err := cl.handle.DB.Read(ctx, &page.Read); err != nil {
		return err
	}
	for row := range page.Each {
		state.clock.noteJob(row, now)
		s.last = row
	}
	s.pace = jobqueue.PaceAfter(began, now)
	if page.Found.Len() < timesPage {
		s.last = schema.OccurrenceRow{}
		s.pace.Pause = betweenTimeRounds
	}
	return nil
}

// repairTimes carries out a step of the repair if one is due. It reports whether that has changed jobs, or has more to read.
func (cl *Claimer) repairTimes(ctx context.Context, state *scopeState) (hasWork bool, err error) {
	r := &state.clock
	since, isDue := r.watch.Due(occurrence.MaxLease)
	if !isDue || cl.handle.Joined || !r.mu.TryLock() {
		return false, nil
	}
	defer r.mu.Unlock()
	now, err := cl.handle.DB.Now(ctx)
	if err != nil {
		return false, err
	}
	r.watch.See(now)
	if _, isStillDue := r.watch.Due(occurrence.MaxLease); !isStillDue { // the clock has gone back again, so live leases look wrong
		return false, nil
	}
	if !r.since.Equal(since) {
		r.since = since
		r.last = beforeLateTimes(state.scope, now)
	}
	page := table.Find(timesAfter, r.last)
	page.Limit = timesPage
	if err := cl.handle.DB.Read(ctx, &page.Read); err != nil {
		return false, err
	}
	var ahead []schema.OccurrenceRow
	last := r.last
	for row := range page.Each {
		last = row
		if _, isAhead := broughtBack(row, since, now); isAhead {
			ahead = append(ahead, row)
		}
	}
	if err := cl.bringBack(ctx, state.scope.EventStore, ahead, since); err != nil {
		return false, err
	}
	r.last = last
	hasMore := page.Found.Len() == timesPage
	if !hasMore {
		r.watch.Done(since)
		r.since = time.Time{}
	}
	return hasMore || len(ahead) > 0, nil
}

// bringBack corrects those of the jobs that nobody has locked. Whoever has locked one is about to give it a new time.
func (cl *Claimer) bringBack(ctx context.Context, eventStore string, jobs []schema.OccurrenceRow, since time.Time) error {
	if len(jobs) == 0 {
		return nil
	}
	return jobqueue.Change(ctx, cl.handle.DB, "claim", func(ctx context.Context, tx driver.Tx) error {
		locked := table.Find(lockTimes, jobs...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		moved := table.Update(schema.OccurrenceTable, setTimes)
		for row := range locked.Each {
			if row, isAhead := broughtBack(row, since, now); isAhead {
				row.SetWake(eventStore)
				moved.Add(row)
			}
		}
		tx.Notify(jobqueue.Notice(eventStore))
		return tx.Write(ctx, moved.Write)
	})
}
