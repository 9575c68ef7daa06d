// Package mapstore is an adapter of the three narrow interfaces on Go's maps: [store.Store] in owners.go, [store.ReceiptStore] in
// receipts.go, and [store.OccurrenceQueue] in queue.go. It shows how little an adapter of your own needs: the packages named rules
// decide what each request does, and the adapter only locks, reads and writes. Its test runs the conformance suite.
//
// The guide is docs/core/backends.md. For a complete backend in memory, use package store/memory.
package mapstore

import (
	"context"
	"crypto/rand"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
)

// A Database stands for the file or the server, which outlives its handles. The zero value is empty.
type Database struct {
	mu sync.Mutex // stands for a transaction
	id string     // differs between databases; empty until the first Open

	owners   map[string]*owner
	receipts map[receipt.Key]receipt.Receipt

	triggers      map[string][]trigger.Definition // all revisions by event store, ordered by id and then by revision
	jobs          map[string]rules.Item           // by id
	triggerStates map[rules.TriggerKey]rules.TriggerState
}

// A Store is one process's handle on a database. It is safe for concurrent use.
type Store struct {
	db       *Database
	clock    func() time.Time
	isClosed atomic.Bool
}

// Open returns a new handle. With a nil clock, it uses the real time.
func (d *Database) Open(clock countersign.Clock) *Store {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.id == "" {
		d.create()
	}
	if clock == nil {
		return &Store{db: d, clock: time.Now}
	}
	return &Store{db: d, clock: clock.Now}
}

// create stands for the creation of the tables.
func (d *Database) create() {
	d.id = rand.Text()
	d.owners = map[string]*owner{}
	d.receipts = map[receipt.Key]receipt.Receipt{}
	d.triggers = map[string][]trigger.Definition{}
	d.jobs = map[string]rules.Item{}
	d.triggerStates = map[rules.TriggerKey]rules.TriggerState{}
}

// Close makes all later requests fail.
func (s *Store) Close() error {
	s.isClosed.Store(true)
	return nil
}

// now returns the store's time.
func (s *Store) now() time.Time { return s.clock().UTC().Truncate(time.Microsecond) }

// A request can say whether it is malformed.
type request interface{ Check() error }

// transact makes the checks that every request needs, and then calls body under the lock. refusal is the result of the request's check.
func (s *Store) transact(ctx context.Context, refusal error, body func() error) error {
	if refusal != nil {
		return refusal
	}
	if err := store.CheckContext(ctx); err != nil {
		return err
	}
	if s.isClosed.Load() {
		return store.ErrClosed
	}
	s.db.mu.Lock()
	defer s.db.mu.Unlock()
	return body()
}
