package inspector

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port/inspect"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

const (
	// limitRateGrace is how long the rate of a named limit still explains a wait after it has allowed the next start. It is shorter than
	// that of a kind: with many keys, each of them has been used lately even if it is the workers that are short.
	limitRateGrace = 5 * time.Second

	// throttleSlack is how much later than the pause of its limit a job can be due that was postponed with that pause.
	throttleSlack = time.Minute
)

// limitedJobs are the jobs of a trigger with one limit key. Named limits treat them all alike.
type limitedJobs struct {
	trigger  schema.QueueTriggerKey
	limitKey string
}

// limitBooks have the limits of some triggers, by event store.
type limitBooks map[string]*limits.Book

// readLimitBooks reads the limits of some triggers, which can repeat.
func readLimitBooks(ctx context.Context, db driver.Reader, scopes scopesByKey, triggers []schema.QueueTriggerKey) (limitBooks, error) {
	names := map[string][]string{}
	for _, t := range triggers {
		eventStore := scopes[t.Queue].EventStore
		names[eventStore] = append(names[eventStore], t.Trigger)
	}
	books := limitBooks{}
	for eventStore, some := range names {
		slices.Sort(some)
		books[eventStore] = limits.NewBook(eventStore)
		if err := books[eventStore].ReadLimits(ctx, db, slices.Compact(some)); err != nil {
			return nil, err
		}
	}
	return books, nil
}

func (b limitBooks) limitsOf(queue countersign.Scope, trigger string) []schema.LimitRow {
	if book := b[queue.EventStore]; book != nil {
		return book.LimitsOf(trigger)
	}
	return nil
}

// A limitLookUp has the keys of one limit that some jobs have.
type limitLookUp struct {
	limit schema.LimitRow
	jobs  map[string][]limitedJobs
}

// readLimits finds out which of some jobs wait for a named limit. It reads one row for each of their keys. The triggers must be known.
func (o *obstacles) readLimits(ctx context.Context, db driver.Reader, scopes scopesByKey, asked map[limitedJobs]bool) error {
	var triggers []schema.QueueTriggerKey
	for jobs := range asked {
		triggers = append(triggers, jobs.trigger)
	}
	books, err := readLimitBooks(ctx, db, scopes, triggers)
	if err != nil {
		return err
	}
	lookUps := map[inspect.LimitAddress]limitLookUp{}
	for jobs := range asked {
		if o.isPaused(jobs.trigger) { // no limit is to blame
			continue
		}
		queue := scopes[jobs.trigger.Queue]
		for _, limit := range books.limitsOf(queue, jobs.trigger.Trigger) {
			address := inspect.LimitAddress{EventStore: limit.EventStore, Name: limit.Name}
			if lookUps[address].jobs == nil {
				lookUps[address] = limitLookUp{limit, map[string][]limitedJobs{}}
			}
			key := limits.KeyOf(limit, queue, jobs.limitKey).Key
			lookUps[address].jobs[key] = append(lookUps[address].jobs[key], jobs)
		}
	}
	for _, l := range lookUps {
		uses, err := readUses(ctx, db, l.limit, slices.Collect(maps.Keys(l.jobs)), o.now)
		if err != nil {
			return err
		}
		for _, use := range uses {
			if wait, isLimited := limitWaitOf(l.limit, use, o.now); isLimited {
				o.addLimitWait(l.jobs[use.Row.Key], wait)
			}
		}
	}
	return nil
}

// addLimitWait keeps for each job the limit that is known to hold it longest, or else the first by name.
func (o *obstacles) addLimitWait(all []limitedJobs, wait inspect.LimitWait) {
	for _, jobs := range all {
		other, hasOther := o.limits[jobs]
		if !hasOther || wait.Until.After(other.Until) || (wait.Until.Equal(other.Until) && wait.Name < other.Name) {
			o.limits[jobs] = wait
		}
	}
}

// limitWaitOf reports whether a key keeps its jobs waiting. The view unfinished_work has the same rule.
func limitWaitOf(limit schema.LimitRow, use *limits.Use, now time.Time) (wait inspect.LimitWait, isLimited bool) {
	wait.LimitAddress = inspect.LimitAddress{EventStore: limit.EventStore, Name: limit.Name}
	if limit.PerKey {
		wait.LimitAddress = wait.WithKey(use.Row.Key)
	}
	if until := use.PausedUntil(now); until.After(now) {
		wait.IsPaused = true
		wait.Until = until
		return wait, true
	}
	if _, untilToken := bucketOf(use).Tokens(now); untilToken > 0 {
		wait.Until = now.Add(untilToken)
		return wait, true
	}
	_, lately := bucketOf(use).Tokens(now.Add(-limitRateGrace))
	return wait, lately > 0 || hasNoPlace(use)
}

func bucketOf(use *limits.Use) queuerules.Bucket {
	return queuerules.Bucket{Limit: use.Options.RateLimit, FullAt: use.Row.RateAt}
}

func hasNoPlace(use *limits.Use) bool {
	return use.Options.Concurrency > 0 && use.Running() >= use.Options.Concurrency
}

// explainsWait reports whether a limit without room says anything about a job: it could begin otherwise, or it is postponed no longer
// than the limit is paused.
func explainsWait(limit inspect.LimitWait, f jobwait.Facts, due time.Time) bool {
	switch wait := f.Wait(); {
	case wait != jobwait.RateLimited && wait != jobwait.Retrying && wait != jobwait.Scheduled:
		return false
	case f.IsLater:
		return limit.IsPaused && due.Before(limit.Until.Add(throttleSlack))
	}
	return true
}
