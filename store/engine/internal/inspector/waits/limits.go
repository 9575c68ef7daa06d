package waits

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

const (
	// limitRateGrace is how long the rate of a named limit still explains a wait after it has allowed the next start. It is shorter than
	// that of a kind: with many keys, each of them has been used lately even if it is the workers that are short.
	limitRateGrace = 5 * time.Second

	// refillGrace is how long after a claim has filled a key that still explains the age of its jobs. With short jobs, a place is free
	// for much of the time, although the workers take it as fast as they can.
	refillGrace = time.Second

	// throttleSlack is how much later than the pause of its limit a job can be due that was postponed with that pause.
	throttleSlack = time.Minute
)

// LimitedJobs are the jobs of a trigger with one limit key. Named limits treat them all alike.
type LimitedJobs struct {
	Trigger  schema.QueueTriggerKey
	LimitKey string
}

// A limitObstacle is a key that keeps jobs waiting.
type limitObstacle struct {
	inspect.LimitWait

	// expectedEnd ranks the obstacles of a job. It has passed if only limitRateGrace is left. Nobody knows when a place becomes free, so
	// that ranks above the next start of a fast rate, and below a pause or a slow rate.
	expectedEnd time.Time
}

// outranks reports whether a job should name this obstacle instead of another. Of equal ones, a key says more than a whole limit.
func (l limitObstacle) outranks(other limitObstacle) bool {
	switch {
	case !l.expectedEnd.Equal(other.expectedEnd):
		return l.expectedEnd.After(other.expectedEnd)
	case l.HasKey != other.HasKey:
		return l.HasKey
	}
	return l.Name < other.Name
}

// limitBooks have the limits of some triggers, by event store.
type limitBooks map[string]*limits.Book

// readLimitBooks reads the limits of some triggers, which can repeat.
func readLimitBooks(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, triggers []schema.QueueTriggerKey) (limitBooks, error) {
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
	jobs  map[string][]LimitedJobs
}

// ReadLimits finds out which of some jobs wait for a named limit. It reads one row for each of their keys. The triggers must be known.
func (o *Obstacles) ReadLimits(ctx context.Context, db driver.Reader, scopes map[int64]countersign.Scope, asked map[LimitedJobs]bool) error {
	var triggers []schema.QueueTriggerKey
	for jobs := range asked {
		triggers = append(triggers, jobs.Trigger)
	}
	books, err := readLimitBooks(ctx, db, scopes, triggers)
	if err != nil {
		return err
	}
	lookUps := map[inspect.LimitAddress]limitLookUp{}
	for jobs := range asked {
		if o.isPaused(jobs.Trigger) { // no limit is to blame
			continue
		}
		queue := scopes[jobs.Trigger.Queue]
		for _, limit := range books.limitsOf(queue, jobs.Trigger.Trigger) {
			address := inspect.LimitAddress{EventStore: limit.EventStore, Name: limit.Name}
			if lookUps[address].jobs == nil {
				lookUps[address] = limitLookUp{limit, map[string][]LimitedJobs{}}
			}
			key := limits.KeyOf(limit, queue, jobs.LimitKey).Key
			lookUps[address].jobs[key] = append(lookUps[address].jobs[key], jobs)
		}
	}
	for _, l := range lookUps {
		uses, err := ReadUses(ctx, db, l.limit, slices.Collect(maps.Keys(l.jobs)), o.now)
		if err != nil {
			return err
		}
		for _, use := range uses {
			obstacle, isLimited := obstacleOf(l.limit, use, o.now)
			wasFull := wasJustFilled(use, o.now)
			isShared := !l.limit.PerKey || use.Row.Key == countersign.DefaultScope().Namespace // that key has all jobs without one
			for _, jobs := range l.jobs[use.Row.Key] {
				if isShared && (isLimited || wasFull) {
					o.hasSharedLimit[jobs] = true
				}
				if (l.limit.PerKey || wasFull) && use.Row.UsedAt.After(o.LastTurns[jobs]) {
					o.LastTurns[jobs] = use.Row.UsedAt
				}
				if wasFull {
					o.JustFilled[jobs] = max(o.JustFilled[jobs], l.limit.Name)
				}
				if other, hasOther := o.limits[jobs]; isLimited && (!hasOther || obstacle.outranks(other)) {
					o.limits[jobs] = obstacle
				}
			}
		}
	}
	return nil
}

// LimitOf returns the named limit that some jobs wait for. A rate that has room again is not to blame if the concurrency of their
// kind leaves that unused. The view unfinished_work has the same rules.
func (o *Obstacles) LimitOf(jobs LimitedJobs) (_ inspect.LimitWait, isLimited bool) {
	obstacle, exists := o.limits[jobs]
	return obstacle.LimitWait, exists && (obstacle.expectedEnd.After(o.now) || o.HasRoom(jobs.Trigger))
}

// WaitsForSharedLimit reports whether some jobs are held back by a named limit, other than by their own customer's key.
func (o *Obstacles) WaitsForSharedLimit(jobs LimitedJobs) bool { return o.hasSharedLimit[jobs] }

// obstacleOf reports whether a key keeps its jobs waiting.
func obstacleOf(limit schema.LimitRow, use *limits.Use, now time.Time) (l limitObstacle, isLimited bool) {
	l.LimitAddress = inspect.LimitAddress{EventStore: limit.EventStore, Name: limit.Name}
	if limit.PerKey {
		l.LimitAddress = l.WithKey(use.Row.Key)
	}
	ends := []time.Time{use.PausedUntil(now)}
	if _, untilToken := bucketOf(use).Tokens(now); untilToken > 0 {
		l.Until = now.Add(untilToken)
		ends = append(ends, l.Until)
	} else if _, lately := bucketOf(use).Tokens(now.Add(-limitRateGrace)); lately > 0 {
		ends = append(ends, now.Add(lately-limitRateGrace))
	}
	if hasNoPlace(use) {
		ends = append(ends, now.Add(limitRateGrace))
	}
	if until := use.PausedUntil(now); !until.IsZero() {
		l.IsPaused = true
		l.Until = until
	}
	l.expectedEnd = slices.MaxFunc(ends, time.Time.Compare)
	return l, !l.expectedEnd.IsZero()
}

func bucketOf(use *limits.Use) queuerules.Bucket {
	return queuerules.Bucket{Limit: use.Options.RateLimit, FullAt: use.Row.RateAt}
}

// wasJustFilled reports whether a claim has taken the last place of a key a moment ago.
func wasJustFilled(use *limits.Use, now time.Time) bool {
	listed, _ := limits.DecodePlaces(use.Row.Places)
	return use.Options.Concurrency > 0 && len(listed) >= use.Options.Concurrency && now.Sub(use.Row.UsedAt) < refillGrace
}

// IsFull reports whether the rate or the concurrency of a key lets no job begin.
func IsFull(use *limits.Use, now time.Time) bool {
	_, untilToken := bucketOf(use).Tokens(now)
	return untilToken > 0 || hasNoPlace(use)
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

// ReadUses returns the uses of those keys that are stored.
func ReadUses(ctx context.Context, db driver.Reader, limit schema.LimitRow, keys []string, now time.Time) ([]*limits.Use, error) {
	rows, err := ReadKeyRows(ctx, db, limit, keys)
	if err != nil || len(rows) == 0 {
		return nil, err
	}
	return limits.ReadUses(ctx, db, limit, rows, now)
}

// ReadKeyRows returns the rows of those keys that are stored.
func ReadKeyRows(ctx context.Context, db driver.Reader, limit schema.LimitRow, keys []string) (rows []schema.LimitKeyRow, err error) {
	for some := range slices.Chunk(keys, table.PageRows) {
		read := table.Find(limits.KeyByName)
		for _, key := range some {
			read.Add(schema.LimitKeyRow{EventStore: limit.EventStore, Limit: limit.Name, Key: key})
		}
		if err := db.Read(ctx, &read.Read); err != nil {
			return nil, err
		}
		rows = append(rows, read.Rows()...)
	}
	return rows, nil
}
