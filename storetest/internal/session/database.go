package storetest

import (
	"context"
	"sync"

	"github.com/countersign/countersign/store"
)

// database is a fresh database of the store under test, with the handles that the case has opened.
type database struct {
	t       T
	h       Harness
	open    Opener
	clock   *testClock
	limits  triggerLimits // only for a backend without occurrence.Operations
	mu      sync.Mutex
	handles []*handle
}

// handle is one open handle, or a transaction. It has the interfaces that the backend implements.
// The others are nil.
type handle struct {
	store.Store
	store.EventStore
	store.ObserverStore
	store.ReceiptStore
	store.TriggerStore
	store.OccurrenceQueue
	store.OccurrenceOperations
	store.OccurrenceSchedules
	store.EffectStore
	store.EffectOperations
	store.ProjectionStore
	store.EvidenceLedger
	store.EvidenceOperations
	store.OwnerOperations
	store.AuditStore
	store.AnswerStore
	backend Backend // nil for a transaction
	met     needSet // the interfaces of backend
}

// handleOf returns a transaction as a handle.
func handleOf(tx store.Backend) *handle {
	return &handle{Store: tx, EventStore: tx, ObserverStore: tx, ReceiptStore: tx, TriggerStore: tx, OccurrenceQueue: tx, OccurrenceOperations: tx, OccurrenceSchedules: tx, EffectStore: tx, EffectOperations: tx, ProjectionStore: tx, EvidenceLedger: tx, EvidenceOperations: tx, OwnerOperations: tx, AuditStore: tx, AnswerStore: tx}
}

func newDatabase(t T, h Harness) *database {
	t.Helper()
	if h.New == nil {
		t.Fatalf("Harness.New is nil")
	}
	d := &database{t: t, h: h, open: h.New(t), clock: newClock()}
	t.Cleanup(func() { _ = d.close() })
	return d
}

// handle opens another handle, as another process would.
func (d *database) handle() *handle {
	d.t.Helper()
	return d.handleWith(OpenOptions{})
}

func (d *database) handleWith(o OpenOptions) *handle {
	d.t.Helper()
	hd, err := d.openHandle(d.t.Context(), o)
	if err != nil {
		failToOpen(d.t, err)
	}
	return hd
}

func failToOpen(t T, err error) {
	t.Helper()
	t.Fatalf("open: %v\n%sthe harness can't reach its database, or can't open it a second time.", err, causeLabel)
}

// openHandle is like handle, but returns the error. It may be called from any goroutine.
func (d *database) openHandle(ctx context.Context, o OpenOptions) (*handle, error) {
	if o.Clock == nil {
		o.Clock = d.clock
	}
	b, err := d.open(ctx, o)
	if err != nil {
		return nil, err
	}
	hd := newHandle(b)
	if hd.met[needQueue] && !hd.met[needQueueOperations] {
		hd.OccurrenceQueue = limitedQueue{hd.OccurrenceQueue, &d.limits}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.handles = append(d.handles, hd)
	return hd, nil
}

func newHandle(b Backend) *handle {
	hd := &handle{backend: b, met: interfacesOf(b)}
	hd.Store, _ = b.(store.Store)
	hd.OwnerOperations, _ = b.(store.OwnerOperations)
	hd.AuditStore, _ = b.(store.AuditStore)
	hd.AnswerStore, _ = b.(store.AnswerStore)
	hd.EventStore, _ = b.(store.EventStore)
	hd.ObserverStore, _ = b.(store.ObserverStore)
	hd.ReceiptStore, _ = b.(store.ReceiptStore)
	hd.TriggerStore, _ = b.(store.TriggerStore)
	hd.OccurrenceQueue, _ = b.(store.OccurrenceQueue)
	hd.OccurrenceOperations, _ = b.(store.OccurrenceOperations)
	hd.OccurrenceSchedules, _ = b.(store.OccurrenceSchedules)
	hd.EffectStore, _ = b.(store.EffectStore)
	hd.EffectOperations, _ = b.(store.EffectOperations)
	hd.ProjectionStore, _ = b.(store.ProjectionStore)
	hd.EvidenceLedger, _ = b.(store.EvidenceLedger)
	hd.EvidenceOperations, _ = b.(store.EvidenceOperations)
	return hd
}

// pool opens handles until there are two, and assigns one of them to client i. So goroutines act as
// several processes.
func (d *database) pool() func(i int) *handle {
	d.t.Helper()
	for len(d.handles) < 2 {
		d.handle()
	}
	handles := d.handles
	return func(i int) *handle { return handles[i%len(handles)] }
}

// close closes all handles, as if their processes had ended.
func (d *database) close() (err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, hd := range d.handles {
		if e := hd.backend.Close(); e != nil {
			err = e
		}
	}
	d.handles = nil
	return err
}
