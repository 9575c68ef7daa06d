package workers

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/claims"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// confirmedAtOnce is how many rows one transaction confirms.
const confirmedAtOnce = 1_000

// workers implements [registry.Workers].
type workers struct {
	handle     *txn.Handle
	claimer    *claims.Claimer
	arrivals   txn.Executor
	stops      txn.Executor
	departures txn.Executor

	sweeping   sync.Mutex // guards the next two fields
	sweptAt    time.Time  // when the last pass has ended
	sweptUntil string     // the cursor of a pass, or ""
}

// New returns the remote workers of a handle, which must not be a joined one.
func New(h *txn.Handle, claimer *claims.Claimer) registry.Workers {
	return &workers{
		handle:     h,
		claimer:    claimer,
		arrivals:   txn.NewBatcher(h, executeArrivals),
		stops:      txn.NewBatcher(h, executeStops),
		departures: txn.NewBatcher(h, executeDepartures),
	}
}

// newRequest checks a call.
func (w *workers) newRequest(ctx context.Context, op string, a registry.Attendance) (*workerRequest, error) {
	a.Scope = cmp.Or(a.Scope, countersign.DefaultScope())
	if err := txn.CheckCall(ctx, false, checkAttendance(a)); err != nil {
		return nil, err
	}
	return &workerRequest{Attendance: a, op: op, property: schema.WorkerProperty(a.Scope, a.Worker)}, nil
}

func checkAttendance(a registry.Attendance) error {
	if err := (occurrence.ExpireWorker{Scope: a.Scope, Worker: a.Worker}).Check(); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("stream", a.ID); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("process", cmp.Or(a.Process, "-")); err != nil {
		return err
	}
	return valid.Time("sent at", a.SentAt)
}

// Attend implements [registry.Workers].
func (w *workers) Attend(ctx context.Context, a registry.Attendance) error {
	r, err := w.newRequest(ctx, "attend", a)
	if err != nil {
		return err
	}
	ctx = runner.Urgent(ctx) // a worker that reconnects has only seconds
	if err := w.arrivals.Execute(ctx, r); err != nil {
		return err
	}
	w.sweep(ctx)
	return nil
}

// sweep deletes the abandoned rows of one page, so that they don't pile up in a store without retention. Each attendance adds at
// most one row, and can sweep many. After a pass, it does nothing for an hour.
func (w *workers) sweep(ctx context.Context) {
	if !w.sweeping.TryLock() {
		return
	}
	defer w.sweeping.Unlock()
	if time.Since(w.sweptAt) < registry.ConfirmInterval {
		return
	}
	next, err := Sweep(ctx, w.handle, w.sweptUntil)
	if err != nil {
		return // the next attendance tries again
	}
	w.sweptUntil = next
	if next == "" {
		w.sweptAt = time.Now()
	}
}

// Sweep deletes the abandoned ones in a page of the rows of workers. after is "" for the first page, and next for the last one.
func Sweep(ctx context.Context, h *txn.Handle, after string) (next string, err error) {
	now, err := h.DB.Now(ctx)
	if err != nil {
		return "", err
	}
	abandoned, next, err := jobqueue.FindAbandonedWorkers(ctx, h.DB, after, now)
	if err != nil || len(abandoned) == 0 {
		return next, err
	}
	return next, jobqueue.Change(ctx, h.DB, "sweep workers", func(ctx context.Context, tx driver.Tx) error {
		return jobqueue.DeleteAbandonedWorkers(ctx, tx, abandoned, now)
	})
}

// Confirm implements [registry.Workers].
func (w *workers) Confirm(ctx context.Context, open []registry.Attendance) error {
	requests := make([]*workerRequest, len(open))
	for i, a := range open {
		var err error
		requests[i], err = w.newRequest(ctx, "confirm workers", a)
		if err != nil {
			return err
		}
	}
	for some := range slices.Chunk(requests, confirmedAtOnce) {
		err := jobqueue.Change(ctx, w.handle.DB, some[0].op, func(ctx context.Context, tx driver.Tx) error { return confirm(ctx, tx, some) })
		if err != nil {
			return err
		}
	}
	return nil
}

func confirm(ctx context.Context, tx driver.Tx, requests []*workerRequest) error {
	stored, err := lockWorkers(ctx, tx, requests)
	if err != nil {
		return err
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	confirmed := map[string]schema.Worker{}
	for _, r := range requests {
		if worker, ok := withConfirmation(stored[r.property], r.Attendance, now); ok {
			stored[r.property] = worker
			confirmed[r.property] = worker
		}
	}
	return putWorkers(ctx, tx, confirmed)
}

// StopClaims implements [registry.Workers].
func (w *workers) StopClaims(ctx context.Context, a registry.Attendance) error {
	a.ID = "any" // the stop is for whichever stream the process has
	r, err := w.newRequest(ctx, "stop claims", a)
	if err != nil {
		return err
	}
	return w.stops.Execute(runner.Urgent(ctx), r) // a worker that stops waits only for seconds
}

// Leave implements [registry.Workers].
func (w *workers) Leave(ctx context.Context, a registry.Attendance) error {
	r, err := w.newRequest(ctx, "leave worker", a)
	if err != nil {
		return err
	}
	r.isLeaving = true
	return w.departures.Execute(ctx, r)
}

// ExpireAbsent implements [registry.Workers].
func (w *workers) ExpireAbsent(ctx context.Context, a registry.Attendance) (leases int, err error) {
	r, err := w.newRequest(ctx, "expire worker", a)
	if err != nil {
		return 0, err
	}
	if err := w.departures.Execute(ctx, r); err != nil {
		return 0, err
	}
	if r.hadJobs {
		w.handle.Changed(jobqueue.Notice(r.Scope.EventStore))
	}
	return r.leases, nil
}

// WatchCancellations implements [registry.Workers].
func (w *workers) WatchCancellations(ctx context.Context, eventStore string, found func([]registry.CancelledJob)) {
	eventStore = cmp.Or(eventStore, countersign.DefaultScope().EventStore)
	w.claimer.WatchCancellations(ctx, eventStore, found)
}

var leaseAt = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase at idempotency_id epoch worker"))

// FindLeases implements [registry.Workers]. No index has the workers, so it reads the names in all leases of the scope.
func (w *workers) FindLeases(ctx context.Context, scope countersign.Scope, worker string) ([]jobhost.Lease, error) {
	scope = cmp.Or(scope, countersign.DefaultScope())
	if err := txn.CheckCall(ctx, false, occurrence.ExpireWorker{Scope: scope, Worker: worker}.Check()); err != nil {
		return nil, err
	}
	known, err := jobqueue.ReadAll(ctx, w.handle.DB, scope)
	if err != nil || len(known.Triggers) == 0 {
		return nil, err
	}
	leased := table.Find(jobqueue.WorkersInPhase)
	for _, queueTrigger := range known.Triggers {
		leased.Add(queueTrigger.In(schema.Leased))
	}
	if err := w.handle.DB.Read(ctx, &leased.Read); err != nil {
		return nil, err
	}
	own := table.Find(leaseAt)
	for row := range leased.Each {
		if row.Worker == worker {
			own.Add(row)
		}
	}
	if own.LookUps.Len() == 0 {
		return nil, nil
	}
	if err := w.handle.DB.Read(ctx, &own.Read); err != nil {
		return nil, err
	}
	var leases []jobhost.Lease
	for row := range own.Each {
		if row.Phase != schema.Leased || row.Worker != worker { // since the first read
			continue
		}
		queue := known.Scopes[row.Queue]
		id := occurrence.ID(queue, row.Trigger, row.IdempotencyID)
		leases = append(leases, jobhost.Lease{Scope: queue, ID: id, Epoch: row.Epoch, Worker: worker, Number: row.Number})
	}
	return leases, nil
}
