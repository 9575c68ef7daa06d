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

// No goroutine runs the maintenance tasks for jobs. Instead, each poll of a claim lets the tasks run a step at three
// points: before its search for due jobs, when the search has read the store's time, and after a search that has found
// nothing. A task whose step is not due returns at once, without a query.

// Jobs runs the periodic clean-ups and repairs for the jobs of one scope: a queue, or all queues of an event store. A
// claim calls it before, during and after its search for due jobs.
type Jobs struct {
	Handle   *txn.Handle
	Scope    countersign.Scope
	Limits   *limits.Hints
	Progress *Progress
	Keys     *KeySweep
}

// Progress records how far each maintenance task has come for the jobs of one queue or event store. The zero value is
// ready for use.
type Progress struct {
	// giveUps has the progress of the scans for quarantined jobs that still lack their compensation, the job that
	// undoes them. There is one scan for each set of job kinds that claims ask for.
	giveUps sweeps[giveUpSweep]
	// definitions has the progress of the scans that copy job kinds' options from the workers' code into idle queues
	// after a deployment. There is one scan for each distinct set of options.
	definitions sweeps[definitionSweep]
	times       timeSweep
	clock       timeRepair
}

// BeforeSearch runs a step of each due maintenance task that can't wait until the worker is idle: enqueueing the
// missing compensations of quarantined jobs, applying changed job kind options, and repairing job times after a clock
// jump. A claim calls it before it searches for due jobs.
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

// SawTime passes the database's current time to the maintenance tasks, and runs the periodic scans of job times and
// unused limit keys if they are due. A search for due jobs calls it with the time that it has read anyway, which saves
// these tasks a query.
func (j Jobs) SawTime(ctx context.Context, now time.Time) error {
	j.Progress.clock.See(now)
	if err := j.sweepTimes(ctx, now); err != nil {
		return err
	}
	return j.sweepKeys(ctx, now)
}

// SawLaterJob schedules a repair of job times if job, which is not due yet, seems to have been written while the
// store's clock was ahead.
func (j Jobs) SawLaterJob(job schema.OccurrenceRow, now time.Time) {
	if _, isAhead := broughtBack(job, now, now); isAhead {
		j.Progress.clock.Suspect(now)
	}
}

// WhenIdle runs a step of each due maintenance task after a claim has found no due job. It reports whether a task has
// made jobs due or has more to do. The claim then searches again, because its caller may stop at the first empty
// result.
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

// sweeps holds the progress of several periodic scans of one type, each under a name. It forgets all of them when there
// are too many. The zero value is empty.
type sweeps[T any] struct {
	mu     sync.Mutex
	byName map[string]*T
}

// of returns the progress of the periodic scan with the given name, and creates it on first use.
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
