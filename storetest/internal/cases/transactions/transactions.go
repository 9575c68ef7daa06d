package transactions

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
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// Cases are about those who are inside and outside of a transaction at the same time. Most transactions are sent by
// random/transactions_follow_the_contract.
var Cases = []suite.Case{
	{Group: "transactions", Name: "show_nothing_before_the_commit", Needs: []suite.Need{suite.NeedTransactions, suite.NeedWrites}, Run: readOutside},
	{Group: "transactions", Name: "are_rolled_back_by_a_panic", Needs: []suite.Need{suite.NeedTransactions, suite.NeedWrites}, Run: panicInside},
	{Group: "transactions", Name: "write_nothing_after_their_end", Needs: []suite.Need{suite.NeedTransactions, suite.NeedWrites}, Run: writeAfterTheEnd},
	{Group: "transactions", Name: "do_not_wait_for_themselves", Needs: []suite.Need{suite.NeedTransactions, suite.NeedWrites}, Run: callFromInside},
	{Group: "transactions", Name: "of_others_are_waited_for_until_the_context_ends", Needs: []suite.Need{suite.NeedTransactions, suite.AnyOf(suite.NeedOwners, suite.NeedEvents)}, Run: waitForOthers},
	{Group: "transactions", Name: "say_what_became_of_their_commit", Needs: []suite.Need{suite.NeedTransactions, suite.NeedWrites, suite.NeedFaults}, Run: failCommits},
}

// failCommits opens a handle whose commits fail, or whose answers are lost. Then all its calls fail.
func failCommits(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.PrepareWrites()
	var faults suite.CommitFaults
	faulty := s.DB.HandleWith(suite.OpenOptions{Faults: faults.Ask})
	try := func(id string) (after *model.Model, err error) {
		on := *s
		on.Store = faulty
		err = on.Atomically(func(tx *session.Session) error {
			for _, req := range tx.Writes(id) {
				tx.Exchange(req)
			}
			after = tx.Model
			return nil
		})
		if n := faults.Asked(); n != 1 {
			t.Errorf("Faults.Commit must be called once, before the transaction of InTx or Atomically is committed. It was called %d times", n)
		}
		return after, err
	}

	refused := &store.UnavailableError{Reason: "the case has made the commit fail"}
	faults.Set(refused, nil, nil)
	if _, err := try("refused"); !errors.Is(err, refused) {
		t.Errorf("the commit has failed with %q, and the transaction returned %v", refused, err)
	}
	s.CompareAll() // nothing is written

	lost := errors.New("the case has lost the answer to the commit")
	faults.Set(nil, lost, nil)
	after, err := try("lost")
	if _, unknown := errors.AsType[*durable.UnknownOutcomeError](err); !unknown || !errors.Is(err, lost) {
		t.Errorf("the answer to a commit was lost: want a *durable.UnknownOutcomeError with the cause %q, got %v", lost, err)
	}
	s.Model = after // it was committed
	s.CompareAll()

	for _, req := range s.Writes("alone") {
		faults.Set(nil, lost, nil)
		s.Settle(req, session.Ask(t.Context(), faulty, deep.Clone(req)))
		if faults.Asked() == 0 {
			s.Failf(req, "Faults.Commit was not called: pass Faults.Wrap(driver) to engine.New")
		}
	}

	failOptimisticCommits(s, faulty, &faults, refused, nil)
	failOptimisticCommits(s, faulty, &faults, nil, lost)

	away := &store.UnavailableError{Reason: "the case has made the server unreachable"}
	faults.Set(nil, nil, away)
	for _, req := range s.Model.ReadsFor(s.Met) {
		if got := session.Ask(t.Context(), faulty, deep.Clone(req)); !errors.Is(got.Err, countersign.ErrRetryable) {
			s.Failf(req, "Faults.Call has returned %q: want this error, got %s\n%sa read drops its error, and seems to find nothing.", away, got, suite.CauseLabel)
		}
	}

	dead := fmt.Errorf("the case has killed the process: %w", countersign.ErrClosed)
	faults.Set(nil, nil, dead)
	for _, req := range append(s.Model.ReadsFor(s.Met), s.Writes("dead")...) {
		if got := session.Ask(t.Context(), faulty, deep.Clone(req)); !errors.Is(got.Err, countersign.ErrClosed) {
			s.Failf(req, "Faults.Call has returned %q: want this error, got %s", dead, got)
		}
	}
	s.CompareAll()
}

// failOptimisticCommits lets a commit fail after the handle has written to the same rows. A store
// on a server then writes without reading first.
func failOptimisticCommits(s *session.Session, faulty *session.Handle, faults *suite.CommitFaults, refused, lost error) {
	s.Helper()
	on := *s
	on.Store = faulty
	fault := cmp.Or(refused, lost)
	for kind := range s.Writes("count") {
		faults.Set(nil, nil, nil)
		for n := range 3 { // after a wrong guess, the engine reads twice before it guesses again
			on.Send(model.Accepted, on.Writes(fmt.Sprint(n, " before ", fault))[kind])
		}
		faults.Set(refused, lost, nil)
		req := on.Writes(fault.Error())[kind]
		got := session.Ask(s.Context(), faulty, deep.Clone(req))
		if !errors.Is(got.Err, fault) {
			s.Failf(req, "want the error %q, got %s", fault, got)
		}
		faults.Set(nil, nil, nil)
		on.Settle(req, got)
	}
	on.Store = s.Store
	*s = on
}

// readOutside reads through another handle while a transaction is open.
func readOutside(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	all := s.Samples()
	outside := *s
	outside.Store = s.DB.Handle()
	err := s.Atomically(func(tx *session.Session) error {
		for _, req := range all {
			switch req.(type) {
			case model.Transaction, eventlog.AwaitEvents, countersign.Namespace:
				continue
			}
			s.Model.Name(req) // so that CompareAll looks for what it has written
			tx.Exchange(req)
		}
		tx.CompareAll()
		outside.CompareAll()
		return nil
	})
	if err != nil {
		t.Fatalf("Atomically: %v", err)
	}
	outside.Model = s.Model
	outside.CompareAll()
}

func panicInside(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.PrepareWrites()
	for _, value := range []any{"a string", model.ErrBody} {
		got := func() (p any) {
			defer func() { p = recover() }()
			err := s.Atomically(func(tx *session.Session) error {
				for _, req := range tx.Writes("m") {
					tx.Exchange(req)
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
	for _, req := range s.Writes("m") {
		s.Model.Name(req)
	}
	s.CompareAll()
	for _, req := range s.Writes("m") {
		s.Exchange(req)
	}
}

// callFromInside calls the backend itself from the body of a transaction, with the body's context. A
// call that would have to wait for the transaction must be refused.
func callFromInside(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.PrepareWrites()
	err := s.Atomically(func(tx *session.Session) error {
		for _, req := range tx.Writes("inside") {
			tx.Exchange(req)
		}
		all := s.Writes("from inside")
		if s.Has.Owners {
			all = append(all, durable.AdvanceFence{Owner: "orders", Fence: sample.FirstFence + 1})
		}
		for _, req := range all {
			got := session.RequireReturn(t, "a call on the backend, inside of a transaction", func() model.Answer { return session.Ask(tx.Context(), s.Store, req) })
			if !errors.Is(got.Err, store.ErrNestedTransaction) || !errors.Is(got.Err, countersign.ErrRefused) {
				s.Failf(req, "on the backend, inside of a transaction: want %q, got %s", store.ErrNestedTransaction, got)
			}
		}
		if s.Has.Events {
			next := uint64(len(tx.Model.Events[sample.Orders]))
			got := session.RequireReturn(t, "AwaitEvents inside of a transaction", func() model.Answer {
				return session.Ask(tx.Context(), tx.Store, eventlog.AwaitEvents{Sequence: sample.Orders, From: next})
			})
			if !errors.Is(got.Err, store.ErrNestedTransaction) {
				t.Errorf("AwaitEvents inside of a transaction: want %q, got %s", store.ErrNestedTransaction, got)
			}
		}
		for _, req := range tx.Writes("still inside") {
			tx.Exchange(req)
		}
		return nil
	})
	if err != nil {
		t.Fatalf("Atomically: %v", err)
	}
	s.CompareAll()
}

// waitForOthers sends writes while another transaction has written to the same owner and sequence.
// Their context ends soon, and they must return while the other transaction is still open.
func waitForOthers(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.PrepareWrites()
	n := len(s.Writes("count"))
	for i := range n {
		req := s.Writes("waiting")[i]
		_, isJob := req.(occurrence.RecordOccurrences)
		_, isEffect := req.(receipt.AppendWithReceipt)
		if isJob || (isEffect && !s.Has.Events) {
			continue // jobs and bare receipts with different ids need not wait for each other
		}
		held := model.Transaction{Requests: s.Writes("held"), RollBack: true}
		locked, leave, left := make(chan struct{}), make(chan struct{}), make(chan error, 1)
		go func() {
			defer suite.FailOnPanic(t)
			ready := locked
			left <- s.Store.Backend.(store.Transactor).Atomically(context.WithoutCancel(t.Context()), func(ctx context.Context, tx store.Backend) error {
				for _, one := range held.Requests {
					if a := session.Ask(ctx, session.HandleOf(tx), deep.Clone(one)); a.Err != nil {
						return a.Err
					}
				}
				if ready != nil { // the body may run again
					close(ready)
					ready = nil
				}
				<-leave
				return model.ErrBody
			})
		}()
		select {
		case <-locked:
		case err := <-left:
			t.Fatalf("Atomically returned before its body had finished: %v", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		got := session.RequireReturn(t, "a write whose context had ended, while another transaction was open,", func() model.Answer { return session.Ask(ctx, s.Store, deep.Clone(req)) })
		cancel()
		close(leave)
		if err := <-left; !errors.Is(err, model.ErrBody) {
			t.Fatalf("Atomically must return the error of its body, got %v", err)
		}
		if got.Err == nil || errors.Is(got.Err, countersign.ErrRetryable) && !errors.Is(got.Err, context.DeadlineExceeded) {
			s.Failf(req, "while another transaction was open: want %q, got %s", context.DeadlineExceeded, got)
		}
		s.Settle(req, got)
	}
	s.CompareAll()
}
