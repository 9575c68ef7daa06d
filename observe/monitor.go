package observe

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/operating/storage"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

// DefaultInterval is the default of [Options].Interval.
const DefaultInterval = 15 * time.Second

const (
	answerTimeout = 10 * time.Second // of each request to the store
	longestWait   = time.Second      // of a caller for a new status

	// idleShare limits the load of a large store: after a read, the next one begins only after this many times its duration.
	idleShare = 20
	// longestPause caps that pause, because a read's duration includes any time for which the process was frozen.
	longestPause = 10 * time.Minute
)

// Store is what a [Monitor] reads. Every backend implements it.
//
// The monitor calls these methods of an adapter, and also ListSchedules, ListEvidence, ListRefusedDeliveries and
// ListErasures if it has them. Of a store that is built on package engine, it reads all queues together instead. So a
// wrapper can't hide any of them.
type Store interface {
	ListQueues(ctx context.Context) ([]countersign.Scope, error)
	ReadQueue(ctx context.Context, scope countersign.Scope) ([]occurrence.TriggerStatus, error)
	ReadBacklog(ctx context.Context) ([]relay.Backlog, error)
	CountEvidence(ctx context.Context) (map[ack.State]int, error)
	ListObservers(ctx context.Context) ([]eventlog.ObserverStatus, error)
}

// Options are the options of [New].
type Options struct {
	// Interval is the shortest time between the beginnings of two reads. 0 is DefaultInterval.
	Interval time.Duration
}

// A Monitor reads what waits in a store. Use one for each store, so that the health check and the metrics share its reads. It is
// safe for concurrent use.
type Monitor struct {
	// These are nil without a store.
	status  *reading[Status]
	storage *reading[ops.Storage]
	limits  *reading[[]ops.NamedLimit]

	processes registry.Processes // nil unless the store is built on the engine

	store        Store
	interval     time.Duration
	failingKinds *sync.Map // has a reading for each [Limits].FailedFlowsInARow in use
}

// New returns a monitor of a store.
func New(s Store, o Options) *Monitor {
	if s == nil {
		return &Monitor{}
	}
	interval := cmp.Or(max(o.Interval, 0), DefaultInterval)
	m := &Monitor{
		status:  newReading(interval, func() (Status, error) { return readStatus(s) }),
		limits:  newReading(interval, func() ([]ops.NamedLimit, error) { return readNamedLimits(s) }),
		storage: newReading(max(storageIntervals*interval, interval), func() (ops.Storage, error) { return readStorage(s) }), // the product can overflow

		store:        s,
		interval:     interval,
		failingKinds: &sync.Map{},
	}
	if p := port.Of(s); p != nil {
		m.processes = p.Processes()
	}
	return m
}

// A Status is what waits in a store.
type Status struct {
	ReadAt    time.Time // by the clock of this process
	Jobs      []Jobs
	Effects   []relay.Backlog
	Messages  map[ack.State]int // that need somebody's attention: see [ack.Operations]
	Observers []eventlog.ObserverStatus

	// Overview has the same by places, and also schedules, erasures and the ages of all. It leaves out gates at which nothing waits.
	Overview ops.Overview

	// WriteError is not nil while the store can't write, as on a full disk or a read-only server. A busy store is no such failure.
	//
	// It is the error of a small write that this process makes at least once a minute, while it runs a service of package app, a worker, a
	// relay, an observer or a consumer on the store. On Postgres and SQLite, it also reports any transaction that has
	// met a full disk within the last minute. The monitor itself never writes. The text can have names and addresses.
	WriteError error

	askedAt time.Time // when the store has told Overview.Now, by the clock of this process
}

// Now returns the store's present time: that of the read, plus the time that has passed since. Use it for ages, because the clock of
// this process can differ.
func (s Status) Now() time.Time {
	if s.askedAt.IsZero() {
		return time.Now()
	}
	return s.Overview.Now.Add(time.Since(s.askedAt))
}

// Jobs are the jobs of a trigger in one queue. The backends of this module leave completed and cancelled jobs out of Counts, because
// counting them takes long. [occurrence.Operations.ReadQueue] has these counts.
type Jobs struct {
	Queue countersign.Scope
	occurrence.TriggerStatus
}

// Status returns what waits in the store. If the last read is older than the interval, it reads the store again, and waits for
// that at most a second. If the read takes longer, you get the status before it, and the next caller gets the new one.
//
// If the store did not answer, the error is the store's. Don't change the status: others get the same one.
func (m *Monitor) Status(ctx context.Context) (Status, error) {
	if err := m.check(ctx); err != nil {
		return Status{}, err
	}
	status, err := m.status.get(ctx)
	if err == nil && m.processes != nil {
		status.WriteError = m.processes.WriteError() // the rest can be minutes old
	}
	return status, err
}

func (m *Monitor) check(ctx context.Context) error {
	switch {
	case m == nil || m.status == nil:
		return &countersign.MalformedError{Field: "monitor", Reason: "has no store: use observe.New"}
	case ctx == nil:
		return &countersign.MalformedError{Field: "context", Reason: "is nil"}
	}
	return nil
}

func readStatus(s Store) (Status, error) {
	if err := port.CheckWrapper(s); err != nil {
		return Status{}, err
	}
	began := time.Now()
	report, err := backlog.Read(context.Background(), s, backlog.Options{Timeout: answerTimeout})
	if err != nil {
		return Status{}, err
	}
	status := Status{ReadAt: began, Effects: report.Effects, Messages: report.Messages, Observers: report.Observers}
	for _, j := range report.Jobs {
		status.Jobs = append(status.Jobs, Jobs(j))
	}
	slices.SortFunc(report.Places, backlog.Compare)
	status.Overview = ops.Overview{Now: report.Now, Places: make([]ops.Place, len(report.Places))}
	for i, p := range report.Places {
		status.Overview.Places[i] = ops.Place(p)
	}
	status.askedAt = report.AskedAt
	return status, nil
}

// noAnswer is the error until the first read has ended.
type noAnswer struct{}

func (noAnswer) Error() string { return "observe: the store has not answered yet" }

func (noAnswer) Is(target error) bool { return target == countersign.ErrRetryable }

// NamedLimits returns what [ops.ReadNamedLimits] does, without the Keys. It works like [Monitor.Status], and reads the store only if
// somebody calls it. It finds no limits unless the store is a [store.Backend], or embeds one. Don't change the result: others get the
// same one.
func (m *Monitor) NamedLimits(ctx context.Context) ([]ops.NamedLimit, error) {
	if err := m.check(ctx); err != nil {
		return nil, err
	}
	return m.limits.get(ctx)
}

func readNamedLimits(s Store) ([]ops.NamedLimit, error) {
	db, isBackend := s.(store.Backend)
	if !isBackend {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), answerTimeout)
	defer cancel()
	all, err := ops.ReadNamedLimits(ctx, db, "")
	if errors.Is(err, errors.ErrUnsupported) {
		return nil, nil
	}
	for i := range all {
		all[i].Keys = nil // they can be personal data, and s can be a wrapper that hides some tenants
	}
	return all, err
}

// storageIntervals is how many of the monitor's intervals pass between two reads of the storage, which changes slowly.
const storageIntervals = 4

// Storage returns what [ops.ReadStorage] does. It works like [Monitor.Status], but reads the store only once in four intervals, and
// only if somebody calls it. If only the sizes can't be read, as while a table is locked, they are -1. Don't change the
// result: others get the same one.
func (m *Monitor) Storage(ctx context.Context) (ops.Storage, error) {
	if err := m.check(ctx); err != nil {
		return ops.Storage{}, err
	}
	return m.storage.get(ctx)
}

func readStorage(s Store) (ops.Storage, error) {
	ctx, cancel := context.WithTimeout(context.Background(), answerTimeout)
	defer cancel()
	report, err := storage.Read(ctx, s, storage.Options{})
	if err != nil {
		return ops.Storage{}, err
	}
	result := ops.Storage{Now: report.Now, OldSnapshot: (*ops.OldSnapshot)(report.OldSnapshot)}
	for _, k := range report.Kinds {
		result.Kinds = append(result.Kinds, ops.RecordKind(k))
	}
	return result, nil
}

// A reading is the latest result of a read of the store, which all callers share. It is safe for concurrent use.
type reading[T any] struct {
	read     func() (T, error)
	interval time.Duration

	mu     sync.Mutex
	done   chan struct{} // is closed when the present read has ended; nil if there is none
	next   time.Time     // no read begins before
	result T
	err    error
}

func newReading[T any](interval time.Duration, read func() (T, error)) *reading[T] {
	return &reading[T]{read: read, interval: interval, err: noAnswer{}}
}

// get begins a read if it is time, and waits for it at most longestWait.
func (r *reading[T]) get(ctx context.Context) (T, error) {
	r.mu.Lock()
	if r.done == nil && !time.Now().Before(r.next) {
		r.done = make(chan struct{})
		go r.refresh(r.done) // it goes on without this caller
	}
	done := r.done
	r.mu.Unlock()
	if done != nil {
		due, stopTimer := timer.Start(longestWait)
		defer stopTimer()
		select {
		case <-done:
		case <-due:
		case <-ctx.Done():
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.result, r.err
}

// refresh reads the store, and closes done.
func (r *reading[T]) refresh(done chan struct{}) {
	began := time.Now()
	result, err := r.read()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result, r.err, r.done = result, err, nil
	pause := r.interval
	if err == nil {
		pause = max(pause, min(idleShare*time.Since(began), longestPause))
	}
	r.next = began.Add(pause)
	close(done)
}
