package incident

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

var (
	returnFlow = flow.Define[Order, string]("return", flow.Options{Attempts: 1})
	arrived    = flow.NewSignal[string]("arrived")
	errDamaged = flow.NewError("damaged")
)

// Returns is a store with three flows: return-1 waits for its parcel, return-2 is held at its step restock, and return-3 has failed.
type Returns struct {
	DB     *memory.Store
	Voided atomic.Int64 // labels that were undone since NewReturns

	mark   string
	worker *occurrence.Worker
}

// NewReturns returns a store whose ids, errors and names of steps end with mark.
func NewReturns(t testing.TB, mark string) *Returns {
	t.Helper()
	test := countersigntest.Memory(t)
	test.Set(time.Now().Add(-time.Minute))
	r := &Returns{DB: test.Open(), mark: mark}
	r.worker = occurrence.NewWorker(r.DB, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	returnFlow.Handle(r.worker, r.handle)
	for n, parcel := range []string{"", "whole " + Secret, "damaged"} {
		id := fmt.Sprint("return-", n+1, mark)
		ref, err := returnFlow.Start(t.Context(), r.DB, Order{ID: id, Card: Secret}, &occurrence.RecordOptions{ID: id})
		require.NoError(t, err)
		r.Work(t)
		test.Advance(time.Second)
		if parcel != "" {
			require.NoError(t, arrived.Send(t.Context(), r.DB, ref, parcel))
		}
	}
	r.Work(t)
	r.Voided.Store(0)
	return r
}

// Work runs the flows that are due.
func (r *Returns) Work(t testing.TB) {
	t.Helper()
	_, err := r.worker.RunDue(t.Context())
	require.NoError(t, err)
}

func (r *Returns) handle(f *flow.Run, order Order) (string, error) {
	send := func(context.Context, string) (string, error) { return "label for " + order.Card, nil }
	void := func(context.Context, string, string) error {
		r.Voided.Add(1)
		return nil
	}
	if _, err := flow.Call(f, "send-label"+r.mark, send, nil, flow.Undo(void, nil)); err != nil {
		return "", err
	}
	parcel, err := arrived.Await(f, "parcel"+r.mark, 0)
	if err != nil {
		return "", err
	}
	if parcel == "damaged" {
		return "", fmt.Errorf("%w: card %s", errDamaged, order.Card)
	}
	return flow.Step(f, "restock"+r.mark, func(context.Context, string) (string, error) {
		return "", fmt.Errorf("the warehouse is away, card %s%s", order.Card, r.mark)
	})
}
