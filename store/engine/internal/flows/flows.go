// Package flows stores flows: see package flowstore for the format and the requests.
//
// # Invariants
//
//   - Each change of a history is made under the lock of its job's row. So a flow can't begin to wait beside a signal, a cancellation
//     or the end of a child: whichever comes second sees the first.
//   - A child ends in the transaction that gives its parent a copy of the outcome. A parent that still has no copy of a child whose
//     job has ended knows that the child was ended without undoing.
//   - The work of a request does not grow with the history. Only an operator's outcome reads all of it.
package flows

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/group"
)

// A flowStore implements [flowstore.Store].
type flowStore struct {
	handle  *txn.Handle
	batcher txn.Executor
	ends    *Ends
}

// New returns the flows of a handle.
func New(h *txn.Handle, ends *Ends) flowstore.Store {
	execute := func(ctx context.Context, tx driver.Tx, requests []*request) error {
		return newBatch(h.Rows, h.MaxDeletes > 0).execute(ctx, tx, requests)
	}
	return &flowStore{handle: h, batcher: txn.NewBatcher(h, execute), ends: ends}
}

// An operation is what a request does in a [batch].
type operation interface {
	// ask tells the batch what to lock and read.
	ask(b *batch)
	// decide changes the batch. After an error it has changed nothing.
	decide(b *batch) error
}

// A request is an operation that can share a transaction with others.
type request struct {
	group.Ticket
	txn.Outcome
	operation

	scope   countersign.Scope
	job     string
	bytes   int
	notices []string // for this process, after the commit
	ended   []endedFlow
}

type endedFlow struct {
	job string
	end flowstore.End
}

// Partition implements [txn.Request].
func (r *request) Partition() string {
	return txn.NamespacePartition(countersign.Namespace{EventStore: r.scope.EventStore, Name: r.scope.Namespace})
}

// LockName implements [txn.Request].
func (r *request) LockName() string { return r.job }

// Bytes implements [group.Member].
func (r *request) Bytes() int { return r.bytes }

// UnknownOutcome implements [group.Member].
func (r *request) UnknownOutcome(err error) error {
	return &occurrence.UnknownOutcomeError{Op: "flow", Err: err}
}

// execute carries out a request. After an error, a batch may still use its operation.
func (s *flowStore) execute(ctx context.Context, r *request) error {
	if err := s.batcher.Execute(ctx, r); err != nil {
		return err
	}
	for _, notice := range r.notices {
		s.handle.Changed(notice)
	}
	for _, e := range r.ended {
		if s.handle.Joined { // it can still be rolled back
			s.handle.Changed(EndNotice(e.job))
		} else {
			s.ends.noteEnd(e.job, e.end)
		}
	}
	return nil
}
