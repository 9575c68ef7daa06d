package lease

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/claims/search"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// The due index orders the jobs of a limit key by number, so those that were requeued stand first, although they may be
// the last to run. If such a job is in a full window, the next jobs of the key can be anywhere behind it.
//
//  1. The claim reads more of the key bucket. No job ranks before its number, so those that rank before the last number
//     read are in their final order. It reads until that is half of them, or the key bucket ends.
//  2. If these are many, the process remembers their order. Jobs that are requeued later rank behind them all.
//  3. Later claims look up the first remembered jobs, and forget those that have left. When too few remain, they go
//     back to step 1.
//
// So a process reads each job a few times, and not once for each claim.
const (
	shortBucket       = 32      // jobs that step 1 reads first. Their order is not worth remembering
	maxRememberedJobs = 500_000 // in a scope
)

var candidateAt = table.With(schema.OccurrenceAt, table.Show(jobqueue.CandidateColumns))

// A bucketKey names a key bucket of a kind.
type bucketKey struct {
	kind   schema.QueueTriggerKey
	bucket schema.Slot
}

func bucketKeyOf(job schema.OccurrenceRow) bucketKey {
	return bucketKey{job.QueueTrigger(), search.SlotOf(job)}
}

// A rankedJob is no longer the same once its job has been requeued again.
type rankedJob struct{ rank, number uint64 }

func rankedJobOf(job schema.OccurrenceRow) rankedJob {
	return rankedJob{cmp.Or(job.RequeuedRank(), job.Number), job.Number}
}

func (j rankedJob) compare(other rankedJob) int {
	return cmp.Or(cmp.Compare(j.rank, other.rank), cmp.Compare(j.number, other.number))
}

// bucketOrders are what step 2 remembers. They are safe for concurrent use, and the zero value is empty.
type bucketOrders struct {
	mu     sync.Mutex
	orders map[bucketKey][]rankedJob // no slice is changed in place
	jobs   int                       // in all of them
}

func (o *bucketOrders) of(key bucketKey) []rankedJob {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.orders[key]
}

func (o *bucketOrders) remember(key bucketKey, order []rankedJob) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.jobs -= len(o.orders[key])
	delete(o.orders, key)
	if len(order) <= shortBucket {
		return
	}
	if o.jobs+len(order) > maxRememberedJobs {
		clear(o.orders)
		o.jobs = 0
	}
	txn.Put(&o.orders, key, order)
	o.jobs += len(order)
}

// A bucketWindow is the first jobs of a key bucket.
type bucketWindow struct {
	key  bucketKey
	jobs []schema.OccurrenceRow
}

// sortWindows puts the jobs that run next into the windows that need it. size is that of a full window.
func (o *bucketOrders) sortWindows(ctx context.Context, db driver.Reader, windows []*bucketWindow, size int) (err error) {
	unsorted := slices.DeleteFunc(slices.Clone(windows), func(w *bucketWindow) bool {
		return len(w.jobs) < size || !slices.ContainsFunc(w.jobs, isRequeued)
	})
	for limit := max(shortBucket, 2*size); len(unsorted) > 0 && err == nil; limit *= 2 {
		unsorted, err = o.sortWithin(ctx, db, unsorted, limit)
	}
	return err
}

func isRequeued(job schema.OccurrenceRow) bool { return job.RequeuedRank() != 0 }

// sortWithin reads so many jobs for each window, and returns the windows for which that was not enough.
func (o *bucketOrders) sortWithin(ctx context.Context, db driver.Reader, windows []*bucketWindow, limit int) (unsorted []*bucketWindow, _ error) {
	scanned := table.Find(jobsInBucket)
	scanned.Limit = limit
	recalled := table.Find(candidateAt)
	orders := make([][]rankedJob, len(windows))
	for i, w := range windows {
		orders[i] = o.of(w.key)
		if orders[i] == nil {
			scanned.Add(w.jobs[0])
		}
		for _, job := range orders[i][:min(limit, len(orders[i]))] {
			recalled.Add(schema.OccurrenceRowAt(w.key.kind.Queue, job.number))
		}
	}
	if err := db.Read(ctx, &scanned.Read, &recalled.Read); err != nil {
		return nil, err
	}
	found := map[bucketKey][]schema.OccurrenceRow{}
	for _, job := range slices.Concat(scanned.Rows(), recalled.Rows()) {
		found[bucketKeyOf(job)] = append(found[bucketKeyOf(job)], job)
	}
	for i, w := range windows {
		var isSorted bool
		if orders[i] == nil {
			isSorted = o.applyScanned(w, found[w.key], limit)
		} else {
			isSorted = o.applyRecalled(w, found[w.key], orders[i], limit)
		}
		if !isSorted {
			unsorted = append(unsorted, w)
		}
	}
	return unsorted, nil
}

// applyScanned has steps 1 and 2. Beyond maxWindow, it sorts what it has.
func (o *bucketOrders) applyScanned(w *bucketWindow, jobs []schema.OccurrenceRow, limit int) (isSorted bool) {
	byRank := indexByRank(jobs)
	order := slices.SortedFunc(maps.Keys(byRank), rankedJob.compare)
	if len(jobs) == limit && limit < maxWindow {
		order = slices.DeleteFunc(order, func(j rankedJob) bool { return j.rank > jobs[limit-1].Number })
		if len(order) < limit/2 {
			return false
		}
	}
	o.remember(w.key, order)
	w.fill(byRank)
	return true
}

// applyRecalled is step 3.
func (o *bucketOrders) applyRecalled(w *bucketWindow, jobs []schema.OccurrenceRow, order []rankedJob, limit int) (isSorted bool) {
	byRank := indexByRank(jobs)
	limit = min(limit, len(order))
	var waiting []rankedJob
	for _, job := range order[:limit] {
		if _, isWaiting := byRank[job]; isWaiting {
			waiting = append(waiting, job)
		}
	}
	o.remember(w.key, slices.Concat(waiting, order[limit:]))
	if len(waiting) < len(w.jobs) {
		return false
	}
	maps.Copy(byRank, indexByRank(w.jobs)) // a retry can have come back since
	w.fill(byRank)
	return true
}

func indexByRank(jobs []schema.OccurrenceRow) map[rankedJob]schema.OccurrenceRow {
	byRank := make(map[rankedJob]schema.OccurrenceRow, len(jobs))
	for _, job := range jobs {
		byRank[rankedJobOf(job)] = job
	}
	return byRank
}

// fill replaces the window's jobs with the first of some others.
func (w *bucketWindow) fill(byRank map[rankedJob]schema.OccurrenceRow) {
	order := slices.SortedFunc(maps.Keys(byRank), rankedJob.compare)
	w.jobs = w.jobs[:min(len(w.jobs), len(order))]
	for i := range w.jobs {
		w.jobs[i] = byRank[order[i]]
	}
}
