package maintenance

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Jobs runs the tasks for the jobs of one scope. A claim calls it before, during and after its search.
type Jobs struct {
	Handle   *txn.Handle
	Scope    countersign.Scope
	Limits   *limits.Hints
	Progress *Progress
	Keys     *KeySweep
}

// Progress has the positions of the tasks of one scope. Its zero value is ready.
type Progress struct {
	giveUps     sweeps[giveUpSweep]     // by their triggers
	definitions sweeps[definitionSweep] // by their definitions
	times       timeSweep
	clock       timeRepair
}

// BeforeSearch runs the tasks that can't wait until the worker is idle.
func (j Jobs) BeforeSearch(ctx context.Context, req occurrence.ClaimOccurrences) error {
	if _, err := j.sweepGiveUps(ctx, req, false); err != nil {
		return err
	}
	if _, err := j.sweepDefinitions(ctx, req, false); err != nil {
		return err
	}
	_, err := j.repairTimes(ctx)
	return err
}

// SawTime runs the tasks that go by the store's time. They learn it from the search, and so need no read for it.
func (j Jobs) SawTime(ctx context.Context, now time.Time) error {
	j.Progress.clock.See(now)
	if err := j.sweepTimes(ctx, now); err != nil {
		return err
	}
	return j.sweepKeys(ctx, now)
}

// SawLaterJob asks for a repair if a job needs one.
func (j Jobs) SawLaterJob(job schema.OccurrenceRow, now time.Time) {
	if _, isAhead := broughtBack(job, now, now); isAhead {
		j.Progress.clock.Suspect(now)
	}
}

// WhenIdle follows a search that has found nothing. It reports whether a task has made jobs due or has more to do. The claim then
// searches again, because its caller may stop at the first empty result.
func (j Jobs) WhenIdle(ctx context.Context, req occurrence.ClaimOccurrences) (searchAgain bool, err error) {
	hasCompensations, err := j.sweepGiveUps(ctx, req, true)
	if err != nil {
		return false, err
	}
	hasMoreQueues, err := j.sweepDefinitions(ctx, req, true)
	if err != nil {
		return false, err
	}
	hasRepairs, err := j.repairTimes(ctx)
	return hasCompensations || hasMoreQueues || hasRepairs, err
}

// sweeps has a sweep for each name, and forgets them if there are too many. The zero value has none.
type sweeps[T any] struct {
	mu     sync.Mutex
	byName map[string]*T
}

func (all *sweeps[T]) of(name string) *T {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byName[name] == nil {
		if len(all.byName) >= jobqueue.MaxScopes {
			clear(all.byName)
		}
		txn.Put(&all.byName, name, new(T))
	}
	return all.byName[name]
}
