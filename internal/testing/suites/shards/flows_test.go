//go:build unix

package shards

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	orderFlow  = flow.Define[string, string]("order", flow.Options{})
	partFlow   = flow.Define[string, string]("part", flow.Options{})
	paidSignal = flow.NewSignal[string]("paid")
)

// newFlowWorker returns a worker whose flows make each kind of step but a call. The evidence of that has a partition of its own.
func newFlowWorker(s *mongo.Store, eventStore string) *occurrence.Worker {
	worker := occurrence.NewWorker(s, countersign.Scope{EventStore: eventStore}, occurrence.WorkerOptions{
		Lease: occurrence.MaxLease, Logger: slog.New(slog.DiscardHandler),
	})
	orderFlow.Handle(worker, func(f *flow.Run, input string) (string, error) {
		_, _ = flow.Tx(f, s, "reserve", func(context.Context, *mongo.Tx) (bool, error) { return true, nil },
			flow.UndoTx(func(context.Context, *mongo.Tx, bool) error { return nil }))
		_, _ = flow.Step(f, "label", func(_ context.Context, key string) (string, error) { return key, nil })
		child, _ := partFlow.StartChild(f, "pack", input)
		_, _ = child.Wait(f, "packed")
		return paidSignal.Await(f, "payment", 0)
	})
	partFlow.Handle(worker, func(_ *flow.Run, input string) (string, error) { return input, nil })
	return worker
}

// testFlows runs a flow for each of some tenants. Every second one is cancelled.
func (c cluster) testFlows(t *testing.T) {
	const eventStore, tenants = "flows", 8
	s := c.newStore(t, "flows")
	worker := newFlowWorker(s, eventStore)
	start := func(ctx context.Context, id string, i int) error {
		return errorOf(orderFlow.Start(ctx, s, "lamp", &occurrence.RecordOptions{ID: id, Scope: tenant(eventStore, i).Scope()}))
	}
	work := func() { require.NoError(t, errorOf(worker.RunDue(t.Context()))) }
	run := func(id string) {
		ref := func(i int) flow.Ref[string] { return orderFlow.Ref(id).In(tenant(eventStore, i).Scope()) }
		inParallel(t, tenants, tenants, func(ctx context.Context, i int) error { return start(ctx, id, i) })
		work()
		inParallel(t, tenants, tenants, func(ctx context.Context, i int) error {
			if i%2 == 1 {
				return ref(i).Cancel(ctx, s, "no longer wanted")
			}
			return paidSignal.Send(ctx, s, ref(i), "paid")
		})
		work()
		inParallel(t, tenants, tenants, func(ctx context.Context, i int) error {
			result, err := ref(i).Wait(ctx, s)
			if isCancelled := i%2 == 1; errors.Is(err, flow.ErrCancelled) != isCancelled || (result == "paid") == isCancelled {
				return errors.Join(fmt.Errorf("the flow of tenant %d has the result %q", i, result), err)
			}
			return nil
		})
	}
	run("first") // registers the triggers, which all tenants share

	found := c.count(t, func() { run("second") })
	c.report(t, "flow with a child and a signal or a cancellation", tenants, found)
	assert.Zero(t, found.twoPhaseCommits())
	assert.Positive(t, found.commits["singleShard"])
}
