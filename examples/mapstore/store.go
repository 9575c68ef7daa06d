// Package mapstore is an adapter of one interface, [store.Store], on Go's maps. It shows how little an adapter of your own needs:
// package rules decides what each request does, and the adapter only locks, reads and writes. Its test runs the conformance suite.
//
// The guide is docs/core/backends.md. For a complete backend in memory, use package store/memory.
package mapstore

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/store"
)

// A Database stands for the file or the server, which outlives its handles. The zero value is empty.
type Database struct {
	mu     sync.Mutex // stands for a transaction
	owners map[string]*owner
}

// An owner has all records of one durable owner.
type owner struct {
	rules.Slice // its head, inbox, outbox and receipts

	history  []durable.Record
	snapshot *durable.Record
}

// A Store is one process's handle on a database. It is safe for concurrent use.
type Store struct {
	db       *Database
	now      func() time.Time
	isClosed atomic.Bool
}

var _ store.Store = (*Store)(nil)

// Open returns a new handle. With a nil clock, it uses the real time.
func (d *Database) Open(clock countersign.Clock) *Store {
	if clock == nil {
		return &Store{db: d, now: time.Now}
	}
	return &Store{db: d, now: clock.Now}
}

// Close makes all later requests fail.
func (s *Store) Close() error {
	s.isClosed.Store(true)
	return nil
}

// A request can say whether it is malformed.
type request interface{ Check() error }

// transact makes the checks that every request needs, and then calls body under the lock.
func (s *Store) transact(ctx context.Context, req request, body func() error) error {
	if err := req.Check(); err != nil {
		return err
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

// decide asks a rule what a request does to an owner, and stores that.
func decide[R request](ctx context.Context, s *Store, id string, req R, rule func(rules.Slice, R) (rules.Plan, error)) (rules.Plan, error) {
	var plan rules.Plan
	err := s.transact(ctx, req, func() (err error) {
		o := s.db.owners[id]
		if o == nil {
			o = &owner{}
		}
		o.Now = s.now()
		plan, err = rule(o.Slice, req)
		if err == nil && plan.Writes {
			s.db.write(id, o, plan)
		}
		return err
	})
	return plan, err
}

func (d *Database) write(id string, o *owner, plan rules.Plan) {
	o.Apply(plan)
	o.history = append(o.history, plan.Events...)
	if plan.Snapshot != nil {
		o.snapshot = plan.Snapshot
	}
	if d.owners == nil {
		d.owners = map[string]*owner{}
	}
	d.owners[id] = o
}

// CreateOwner implements [store.Store].
func (s *Store) CreateOwner(ctx context.Context, req durable.CreateOwner) (durable.Head, error) {
	plan, err := decide(ctx, s, req.Owner, req, rules.DecideCreate)
	return plan.Head, err
}

// AdvanceFence implements [store.Store].
func (s *Store) AdvanceFence(ctx context.Context, req durable.AdvanceFence) (durable.Head, error) {
	plan, err := decide(ctx, s, req.Owner, req, rules.DecideFence)
	return plan.Head, err
}

// CommitOwner implements [store.Store].
func (s *Store) CommitOwner(ctx context.Context, req durable.Commit) (durable.Committed, error) {
	req = req.Clone() // the caller may reuse its slices
	plan, err := decide(ctx, s, req.Owner, req, rules.DecideCommit)
	return durable.Committed{Through: plan.Through, Duplicate: plan.Duplicate}, err
}

// RecordReceipt implements [store.Store].
func (s *Store) RecordReceipt(ctx context.Context, req durable.RecordReceipt) (durable.ReceiptRecorded, error) {
	req.Receipt.Payload = req.Receipt.Payload.Clone()
	plan, err := decide(ctx, s, req.Owner, req, rules.DecideReceipt)
	return durable.ReceiptRecorded{RecordedAt: plan.Through, Fence: plan.Fence, Duplicate: plan.Duplicate}, err
}
