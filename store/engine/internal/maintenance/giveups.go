package maintenance

import (
	"context"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	quarantinedAfter     = table.With(jobqueue.DueAfter, table.Show("queue_key number trigger_id phase at acts given_up_at"))
	lockOccurrenceIfFree = table.With(jobqueue.LockOccurrence, table.SkipLocked)
)

// The size of one step of the sweep for jobs to give up.
const (
	giveUpTriggers = 64
	giveUpPage     = 16 // jobs of each trigger, or more if there are fewer triggers
)

// A giveUpSweep finds the quarantined jobs that were not given up: by an older release, or before their trigger had a handler
// for that. It takes its first step before the first claim, which could take the next job of an order key.
type giveUpSweep struct {
	pacer   Pacer
	scopes  map[int64]countersign.Scope
	cursors []schema.OccurrenceRow // one for each trigger in each queue that this round has not finished
}

// sweepGiveUps carries out a step if one is due. It reports whether the claim must search again before it returns nothing.
func (j Jobs) sweepGiveUps(ctx context.Context, req occurrence.ClaimOccurrences, isIdle bool) (searchAgain bool, err error) {
	var triggers []string
	for name, d := range req.Definitions {
		if d.GivesUp {
			triggers = append(triggers, name)
		}
	}
	if triggers == nil {
		return false, nil
	}
	slices.Sort(triggers)
	s := j.Progress.giveUps.of(strings.Join(triggers, "\x00")) // not req.Triggers: a claim for fewer of them must not begin another sweep
	if !isIdle && s.pacer.isPaused() {
		return false, nil
	}
	now, err := j.Handle.DB.Now(ctx)
	if err != nil {
		return false, err
	}
	var found []schema.OccurrenceRow
	pause, err := s.pacer.Run(giveUps, Moment{Now: now, IsIdle: isIdle}, func() (isRoundOver bool, err error) {
		if len(s.cursors) == 0 {
			if err := s.beginRound(ctx, j.Handle.DB, req.Scope, triggers); err != nil {
				return false, err
			}
		}
		found, err = s.readPage(ctx, j.Handle.DB)
		if err != nil {
			return false, err
		}
		return len(s.cursors) == 0, j.giveUpFound(ctx, s.scopes, found)
	})
	return len(found) > 0 || pause == 0, err
}

func (s *giveUpSweep) beginRound(ctx context.Context, db driver.Reader, scope countersign.Scope, triggers []string) error {
	queues := jobqueue.FindQueues(scope)
	if err := db.Read(ctx, &queues.Read); err != nil {
		return err
	}
	s.scopes = jobqueue.ScopesByKey(queues)
	for row := range queues.Each {
		for _, name := range triggers {
			s.cursors = append(s.cursors, schema.QueueTriggerRow{Queue: row.Key, Trigger: name}.In(schema.Quarantined))
		}
	}
	return nil
}

// readPage moves the first cursors on, and returns the jobs that it has passed and that were not given up.
func (s *giveUpSweep) readPage(ctx context.Context, db driver.Reader) (found []schema.OccurrenceRow, err error) {
	n := min(len(s.cursors), giveUpTriggers)
	if n == 0 {
		return nil, nil
	}
	read := table.Find(quarantinedAfter, s.cursors[:n]...)
	read.Limit = giveUpPage * giveUpTriggers / n
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	s.cursors = s.cursors[n:]
	counts := map[schema.QueueTriggerKey]int{}
	for row := range read.Each {
		if lacksCompensation(row) {
			found = append(found, row)
		}
		counts[row.QueueTrigger()]++
		if counts[row.QueueTrigger()] == read.Limit {
			s.cursors = append(s.cursors, row)
		}
	}
	return found, nil
}

// lacksCompensation reports whether a job is quarantined, and was neither given up nor stopped.
func lacksCompensation(row schema.OccurrenceRow) bool {
	return row.Phase == schema.Quarantined && row.GivenUpAt.IsZero() && !row.DecodeActs().IsStopped
}

// giveUpFound gives up those of the jobs that still need it. Locked ones wait for the next round.
func (j Jobs) giveUpFound(ctx context.Context, scopes map[int64]countersign.Scope, found []schema.OccurrenceRow) error {
	if len(found) == 0 {
		return nil
	}
	err := jobqueue.Change(ctx, j.Handle.DB, "claim", func(ctx context.Context, tx driver.Tx) error {
		locked := table.Find(lockOccurrenceIfFree, found...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		var failed []jobqueue.FailedJob
		for row := range locked.Each {
			if lacksCompensation(row) {
				failed = append(failed, jobqueue.FailedJob{Queue: row.Queue, Item: row.ToItem(scopes[row.Queue])})
			}
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		return jobqueue.GiveUp(ctx, tx, failed, eventrules.Microseconds(now))
	})
	if err == nil {
		j.Handle.Changed(jobqueue.Notice(scopes[found[0].Queue].EventStore))
	}
	return err
}
