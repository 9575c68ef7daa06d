// Package flows stores flows: see package flowstore for the format and the requests.
//
// # Invariants
//
//   - Each change of a history is made under the lock of its job's row. So a flow can't begin to wait beside a signal, a cancellation
//     or the end of a child: whichever comes second sees the first.
//   - A child ends in the transaction that gives its parent a copy of the outcome. A parent that still has no copy of a child whose
//     job has ended knows that the child was ended without undoing, unless the step says that its result was omitted.
//   - A flow that fails or is cancelled gets its clean-up in the same transaction: see [batch.newCleanUps].
//   - A flow that ends with unread signals is listed in the same transaction: see unread.go.
//   - The work of a request does not grow with the history. That of the current round is read only for a user's cancellation, for
//     operators, for a signal that a wait closes, for the timeout of that wait, for an overlooked signal, at the end of a round, and at
//     an end with signals that were not taken. Nothing grows with the number of rounds: see [roundRead].
package flows

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A flowStore implements [flowstore.Store].
type flowStore struct {
	handle   *txn.Handle
	ends     *Ends
	submit   Submit
	reporter *Reporter
	own      *OwnCancels
}

// A Submit has [Execute] carry out a request in the next transaction of the queues, and returns its verdict after the commit. So the
// starts, steps and ends of flows share their commits.
type Submit func(ctx context.Context, scope countersign.Scope, job string, r Request) error

// New returns the flows of a handle. If it were inlined, its callers would compile the tables of a batch again.
//
//go:noinline
func New(h *txn.Handle, ends *Ends, reporter *Reporter, own *OwnCancels, submit Submit) flowstore.Store {
	return &flowStore{handle: h, ends: ends, reporter: reporter, own: own, submit: submit}
}

// An operation is what a request does in a [batch].
type operation interface {
	// ask tells the batch what to lock and read.
	ask(b *batch)
	// decide changes the batch. After an error it has changed nothing.
	decide(b *batch) error
}

// A historyReader is an operation that sometimes needs the whole history of a flow.
type historyReader interface {
	// askAgain follows the read of what ask has asked for. It can call [openFlow.askForHistory].
	askAgain(b *batch)
}

// A Request is an operation that can share a transaction with others. It is an interface, because users' packages can reach the
// queues' requests, and would compile the tables of a batch again: see package table.
type Request interface {
	// Bytes returns the size of its values.
	Bytes() int
	// Decided returns what the last [Execute] has made of it.
	Decided() txn.Outcome
}

type request struct {
	scope countersign.Scope
	job   string
	bytes int

	txn.Outcome

	operation
	hasSlowDrops bool // see [erasure.FindDrops]

	// These are for this process, after the commit.
	notices   []string
	mustHurry bool
	ended     []endedFlow
	unread    []Report
}

func (r *request) Bytes() int { return r.bytes }

func (r *request) Decided() txn.Outcome { return r.Outcome }

type endedFlow struct {
	eventStore string
	job        string
	end        flowstore.End
}

// Execute is a [txn.ExecuteFunc].
func Execute(ctx context.Context, tx driver.Tx, rows *txn.RowCache, submitted []Request) error {
	if len(submitted) == 0 {
		return nil
	}
	requests := make([]*request, len(submitted))
	for i, r := range submitted {
		requests[i] = r.(*request) //nolint:forcetypeassert // there is no other
	}
	return newBatch(rows, requests[0].hasSlowDrops).execute(ctx, tx, requests)
}

// execute carries out a request. After an error, a batch may still use its operation.
func (s *flowStore) execute(ctx context.Context, r *request) error {
	r.hasSlowDrops = s.handle.MaxDeletes > 0
	if err := s.submit(ctx, r.scope, r.job, r); err != nil {
		return err
	}
	for _, notice := range r.notices {
		s.handle.Changed(notice)
	}
	if r.mustHurry {
		s.handle.Changed(jobqueue.HurryNotice(r.scope.EventStore))
	}
	s.reporter.Add(ctx, s.handle, r.unread)
	for _, e := range r.ended {
		s.handle.Changed(jobqueue.Notice(e.eventStore)) // its place among the concurrency is free
		if s.handle.Joined {                            // it can still be rolled back
			s.handle.Changed(EndNotice(e.job))
		} else {
			s.ends.noteEnd(e.job, e.end)
		}
	}
	return nil
}
