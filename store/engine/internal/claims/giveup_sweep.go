package claims

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	quarantinedAfter     = table.With(jobqueue.DueAfter, table.Show("queue_key number trigger_id phase at given_up_at"))
	lockOccurrenceIfFree = table.With(jobqueue.LockOccurrence, table.SkipLocked)
)

// The size of one step of the sweep for jobs to give up, and the least time between two of its rounds.
const (
	giveUpTriggers = 64
	giveUpPage     = 16 // jobs of each trigger, or more if there are fewer triggers
	giveUpRounds   = time.Minute
)

// A giveUpSweep finds the quarantined jobs that were not given up: by an older release, or before their trigger had a handler
// for that. As in a [jobSweep], the first round has no pauses while there is nothing else to claim.
type giveUpSweep struct {
	mu               sync.Mutex // is held during a step; nobody waits for it
	pace             jobqueue.Pace
	scopes           map[int64]countersign.Scope
	cursors          []schema.OccurrenceRow // one for each trigger in each queue that this round has not finished
	isFirstRoundDone bool
}

// giveUpSweeps has a sweep for each list of triggers. The zero value has none.
type giveUpSweeps struct {
	mu         sync.Mutex
	byTriggers map[string]*giveUpSweep
}

// of returns the sweep of some triggers. A new one takes its first step before the first claim, which could take the next job of an order key.
func (all *giveUpSweeps) of(triggers []string) *giveUpSweep {
	all.mu.Lock()
	defer all.mu.Unlock()
	name := strings.Join(triggers, "\x00")
	if all.byTriggers[name] == nil {
		if len(all.byTriggers) >= jobqueue.MaxScopes {
			clear(all.byTriggers)
		}
		txn.Put(&all.byTriggers, name, &giveUpSweep{})
	}
	return all.byTriggers[name]
}

// sweepGiveUps carries out a step if one is due. It reports whether the claim must search again before it returns nothing.
func (cl *Claimer) sweepGiveUps(ctx context.Context, req occurrence.ClaimOccurrences, state *scopeState, isIdle bool) (searchAgain bool, err error) {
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
	s := state.giveUps.of(triggers) // not req.Triggers: a claim for fewer of them must not begin another sweep
	if !s.mu.TryLock() {
		return false, nil
	}
	defer s.mu.Unlock()
	pause := s.pace.Pause
	if len(s.cursors) == 0 && s.isFirstRoundDone {
		pause = max(pause, giveUpRounds)
	}
	if !isIdle && time.Since(s.pace.Ended) < pause {
		return false, nil
	}
	now, err := cl.handle.DB.Now(ctx)
	if err != nil {
		return false, err
	}
	if s.isFirstRoundDone && !s.pace.HasWaited(pause, now) {
		return false, nil
	}
	began := time.Now()
	defer func() { s.pace = jobqueue.PaceAfter(began, now) }()
	if len(s.cursors) == 0 {
		if err := s.beginRound(ctx, cl.handle.DB, req.Scope, triggers); err != nil {
			return false, err
		}
	}
	found, err := s.readPage(ctx, cl.handle.DB)
	if err != nil {
		return false, err
	}
	if err := cl.giveUpFound(ctx, s.scopes, found); err != nil {
		return false, err
	}
	s.isFirstRoundDone = s.isFirstRoundDone || len(s.cursors) == 0
	return len(found) > 0 || !s.isFirstRoundDone, nil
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
		if row.GivenUpAt.IsZero() {
			found = append(found, row)
		}
		counts[row.QueueTrigger()]++
		if counts[row.QueueTrigger()] == read.Limit {
			s.cursors = append(s.cursors, row)
		}
	}
	return found, nil
}

// giveUpFound gives up those of the jobs that still need it. Locked ones wait for the next round.
func (cl *Claimer) giveUpFound(ctx context.Context, scopes map[int64]countersign.Scope, found []schema.OccurrenceRow) error {
	if len(found) == 0 {
		return nil
	}
	err := jobqueue.Change(ctx, cl.handle.DB, "claim", func(ctx context.Context, tx driver.Tx) error {
		locked := table.Find(lockOccurrenceIfFree, found...)
		if err := tx.Read(ctx, &locked.Read); err != nil {
			return err
		}
		var failed []jobqueue.FailedJob
		for row := range locked.Each {
			if row.Phase == schema.Quarantined && row.GivenUpAt.IsZero() {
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
		cl.handle.Changed(jobqueue.Notice(scopes[found[0].Queue].EventStore))
	}
	return err
}
