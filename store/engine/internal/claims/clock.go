package claims

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const timeColumns = wakeColumns + " order_key due_at acts"

var (
	timesAfter = table.With(wakesAfter, table.Show(timeColumns))
	lockTimes  = table.With(lockJobIfFree, table.Show(timeColumns))
	setTimes   = table.Setting(&schema.OccurrenceTable.Table, "trigger_id phase at order_key due_at ended_at event_store wake_at")
)

// longestOwnWait is the longest lease, and the longest delay that the store chooses by itself.
const longestOwnWait = max(occurrence.MaxLease, occurrence.LongestRetry)

// A clockRepair brings back the leases and retries that were written while the store's clock was ahead. It costs nothing until a
// search sees the time go back, or a probe finds such a job. Then it waits until each live lease must have been renewed, and reads
// the later part of the wake index once, a page in each poll.
type clockRepair struct {
	watch clockjump.Watch

	mu    sync.Mutex           // is held during a step; nobody waits for it
	since time.Time            // of the repair that last belongs to
	last  schema.OccurrenceRow // the next step goes on behind its entry
}

// noteJob takes the first job of a trigger in one phase.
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
	case row.IsHeld():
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
	if !r.since.Equal(since) {
		r.since = since
		r.last = schema.OccurrenceRow{Wake: schema.TimedWake(state.scope.EventStore, now.Add(longestOwnWait).UnixMicro())}
	}
	page := table.Find(timesAfter, r.last)
	page.Limit = repairPage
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
	hasMore := page.Found.Len() == repairPage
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
