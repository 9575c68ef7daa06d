package lease

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A record with a unique key and a signal to a flow lock a waiting job until their transaction ends, and claims skip locked jobs. If
// such writers follow each other without a pause, the job is locked whenever a claim comes. So a claim that can wait sometimes begins
// by waiting for one of the jobs that the last claim of a trigger has skipped. It then goes on as usual, and finds that job free.
//
//   - It waits before it locks a trigger, so other processes' claims go on meanwhile.
//   - It locks the job's unique key first, as the writers do. That also protects the job's replacements.
//   - The lock can belong to one long transaction, and the other claims of the process wait too. So a wait has a limit, and a longer
//     pause follows it. The limit grows while waits fail, because the writers can be slow or many.
const (
	firstPatience   = 100 * time.Millisecond
	longestPatience = time.Second

	pausePerWait       = 3 // times as long as the wait
	pausePerFailedWait = 9
	shortestPause      = 100 * time.Millisecond

	maxBusyTriggers = 1_000 // that are remembered
)

var (
	holderOfLock = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase epoch unique_key"))
	awaitJob     = table.With(schema.OccurrenceAt, table.Locked, table.Show("queue_key number"))
)

// busyJobs are the jobs of a scope that claims have skipped. The zero value is ready to use.
type busyJobs struct {
	mu       sync.Mutex
	skipped  map[schema.QueueTriggerKey][]uint64 // by the last claim of each trigger
	missed   map[schema.QueueTriggerKey][]uint64 // see noteMissed
	patience time.Duration                       // of the next wait, unless it is less than firstPatience
	nextAt   time.Time                           // no wait begins before it
}

// chooseBusyJob returns a random job for the claim to wait for, and for how long. The time is 0 if it is not to wait.
func chooseBusyJob(b *busyJobs, c *claim) (jobqueue.JobKey, time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.skipped) == 0 || c.request.Wait <= 0 || time.Now().Before(b.nextAt) {
		return jobqueue.JobKey{}, 0
	}
	var all []jobqueue.JobKey
	for _, t := range c.triggers {
		for _, number := range b.skipped[t.Key()] {
			all = append(all, jobqueue.JobKey{Queue: t.Queue, Number: number})
		}
	}
	if len(all) == 0 {
		return jobqueue.JobKey{}, 0
	}
	return all[rand.IntN(len(all))], max(b.patience, firstPatience)
}

// runAfterWait runs body in a transaction that has first locked a job. hasRun is false if the lock has stayed taken.
func (b *busyJobs) runAfterWait(ctx context.Context, db driver.Driver, job jobqueue.JobKey, patience time.Duration, body func(context.Context, driver.Tx) error) (hasRun bool, err error) {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	limit := timer.AfterFunc(patience, cancel)
	defer limit.Stop()
	began := time.Now()
	waited := patience
	err = jobqueue.Change(waiting, db, "claim", func(ctx context.Context, tx driver.Tx) error {
		if err := lockBusyJob(ctx, tx, job); err != nil {
			return err
		}
		if !hasRun {
			if !limit.Stop() {
				return ErrTriggerLocked
			}
			hasRun = true
			waited = time.Since(began)
		}
		return body(ctx, tx)
	})
	b.mu.Lock()
	defer b.mu.Unlock()
	pause := pausePerFailedWait * waited
	if hasRun {
		pause = max(pausePerWait*waited, shortestPause)
	}
	b.nextAt = time.Now().Add(pause)
	b.patience = min(2*waited, longestPatience)
	return hasRun, err
}

// lockBusyJob waits for the locks that the writers of a job take. It leaves a job alone that has begun, whose handler can hold it.
func lockBusyJob(ctx context.Context, tx driver.Tx, job jobqueue.JobKey) error {
	found := table.Find(holderOfLock, schema.OccurrenceRowAt(job.Queue, job.Number))
	if err := tx.Read(ctx, &found.Read); err != nil || found.Found.Len() == 0 {
		return err
	}
	row := found.Row(0)
	if row.Phase == schema.Leased {
		return nil
	}
	key := table.Find(jobqueue.LockUniqueKey)
	key.Eager = true
	if row.UniqueKey != "" && row.Epoch == 0 { // it still has the key, or was replaced
		key.Add(schema.UniqueKeyRow{Queue: row.Queue, Trigger: row.Trigger, Key: row.UniqueKey})
	}
	locked := table.Find(awaitJob)
	locked.Eager = true
	if row.Phase < schema.Leased {
		locked.Add(row)
	}
	return tx.Read(ctx, &key.Read, &locked.Read)
}

// noteSkipped follows a claim's commit. No notice tells that a lock was released, so it lets the claim come back for the next wait.
func noteSkipped(b *busyJobs, c *claim) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.skipped)+len(b.missed) > maxBusyTriggers {
		clear(b.skipped)
		clear(b.missed)
	}
	for _, t := range c.triggers {
		noteMissed(b, c, t)
		if len(t.skipped) == 0 {
			delete(b.skipped, t.Key())
			continue
		}
		txn.Put(&b.skipped, t.Key(), slices.Collect(maps.Keys(t.skipped)))
		c.retryAfter = min(c.retryAfter, max(time.Until(b.nextAt), busyPause))
	}
}

// noteMissed is for windows that lock, and so pass over locked jobs without seeing them. If the claim has missed the first job that the
// search has found, another claim has mostly taken that. So a job counts as skipped only if it was missed twice in a row. It needs b.mu.
func noteMissed(b *busyJobs, c *claim, t *claimTrigger) {
	before := b.missed[t.Key()]
	delete(b.missed, t.Key())
	for _, number := range t.missed {
		txn.Put(&b.missed, t.Key(), t.missed)
		if slices.Contains(before, number) && c.optimist == nil { // an optimist misses only the jobs of its rivals
			t.skipped[number] = true
		} else {
			c.retryAfter = min(c.retryAfter, shortestPause)
		}
	}
}
