package snippets_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

func trackOrder(ctx context.Context, tx *sqlite.Tx, d eventlog.Delivery) error {
	switch d.Type {
	case "order-placed":
		_, err := tx.SQL.ExecContext(ctx, "INSERT INTO open_orders VALUES (?)", d.Source)
		return err
	case "invoice-created": // known, and of no interest here
		return nil
	default: // a newer process may know it
		return eventlog.Outage(fmt.Errorf("unknown type of event %q", d.Type))
	}
}

var (
	checkoutJob  = occurrence.Define[Order]("checkout", occurrence.JobOptions{})
	checkoutFlow = flow.Define[Order, bool]("checkout", flow.Options{Strict: true})
)

// A movingShop moves its checkouts from a job to a flow. Each charges, sleeps for a day, and ships.
type movingShop struct {
	*countersigntest.Database[*sqlite.Store]
	t     *testing.T
	db    *sqlite.Store
	books []string
}

func newMovingShop(t *testing.T) *movingShop {
	t.Helper()
	test := sqlitetest.New(t)
	return &movingShop{Database: test, t: t, db: test.Open()}
}

func (s *movingShop) book(entry string) func(context.Context, string) (bool, error) {
	return func(context.Context, string) (bool, error) {
		s.books = append(s.books, entry)
		return true, nil
	}
}

func (s *movingShop) oldSteps(ctx context.Context, order Order, job occurrence.Claimed) error {
	if _, err := ack.Call(ctx, s.db, job, "charge", s.book("job charges "+order.ID), nil); err != nil {
		return err
	}
	if err := occurrence.Sleep(ctx, s.db, job, "pause", 24*time.Hour); err != nil {
		return err
	}
	_, err := occurrence.Step(ctx, s.db, job, "ship", s.book("job ships "+order.ID))
	return err
}

func (s *movingShop) newSteps(f *flow.Run, order Order) (bool, error) {
	if _, err := flow.Call(f, "charge", s.book("flow charges "+order.ID), nil); err != nil {
		return false, err
	}
	if err := flow.Sleep(f, "pause", 24*time.Hour); err != nil {
		return false, err
	}
	return flow.Step(f, "ship", s.book("flow ships "+order.ID))
}

func (s *movingShop) newWorker() *occurrence.Worker {
	return occurrence.NewWorker(s.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
}

func (s *movingShop) oldWorker() *occurrence.Worker {
	worker := s.newWorker()
	checkoutJob.Handle(worker, s.oldSteps)
	return worker
}

func (s *movingShop) handingOverWorker(oldSteps func(context.Context, Order, occurrence.Claimed) error) *occurrence.Worker {
	db := s.db
	worker := s.newWorker()
	checkoutFlow.Handle(worker, s.newSteps)
	checkoutJob.Handle(worker, func(ctx context.Context, order Order, job occurrence.Claimed) error {
		if job.Epoch > 1 { // it was claimed before, so its steps may have begun
			return oldSteps(ctx, order, job)
		}
		return db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
			stored, err := tx.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: job.Scope, ID: job.ID})
			if err != nil {
				return err
			}
			same := &occurrence.RecordOptions{ID: job.IdempotencyID, Scope: job.Scope, OrderKey: stored.OrderKey, Priority: stored.Priority}
			if _, err := checkoutFlow.Start(ctx, tx, order, same); err != nil {
				return err
			}
			return job.Complete(ctx, tx)
		})
	})
	return worker
}

func (s *movingShop) record(orderKey string, ids ...string) {
	s.t.Helper()
	for _, id := range ids {
		_, err := checkoutJob.Record(s.t.Context(), s.db, Order{ID: id}, &occurrence.RecordOptions{ID: id, OrderKey: orderKey})
		require.NoError(s.t, err)
	}
}

// workDays lets the worker run now and after each of some days, and checks what that adds to the books.
func (s *movingShop) workDays(worker *occurrence.Worker, days int, want ...string) {
	s.t.Helper()
	s.books = nil
	countersigntest.Work(s.t, worker)
	for range days {
		s.Advance(24 * time.Hour)
		countersigntest.Work(s.t, worker)
	}
	require.Equal(s.t, want, s.books)
}

func TestJobMovesToAFlowBehindOnce(t *testing.T) {
	s := newMovingShop(t)
	request := func(id string, isNewCode bool) {
		_, err := once.Do(t.Context(), s.db, once.Message{Handler: "order", ID: id}, func(ctx context.Context, tx *sqlite.Tx) (_ bool, err error) {
			if isNewCode {
				_, err = checkoutFlow.Start(ctx, tx, Order{ID: id}, nil)
			} else {
				_, err = checkoutJob.Record(ctx, tx, Order{ID: id}, nil)
			}
			return true, err
		})
		require.NoError(t, err)
	}
	request("a", false)
	s.workDays(s.oldWorker(), 0, "job charges a")

	both := s.oldWorker()
	checkoutFlow.Handle(both, s.newSteps)
	request("a", true)
	request("b", true)
	request("b", false)
	s.workDays(both, 0, "flow charges b")
	s.workDays(s.oldWorker(), 2, "job ships a") // a rollback
	s.workDays(both, 2, "flow ships b")
}

func TestJobHandsItselfOverToAFlow(t *testing.T) {
	s := newMovingShop(t)
	s.record("ann", "a", "b", "c")
	s.workDays(s.oldWorker(), 0, "job charges a")

	first := s.handingOverWorker(s.oldSteps)
	s.record("ann", "a", "b", "c") // the requests are repeated
	s.workDays(first, 2, "job ships a", "flow charges b", "flow ships b", "flow charges c")

	s.record("", "b", "c", "d")
	s.workDays(s.oldWorker(), 0, "job charges d") // a rollback
	s.workDays(first, 0)
	s.workDays(s.oldWorker(), 2, "job ships d")
	s.workDays(first, 2, "flow ships c")

	// Processes that record the job work beside those that start the flow.
	last := s.handingOverWorker(func(context.Context, Order, occurrence.Claimed) error {
		return occurrence.Never(errors.New("the old steps are gone"))
	})
	s.record("", "e")
	for _, id := range []string{"c", "e"} {
		_, err := checkoutFlow.Start(t.Context(), s.db, Order{ID: id}, &occurrence.RecordOptions{ID: id})
		require.NoError(t, err)
	}
	s.workDays(last, 2, "flow charges e", "flow ships e")
}
