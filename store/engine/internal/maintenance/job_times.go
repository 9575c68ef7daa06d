package maintenance

import (
	"context"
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

// A timeRepair brings back the leases and retries that were written while the store's clock was ahead. It reads the later part of
// the wake index, a page in each step.
type timeRepair struct {
	ClockRepair
	last schema.OccurrenceRow // the next step goes on behind its entry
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

// A timeSweep looks for jobs that need a repair, for a process that has not seen the jump. A probe is not enough: it sees only the
// first job in each phase, and that can be an ordinary delayed job or a live lease. The sweep only reads, because a repair must wait
// from when it was asked for.
type timeSweep struct {
	pacer Pacer
	last  schema.OccurrenceRow // the next step goes on behind its entry; without one between rounds
}

// sweepTimes reads a page of the later part of the wake index, if a step is due.
func (j Jobs) sweepTimes(ctx context.Context, now time.Time) error {
	s := &j.Progress.times
	_, err := s.pacer.Run(lateTimes, Moment{Now: now}, func() (isRoundOver bool, err error) {
		if s.last.Wake == (schema.Wake{}) {
			s.last = beforeLateTimes(j.Scope, now)
		}
		page, err := j.readTimes(ctx, s.last)
		if err != nil {
			return false, err
		}
		for _, row := range page {
			j.SawLaterJob(row, now)
			s.last = row
		}
		isRoundOver = len(page) < timesPage
		if isRoundOver {
			s.last = schema.OccurrenceRow{}
		}
		return isRoundOver, nil
	})
	return err
}

func (j Jobs) readTimes(ctx context.Context, after schema.OccurrenceRow) ([]schema.OccurrenceRow, error) {
	page := table.Find(timesAfter, after)
	page.Limit = timesPage
	if err := j.Handle.DB.Read(ctx, &page.Read); err != nil {
		return nil, err
	}
	return page.Rows(), nil
}

// repairTimes carries out a step of the repair if one is due. It reports whether that has changed jobs, or has more to read.
func (j Jobs) repairTimes(ctx context.Context) (hasWork bool, err error) {
	r := &j.Progress.clock
	if _, isDue := r.Due(occurrence.MaxLease); !isDue || j.Handle.Joined {
		return false, nil
	}
	now, err := j.Handle.DB.Now(ctx)
	if err != nil {
		return false, err
	}
	r.See(now) // if the clock has gone back again, live leases look wrong, and the repair waits
	err = r.Run(occurrence.MaxLease, func(since time.Time, isFirst bool) (isRoundOver bool, err error) {
		if isFirst {
			r.last = beforeLateTimes(j.Scope, now)
		}
		page, err := j.readTimes(ctx, r.last)
		if err != nil {
			return false, err
		}
		var ahead []schema.OccurrenceRow
		for _, row := range page {
			if _, isAhead := broughtBack(row, since, now); isAhead {
				ahead = append(ahead, row)
			}
		}
		if err := j.bringBack(ctx, j.Scope.EventStore, ahead, since); err != nil {
			return false, err
		}
		hasMore := len(page) == timesPage
		if hasMore {
			r.last = page[timesPage-1]
		}
		hasWork = hasMore || len(ahead) > 0
		return !hasMore, nil
	})
	return hasWork, err
}

// bringBack corrects those of the jobs that nobody has locked. Whoever has locked one is about to give it a new time.
func (j Jobs) bringBack(ctx context.Context, eventStore string, jobs []schema.OccurrenceRow, since time.Time) error {
	if len(jobs) == 0 {
		return nil
	}
	return jobqueue.Change(ctx, j.Handle.DB, "claim", func(ctx context.Context, tx driver.Tx) error {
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
