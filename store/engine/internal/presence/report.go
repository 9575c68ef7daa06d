package presence

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

const (
	gathering    = 250 * time.Millisecond // lets runners that start together share a write, which comes after their first claims
	firstRetry   = 5 * time.Second        // after a write has failed; it doubles up to the usual interval
	writeTimeout = 10 * time.Second
	lastMoment   = time.Second // how long the database can hold up a runner that stops
)

// A Reporter implements [registry.Processes] for the runners of one store. Make it with [NewReporter].
type Reporter struct {
	db      driver.Driver
	watcher driver.WriteWatcher // can be nil
	changed chan struct{}       // has a value if the row is out of date
	turn    chan struct{}       // has a value while a call may write

	mu            sync.Mutex
	entries       map[*entry]bool
	name, version string // that the user has set
	writeErr      error  // see [Reporter.WriteError]

	// These belong to the call that has the turn.
	id         string // of the row; empty before the first write
	mayHaveRow bool
	hasSwept   bool
}

// An entry is one call of [Reporter.Report].
type entry struct {
	duty   registry.Duty
	worker string
}

// NewReporter returns a reporter without runners. watcher can be nil.
func NewReporter(db driver.Driver, watcher driver.WriteWatcher) *Reporter {
	return &Reporter{db: db, watcher: watcher, changed: make(chan struct{}, 1), turn: make(chan struct{}, 1), entries: map[*entry]bool{}}
}

// SetName implements [registry.Processes].
func (r *Reporter) SetName(name, version string) {
	r.change(func() {
		r.name = name
		r.version = version
	})
}

// change applies a change of what the row says, and reports whether it leaves no runner.
func (r *Reporter) change(apply func()) (isEmpty bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	apply()
	if len(r.entries) == 0 {
		r.writeErr = nil // no later write would clear it
	}
	select {
	case r.changed <- struct{}{}:
	default:
	}
	return len(r.entries) == 0
}

// Report implements [registry.Processes].
func (r *Reporter) Report(ctx context.Context, d registry.Duty, worker string) {
	// A write that is cancelled could still commit after the deletion, so it gets a moment to finish.
	writing, end := runner.WithGrace(ctx, lastMoment)
	defer end()
	own := &entry{duty: d, worker: worker}
	r.change(func() { r.entries[own] = true })
	select {
	case r.turn <- struct{}{}:
		r.keepWriting(ctx, writing)
		<-r.turn
	case <-ctx.Done():
	}
	wasLast := r.change(func() { delete(r.entries, own) })
	if wasLast {
		r.leave(writing)
	}
}

// keepWriting is steps 2 and 3. It returns when ctx ends.
func (r *Reporter) keepWriting(ctx, writing context.Context) {
	retry := firstRetry
	for pause := registry.ReportInterval; r.awaitWrite(ctx, pause); {
		err := r.write(writing)
		r.noteWrite(err)
		if err != nil {
			pause = retry
			retry = min(2*retry, registry.ReportInterval)
			continue
		}
		pause = registry.ReportInterval
		retry = firstRetry
		if !r.hasSwept {
			r.hasSwept = sweep(ctx, r.db) == nil
		}
	}
}

// WriteError implements [registry.Processes].
func (r *Reporter) WriteError() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.writeErr == nil && r.watcher != nil {
		return r.watcher.RecentWriteError()
	}
	return r.writeErr
}

func (r *Reporter) noteWrite(err error) {
	if !isFault(err) {
		err = nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.writeErr = err
}

// isFault reports whether the error of a write says that the store can't write.
func isFault(err error) bool {
	if readOnly, ok := errors.AsType[*store.ReadOnlyError](err); ok {
		return readOnly.Err != nil // otherwise the program has opened it for reading only
	}
	// A write that runs out of time may have waited for a lock or a connection: the busy timeout can be longer than writeTimeout.
	hasWaited := errors.Is(err, runner.ErrBusy) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)
	return err != nil && !hasWaited
}

// awaitWrite waits until the row has changed or the pause is over. It returns false if ctx has ended.
func (r *Reporter) awaitWrite(ctx context.Context, pause time.Duration) bool {
	due, stopTimer := timer.Start(pause)
	defer stopTimer()
	select {
	case <-r.changed:
		_ = runner.Sleep(ctx, gathering)
	case <-due:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// describe returns what the row must say now, or nil if no runner has a duty.
func (r *Reporter) describe() *schema.Process {
	process := identify()
	r.mu.Lock()
	defer r.mu.Unlock()
	select {
	case <-r.changed:
	default:
	}
	process.Name = cmp.Or(r.name, process.Name)
	process.Version = cmp.Or(r.version, process.Version)
	entries := slices.DeleteFunc(slices.Collect(maps.Keys(r.entries)), func(e *entry) bool { return e.duty.Kind == "" })
	if len(entries) == 0 {
		return nil
	}
	process.Duties = dutiesOf(entries)
	process.Workers, process.HasMoreWorkers = workersOf(entries)
	return &process
}

func (r *Reporter) write(ctx context.Context) error {
	if r.id == "" {
		r.id = rand.Text()
	}
	worker := schema.Worker{Process: r.describe()}
	isListed := worker.Process != nil
	r.mayHaveRow = r.mayHaveRow || isListed
	return transact(ctx, r.db, func(ctx context.Context, tx driver.Tx) error {
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		row := worker.Seen(countersign.Scope{}, r.id, now).Row()
		if err := tx.Write(ctx, table.Put(schema.PropertyTable, row).Write); err != nil || isListed {
			return err
		}
		return tx.Write(ctx, table.Delete(schema.PropertyTable, row).Write) // deleting alone would write nothing to the disk
	})
}

// leave deletes the row. If another runner has begun meanwhile, it has the turn already, or writes the row again.
func (r *Reporter) leave(ctx context.Context) {
	select {
	case r.turn <- struct{}{}:
		defer func() { <-r.turn }()
	default:
		return
	}
	if r.mayHaveRow {
		row := schema.PropertyRow{Name: schema.WorkerProperty(countersign.Scope{}, r.id)}
		r.mayHaveRow = deleteRows(ctx, r.db, row) != nil
	}
}

func deleteRows(ctx context.Context, db driver.Driver, rows ...schema.PropertyRow) error {
	return transact(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		return tx.Write(ctx, table.Delete(schema.PropertyTable, rows...).Write)
	})
}

func transact(ctx context.Context, db driver.Driver, body func(context.Context, driver.Tx) error) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	return txn.Run(ctx, db, body, func(unknown error) error { return unknown })
}

const (
	mostDutyBytes = 8 << 10 // about how much of a row the duties can take
	dutyOverhead  = 64      // of the JSON around the texts of a duty
	nameOverhead  = 3       // likewise, of a name
	mostWorkers   = 32      // whose names a row has
)

// instance tells this process from others with its host and its process id, which containers can share. It never changes.
var instance = rand.Text()

// identify returns what the operating system and the build say about this process.
func identify() schema.Process {
	o := registry.OwnOrigin()
	return schema.Process{Instance: instance, Name: o.Program, Host: o.Host, PID: o.PID, Version: o.Version, Library: o.Library}
}

func dutiesOf(entries []*entry) []schema.Duty {
	duties := make([]registry.Duty, len(entries))
	for i, e := range entries {
		duties[i] = e.duty
	}
	return Encode(duties...)
}

// workersOf returns the first names under which the runners lease jobs.
func workersOf(entries []*entry) (names []string, hasMore bool) {
	for _, e := range entries {
		if e.worker != "" {
			names = append(names, e.worker)
		}
	}
	slices.Sort(names)
	return names[:min(len(names), mostWorkers)], len(names) > mostWorkers
}

// Encode returns duties as a row has them: merged, and cut to a limited size. What does not fit is replaced by a partial duty.
func Encode(duties ...registry.Duty) []schema.Duty {
	var stored []schema.Duty
	var omitted []registry.DutyKind
	room := mostDutyBytes
	for _, d := range registry.MergeDuties(duties) {
		room -= dutyOverhead + len(d.Scope.EventStore) + len(d.Scope.Namespace) + len(d.Sequence)
		if room < 0 {
			omitted = append(omitted, d.Kind)
			continue
		}
		for i, name := range d.Names {
			room -= nameOverhead + len(name)
			if room < 0 {
				d.Names = d.Names[:i]
				d.IsPartial = true
				break
			}
		}
		stored = append(stored, schema.EncodeDuty(d))
	}
	for _, kind := range slices.Compact(omitted) {
		stored = append(stored, schema.Duty{Kind: kind, IsPartial: true})
	}
	return stored
}

const (
	mostSilent    = 100 // processes whose rows are kept
	deletedAtOnce = 250
)

// sweep deletes the rows of processes that are abandoned, and of silent ones those that are not among the latest.
func sweep(ctx context.Context, db driver.Driver) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	now, err := db.Now(ctx)
	if err != nil {
		return err
	}
	var silent []schema.Worker
	var doomed []string
	err = jobqueue.EachWorkerPage(ctx, db, schema.ProcessesPrefix(), func(rows []schema.PropertyRow) error {
		for _, row := range rows {
			switch w := schema.DecodeWorker(row.Value); {
			case w.IsAbandoned(now):
				doomed = append(doomed, row.Name)
			case w.IsSilent(now):
				silent = append(silent, w)
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	slices.SortFunc(silent, func(a, b schema.Worker) int { return b.SeenAt.Compare(a.SeenAt) })
	for _, w := range silent[min(len(silent), mostSilent):] {
		doomed = append(doomed, schema.WorkerProperty(w.Scope(), w.Name))
	}
	slices.Sort(doomed) // processes that start together lock the rows in one order
	for names := range slices.Chunk(doomed, deletedAtOnce) {
		rows := make([]schema.PropertyRow, len(names))
		for i, name := range names {
			rows[i].Name = name
		}
		if err := deleteRows(ctx, db, rows...); err != nil {
			return err
		}
	}
	return nil
}
