package storetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
)

// random/transactions_follow_the_contract sends most transactions. These cases are about those who
// are inside and outside of one at the same time.
var transactionCases = []Case{
	{Group: "transactions", Name: "show_nothing_before_the_commit", Needs: []Need{NeedTransactions, needWrites}, Run: readOutside},
	{Group: "transactions", Name: "are_rolled_back_by_a_panic", Needs: []Need{NeedTransactions, needWrites}, Run: panicInside},
	{Group: "transactions", Name: "write_nothing_after_their_end", Needs: []Need{NeedTransactions, needWrites}, Run: writeAfterTheEnd},
	{Group: "transactions", Name: "do_not_wait_for_themselves", Needs: []Need{NeedTransactions, needWrites}, Run: callFromInside},
	{Group: "transactions", Name: "of_others_are_waited_for_until_the_context_ends", Needs: []Need{NeedTransactions, anyOf(NeedOwners, NeedEvents)}, Run: waitForOthers},
	{Group: "transactions", Name: "say_what_became_of_their_commit", Needs: []Need{NeedTransactions, needWrites, NeedFaults}, Run: failCommits},
}

// failCommits opens a handle whose commits fail, or whose answers are lost. Then all its calls fail.
func failCommits(t T, h Harness) {
	s := newSession(t, h)
	s.prepareWrites()
	var faults commitFaults
	faulty := s.db.handleWith(OpenOptions{Faults: faults.ask})
	try := func(id string) (after *model, err error) {
		on := *s
		on.store = faulty
		err = on.atomically(func(tx *session) error {
			for _, req := range tx.writes(id) {
				tx.exchange(req)
			}
			after = tx.model
			return nil
		})
		if n := faults.asked(); n != 1 {
			t.Errorf("Faults.Commit must be called once, before the transaction of InTx or Atomically is committed. It was called %d times", n)
		}
		return after, err
	}

	refused := &store.UnavailableError{Reason: "the case has made the commit fail"}
	faults.set(refused, nil, nil)
	if _, err := try("refused"); !errors.Is(err, refused) {
		t.Errorf("the commit has failed with %q, and the transaction returned %v", refused, err)
	}
	s.compareAll() // nothing is written

	lost := errors.New("the case has lost the answer to the commit")
	faults.set(nil, lost, nil)
	after, err := try("lost")
	if _, unknown := errors.AsType[*durable.UnknownOutcomeError](err); !unknown || !errors.Is(err, lost) {
		t.Errorf("the answer to a commit was lost: want a *durable.UnknownOutcomeError with the cause %q, got %v", lost, err)
	}
	s.model = after // it was committed
	s.compareAll()

	for _, req := range s.writes("alone") {
		faults.set(nil, lost, nil)
		s.settle(req, ask(t.Context(), faulty, clone(req)))
		if faults.asked() == 0 {
			s.failf(req, "Faults.Commit was not called: pass Faults.Wrap(driver) to engine.New")
		}
	}

	s.failOptimisticCommits(faulty, &faults, refused, nil)
	s.failOptimisticCommits(faulty, &faults, nil, lost)

	away := &store.UnavailableError{Reason: "the case has made the server unreachable"}
	faults.set(nil, nil, away)
	for _, req := range s.model.readsFor(s.met) {
		if got := ask(t.Context(), faulty, clone(req)); !errors.Is(got.err, countersign.ErrRetryable) {
			s.failf(req, "Faults.Call has returned %q: want this error, got %s\n%sa read drops its error, and seems to find nothing.", away, got, causeLabel)
		}
	}

	dead := fmt.Errorf("the case has killed the process: %w", countersign.ErrClosed)
	faults.set(nil, nil, dead)
	for _, req := range append(s.model.readsFor(s.met), s.writes("dead")...) {
		if got := ask(t.Context(), faulty, clone(req)); !errors.Is(got.err, countersign.ErrClosed) {
			s.failf(req, "Faults.Call has returned %q: want this error, got %s", dead, got)
		}
	}
	s.compareAll()
}

// failOptimisticCommits lets a commit fail after the handle has written to the same rows. A store
// on a server then writes without reading first.
func (s *session) failOptimisticCommits(faulty *handle, faults *commitFaults, refused, lost error) {
	s.Helper()
	on := *s
	on.store = faulty
	fault := cmp.Or(refused, lost)
	for kind := range s.writes("count") {
		faults.set(nil, nil, nil)
		for n := range 3 { // after a wrong guess, the engine reads twice before it guesses again
			on.send(accepted, on.writes(fmt.Sprint(n, " before ", fault))[kind])
		}
		faults.set(refused, lost, nil)
		req := on.writes(fault.Error())[kind]
		got := ask(s.Context(), faulty, clone(req))
		if !errors.Is(got.err, fault) {
			s.failf(req, "want the error %q, got %s", fault, got)
		}
		faults.set(nil, nil, nil)
		on.settle(req, got)
	}
	on.store = s.store
	*s = on
}

// readOutside reads through another handle while a transaction is open.
func readOutside(t T, h Harness) {
	s := newSession(t, h)
	all := s.samples()
	outside := *s
	outside.store = s.db.handle()
	err := s.atomically(func(tx *session) error {
		for _, req := range all {
			switch req.(type) {
			case transaction, eventlog.AwaitEvents, countersign.Namespace:
				continue
			}
			s.model.name(req) // so that compareAll looks for what it has written
			tx.exchange(req)
		}
		tx.compareAll()
		outside.compareAll()
		return nil
	})
	if err != nil {
		t.Fatalf("Atomically: %v", err)
	}
	outside.model = s.model
	outside.compareAll()
}

func panicInside(t T, h Harness) {
	s := newSession(t, h)
	s.prepareWrites()
	for _, value := range []any{"a string", errBody} {
		got := func() (p any) {
			defer func() { p = recover() }()
			err := s.atomically(func(tx *session) error {
				for _, req := range tx.writes("m") {
					tx.exchange(req)
				}
				panic(value)
			})
			t.Errorf("Atomically returned %v after its body panicked", err)
			return nil
		}()
		if got != value {
			t.Errorf("Atomically must pass on the panic value %v of its body, got %v", value, got)
		}
	}
	for _, req := range s.writes("m") {
		s.model.name(req)
	}
	s.compareAll()
	for _, req := range s.writes("m") {
		s.exchange(req)
	}
}

// callFromInside calls the backend itself from the body of a transaction, with the body's context. A
// call that would have to wait for the transaction must be refused.
func callFromInside(t T, h Harness) {
	s := newSession(t, h)
	s.prepareWrites()
	err := s.atomically(func(tx *session) error {
		for _, req := range tx.writes("inside") {
			tx.exchange(req)
		}
		all := s.writes("from inside")
		if s.has.Owners {
			all = append(all, durable.AdvanceFence{Owner: "orders", Fence: firstFence + 1})
		}
		for _, req := range all {
			got := requireReturn(t, "a call on the backend, inside of a transaction", func() answer { return ask(tx.Context(), s.store, req) })
			if !errors.Is(got.err, store.ErrNestedTransaction) || !errors.Is(got.err, countersign.ErrRefused) {
				s.failf(req, "on the backend, inside of a transaction: want %q, got %s", store.ErrNestedTransaction, got)
			}
		}
		if s.has.Events {
			next := uint64(len(tx.model.events[orders]))
			got := requireReturn(t, "AwaitEvents inside of a transaction", func() answer { return ask(tx.Context(), tx.store, eventlog.AwaitEvents{Sequence: orders, From: next}) })
			if !errors.Is(got.err, store.ErrNestedTransaction) {
				t.Errorf("AwaitEvents inside of a transaction: want %q, got %s", store.ErrNestedTransaction, got)
			}
		}
		for _, req := range tx.writes("still inside") {
			tx.exchange(req)
		}
		return nil
	})
	if err != nil {
		t.Fatalf("Atomically: %v", err)
	}
	s.compareAll()
}

// waitForOthers sends writes while another transaction has written to the same owner and sequence.
// Their context ends soon, and they must return while the other transaction is still open.
func waitForOthers(t T, h Harness) {
	s := newSession(t, h)
	s.prepareWrites()
	n := len(s.writes("count"))
	for i := range n {
		req := s.writes("waiting")[i]
		_, isJob := req.(occurrence.RecordOccurrences)
		_, isEffect := req.(receipt.AppendWithReceipt)
		if isJob || (isEffect && !s.has.Events) {
			continue // jobs and bare receipts with different ids need not wait for each other
		}
		held := transaction{Requests: s.writes("held"), RollBack: true}
		locked, leave, left := make(chan struct{}), make(chan struct{}), make(chan error, 1)
		go func() {
			defer failOnPanic(t)
			ready := locked
			left <- s.store.backend.(store.Transactor).Atomically(context.WithoutCancel(t.Context()), func(ctx context.Context, tx store.Backend) error {
				for _, one := range held.Requests {
					if a := ask(ctx, handleOf(tx), clone(one)); a.err != nil {
						return a.err
					}
				}
				if ready != nil { // the body may run again
					close(ready)
					ready = nil
				}
				<-leave
				return errBody
			})
		}()
		select {
		case <-locked:
		case err := <-left:
			t.Fatalf("Atomically returned before its body had finished: %v", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		got := requireReturn(t, "a write whose context had ended, while another transaction was open,", func() answer { return ask(ctx, s.store, clone(req)) })
		cancel()
		close(leave)
		if err := <-left; !errors.Is(err, errBody) {
			t.Fatalf("Atomically must return the error of its body, got %v", err)
		}
		if got.err == nil || errors.Is(got.err, countersign.ErrRetryable) && !errors.Is(got.err, context.DeadlineExceeded) {
			s.failf(req, "while another transaction was open: want %q, got %s", context.DeadlineExceeded, got)
		}
		s.settle(req, got)
	}
	s.compareAll()
}
