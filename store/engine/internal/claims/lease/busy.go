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

// A record with a unique key and a signal to a flow lock a waiting job until their transaction ends, and claims skip
// locked jobs. If such writers follow each other without a pause, the job is locked whenever a claim comes. So a claim
// that can wait sometimes begins by waiting for one of the jobs that the last claim of a kind has skipped. It then goes
// on as usual, and finds that job free.
//
//   - It waits before it locks a kind, so other processes' claims go on meanwhile.
//   - It locks the job's unique key first, as the writers do. That also protects the job's replacements.
//   - The lock can belong to one long transaction, and the other claims of the process wait too. So a wait has a limit,
//     and a longer pause follows it. The limit grows while waits fail, because the writers can be slow or many.
const (
	firstPatience   = 100 * time.Millisecond
	longestPatience = time.Second

	pausePerWait       = 3 // times as long as the wait
	pausePerFailedWait = 9
	shortestPause      = 100 * time.Millisecond

	maxBusyKinds = 1_000 // that are remembered
)

var (
	holderOfLock = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase epoch unique_key"))
	awaitJob     = table.With(schema.OccurrenceAt, table.Locked, table.Show("queue_key number"))
)

// busyJobs are the jobs of a scope that claims have skipped. The zero value is ready to use.
type busyJobs struct {
	mu       sync.Mutex
	skipped  map[schema.QueueTriggerKey][]uint64 // by the last claim of each kind
	missed   map[schema.QueueTriggerKey][]uint64 // see rememberMissed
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
	for _, k := range c.kinds {
		for _, number := range b.skipped[k.Key()] {
			all = append(all, jobqueue.JobKey{Queue: k.Queue, Number: number})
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
				return ErrKindLocked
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

// lockBusyJob waits for the locks that the writers of a job take. It leaves a job alone that has begun, whose handler
// can hold it.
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

// rememberSkipped saves the jobs that a committed claim has skipped, so that a later claim can wait for one. No
// notification tells that a lock was released, so it also lowers c.retryAfter to the time of that wait.
func rememberSkipped(b *busyJobs, c *claim) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.skipped)+len(b.missed) > maxBusyKinds {
		clear(b.skipped)
		clear(b.missed)
	}
	for _, k := range c.kinds {
		rememberMissed(b, c, k)
		if len(k.skipped) == 0 {
			delete(b.skipped, k.Key())
			continue
		}
		txn.Put(&b.skipped, k.Key(), slices.Collect(maps.Keys(k.skipped)))
		c.retryAfter = min(c.retryAfter, max(time.Until(b.nextAt), busyPause))
	}
}

// rememberMissed marks a job as skipped if locking windows have missed it twice in a row. Such windows pass over locked
// jobs without seeing them, and after one miss another claim has usually just taken the job. The caller holds b.mu.
func rememberMissed(b *busyJobs, c *claim, k *claimKind) {
	before := b.missed[k.Key()]
	delete(b.missed, k.Key())
	for _, number := range k.missed {
		txn.Put(&b.missed, k.Key(), k.missed)
		if slices.Contains(before, number) && c.optimist == nil { // an optimist misses only the jobs of its rivals
			k.skipped[number] = true
		} else {
			c.retryAfter = min(c.retryAfter, shortestPause)
		}
	}
}
