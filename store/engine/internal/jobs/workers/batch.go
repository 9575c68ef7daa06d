package workers

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/group"
)

// A remote worker arrives when it opens a stream, and departs some seconds after that has broken. Its next stream can go to another
// server, so only its row tells whether it is back. Both kinds of requests begin by locking that row:
//
//   - If the arrival commits first, the departure finds another stream, and ends no lease. With an older snapshot, its lock conflicts,
//     and it runs again.
//   - If the departure commits first, it has ended only leases from before the arrival returned. The worker has stopped their handlers.
//   - A departure that finds no row does nothing, since the row of a live worker may have been deleted.
//
// A lease names its worker, but not the scope of the claim. So two workers of one name can't be told apart in a queue if one attends the
// queue and the other its whole event store. A departure leaves such jobs to their leases. It reads the namesake's row after it has
// locked the jobs: a worker attends before it claims, so whoever sees its lease also sees its row.

// supersedesFor is how long a stream keeps out those that were sent before it. No request is under way for so long. Without this
// limit, the row of a dead server would lock out a worker whose clock was set back.
const supersedesFor = 5 * time.Minute

// A workerRequest is an arrival, a stop or a departure.
type workerRequest struct {
	group.Ticket
	registry.Attendance
	op        string
	property  string // the name of the worker's row
	isLeaving bool   // it is the departure of a server that stops

	hadJobs bool // a departure has found leases, or places of cancelled jobs
	leases  int  // that it has ended

	txn.Outcome
}

// Partition implements [txn.Request]. All properties are in the common one.
func (*workerRequest) Partition() string { return "" }

// LockName implements [txn.Request].
func (r *workerRequest) LockName() string { return r.property }

// Bytes implements [group.Member].
func (r *workerRequest) Bytes() int { return len(r.property) + len(r.Worker) }

// UnknownOutcome implements [group.Member].
func (r *workerRequest) UnknownOutcome(err error) error {
	return &occurrence.UnknownOutcomeError{Op: r.op, Err: err}
}

// lockWorkers returns the rows that exist, by their names.
func lockWorkers(ctx context.Context, tx driver.Tx, requests []*workerRequest) (map[string]schema.Worker, error) {
	names := make([]string, len(requests))
	for i, r := range requests {
		names[i] = r.property
	}
	return readWorkers(ctx, tx, schema.LockProperty, names)
}

// readWorkers sorts names.
func readWorkers(ctx context.Context, tx driver.Tx, q *table.Query[schema.PropertyRow], names []string) (map[string]schema.Worker, error) {
	slices.Sort(names)
	read := table.Find(q)
	for _, name := range slices.Compact(names) {
		read.Add(schema.PropertyRow{Name: name})
	}
	if err := tx.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	found := map[string]schema.Worker{}
	for row := range read.Each {
		found[row.Name] = schema.DecodeWorker(row.Value)
	}
	return found, nil
}

// isSuperseded reports whether an arrival was overtaken by the stored one.
func isSuperseded(a registry.Attendance, stored schema.Worker, now time.Time) bool {
	isRecent := now.Sub(stored.Since).Abs() < supersedesFor // the store's clock can have been ahead, too
	return isRecent && !a.SentAt.IsZero() && stored.SentAt.After(a.SentAt)
}

func executeArrivals(ctx context.Context, tx driver.Tx, requests []*workerRequest) error {
	before, err := lockWorkers(ctx, tx, requests)
	if err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	after := maps.Clone(before)
	for _, r := range requests {
		if isSuperseded(r.Attendance, after[r.property], now) {
			r.Outcome = txn.Outcome{Err: registry.ErrSuperseded}
			continue
		}
		r.Outcome = txn.Outcome{HasWrites: true}
		after[r.property] = withArrival(after[r.property], r.Attendance, now)
	}
	// A missing row can't be locked, so it is inserted: if another transaction was faster, the driver repeats this one.
	added := table.Insert(schema.PropertyTable)
	replaced := table.Put(schema.PropertyTable)
	for _, name := range slices.Sorted(maps.Keys(after)) {
		if old, exists := before[name]; !exists {
			added.Add(after[name].Row())
		} else if old.Row() != after[name].Row() {
			replaced.Add(after[name].Row())
		}
	}
	return tx.Write(ctx, added.Write, replaced.Write)
}

func executeStops(ctx context.Context, tx driver.Tx, requests []*workerRequest) error {
	stored, err := lockWorkers(ctx, tx, requests)
	if err != nil {
		return err
	}
	changed := map[string]schema.Worker{}
	for _, r := range requests {
		worker, isChanged := withStop(stored[r.property], r.Process)
		r.Outcome = txn.Outcome{HasWrites: isChanged}
		if isChanged {
			stored[r.property] = worker
			changed[r.property] = worker
		}
	}
	return putWorkers(ctx, tx, changed)
}

// putWorkers replaces rows that the transaction has locked.
func putWorkers(ctx context.Context, tx driver.Tx, byName map[string]schema.Worker) error {
	write := table.Put(schema.PropertyTable)
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		write.Add(byName[name].Row())
	}
	return tx.Write(ctx, write.Write)
}

// A workerName identifies a worker.
type workerName struct {
	scope countersign.Scope
	name  string
}

// namesIn returns the two workers that can hold a job of a queue under a name: that of the queue, and that of its event store.
func namesIn(queue countersign.Scope, name string) [2]workerName {
	return [2]workerName{{queue, name}, {countersign.Scope{EventStore: queue.EventStore}, name}}
}

func (n workerName) property() string { return schema.WorkerProperty(n.scope, n.name) }

// absentees are the departures of a batch whose streams were the last ones of their workers.
type absentees map[workerName]*workerRequest

// holderOf returns the departure that ends what a worker holds in a queue, or nil.
func (a absentees) holderOf(queue countersign.Scope, worker string) *workerRequest {
	for _, name := range namesIn(queue, worker) {
		if r := a[name]; r != nil {
			return r
		}
	}
	return nil
}

func executeDepartures(ctx context.Context, tx driver.Tx, requests []*workerRequest) error {
	stored, err := lockWorkers(ctx, tx, requests)
	if err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	absent := absentees{}
	gone := table.Delete(schema.PropertyTable)
	changed := map[string]bool{}
	for _, r := range requests {
		worker, isFound := withDeparture(stored[r.property], r.ID, r.isLeaving, now)
		r.Outcome = txn.Outcome{HasWrites: isFound}
		r.hadJobs = false
		r.leases = 0
		switch {
		case !isFound:
		case len(worker.Streams) > 0:
			stored[r.property] = worker
			changed[r.property] = true
		default:
			absent[workerName{r.Scope, r.Worker}] = r
			gone.Add(schema.PropertyRow{Name: r.property})
			delete(stored, r.property)
			delete(changed, r.property)
		}
	}
	if len(absent) > 0 {
		if err := absent.expire(ctx, tx); err != nil {
			return err
		}
	}
	if len(absent)+len(changed) == 0 {
		return nil
	}
	kept := table.Put(schema.PropertyTable)
	for _, name := range slices.Sorted(maps.Keys(changed)) {
		kept.Add(stored[name].Row())
	}
	return tx.Write(ctx, gone.Write, kept.Write)
}

// expire reads the leases of each queue once, however many of its workers are absent.
func (a absentees) expire(ctx context.Context, tx driver.Tx) error {
	scopes := map[countersign.Scope]bool{}
	for name := range a {
		scopes[name.scope] = true
	}
	known, err := jobqueue.ReadAllOf(ctx, tx, slices.Collect(maps.Keys(scopes)))
	if err != nil {
		return err
	}
	own, err := lockJobsOfWorkers(ctx, tx, known, func(row schema.OccurrenceRow) bool {
		return a.holderOf(known.Scopes[row.Queue], row.Worker) != nil
	})
	if err != nil || len(own) == 0 {
		return err
	}
	own, err = a.leaveOutNamesakes(ctx, tx, known, own)
	if err != nil {
		return err
	}
	e, err := beginExpiry(ctx, tx)
	if err != nil {
		return err
	}
	for _, row := range own {
		queue := known.Scopes[row.Queue]
		r := a.holderOf(queue, row.Worker)
		r.hadJobs = true
		r.leases += e.add(row, queue)
	}
	return e.write(ctx, tx)
}

// leaveOutNamesakes removes the jobs that may be those of another worker with the same name. It reuses the memory of jobs.
func (a absentees) leaveOutNamesakes(ctx context.Context, tx driver.Tx, known jobqueue.View, jobs []schema.OccurrenceRow) ([]schema.OccurrenceRow, error) {
	namesakes := map[jobqueue.JobKey]string{} // the names of their rows
	for _, row := range jobs {
		for _, name := range namesIn(known.Scopes[row.Queue], row.Worker) {
			if a[name] == nil {
				namesakes[jobqueue.KeyOf(row)] = name.property()
			}
		}
	}
	present, err := readWorkers(ctx, tx, schema.PropertyByName, slices.Collect(maps.Values(namesakes)))
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(jobs, func(row schema.OccurrenceRow) bool {
		_, isPresent := present[namesakes[jobqueue.KeyOf(row)]]
		return isPresent
	}), nil
}
