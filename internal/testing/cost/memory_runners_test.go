package cost_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
)

// A workload is what a runner of [memoryTable] gets.
type workload struct {
	db          *sqlite.Store
	items       int
	concurrency int                                        // 0 is the runner's default
	work        func(ctx context.Context, input any) error // the handler, which needs its input until it returns
}

// A backlogRunner works on a backlog until ctx ends.
type backlogRunner func(ctx context.Context, w workload) error

func (w workload) newWorker() *occurrence.Worker {
	return occurrence.NewWorker(w.db, countersign.DefaultScope(), occurrence.WorkerOptions{Concurrency: w.concurrency})
}

func runWorker(ctx context.Context, w workload) error {
	worker := w.newWorker()
	convertJob.Handle(worker, func(ctx context.Context, input string, _ occurrence.Claimed) error { return w.work(ctx, input) })
	return worker.Run(ctx)
}

func runFlows(ctx context.Context, w workload) error {
	worker := w.newWorker()
	reviewFlow.Handle(worker, func(f *flow.Run, input string) (int, error) {
		return flow.Step(f, "read", func(ctx context.Context, _ string) (int, error) { return 0, w.work(ctx, input) })
	})
	return worker.Run(ctx)
}

func runGate(ctx context.Context, w workload) error {
	gate, err := ack.NewGate(w.db, ack.Contract{
		Version: 1, OperationScope: "charges", Effect: ack.ExternalWithoutLookup, Confirms: true,
		RequiredEffect: "a charge", EvidenceSource: "the bank", Reviewer: "billing",
		Retry: ack.RetryPolicy{AttemptLimit: 5}, Retention: ack.Retention{Redelivery: 24 * time.Hour},
	}, ack.Options{Concurrency: w.concurrency})
	if err != nil {
		return err
	}
	source := ack.JobsOf(w.db, countersign.DefaultScope(), convertJob)
	return gate.Run(ctx, source, func(ctx context.Context, input *ack.Attempt) (ack.Evidence, error) {
		return ack.Evidence{ID: "charge"}, w.work(ctx, input)
	})
}

func runConsumer(orderKey string) backlogRunner {
	return func(ctx context.Context, w workload) error {
		source := &documentSource{orderKey: orderKey}
		source.left.Store(int64(w.items))
		handle := func(ctx context.Context, _ *sqlite.Tx, input ack.Message) (int, error) { return 0, w.work(ctx, input) }
		return ack.Once(ctx, source, w.db, "index", handle, ack.Options{Concurrency: w.concurrency})
	}
}

// A documentSource is a broker that makes each message when it is received, so that its own backlog takes no memory.
type documentSource struct {
	orderKey string
	left     atomic.Int64
}

func (*documentSource) Confirms() bool { return true }

func (s *documentSource) Receive(ctx context.Context) (ack.Delivery, error) {
	n := s.left.Add(-1)
	if n < 0 {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	id := fmt.Sprint(n)
	m := ack.Message{ID: id, Key: id, OrderKey: s.orderKey, Payload: make([]byte, documentBytes), ReceiveCount: 1, PublishedAt: time.Now()}
	return &documentDelivery{m}, nil
}

type documentDelivery struct{ message ack.Message }

func (d *documentDelivery) Message() ack.Message                            { return d.message }
func (*documentDelivery) Extend(context.Context) error                      { return nil }
func (*documentDelivery) Ack(context.Context) (bool, error)                 { return true, nil }
func (*documentDelivery) Nack(context.Context, string, time.Duration) error { return nil }
func (*documentDelivery) Reject(context.Context, string) error              { return nil }

func runRelay(ctx context.Context, w workload) error {
	publish := func(ctx context.Context, input relay.Publication) error { return w.work(ctx, input) }
	return relay.New(w.db, relay.PublisherFunc(publish), relay.Options{Concurrency: w.concurrency}).Run(ctx)
}

func runTxRelay(ctx context.Context, w workload) error {
	publish := func(ctx context.Context, _ *sqlite.Tx, input relay.Publication) error { return w.work(ctx, input) }
	return relay.NewTx(w.db, publish, relay.Options{Concurrency: w.concurrency}).Run(ctx)
}

func (w workload) observerOptions() eventlog.ObserverOptions {
	return eventlog.ObserverOptions{Name: "index", Sequence: eventlog.Log(shop), Concurrency: w.concurrency}
}

func runObserver(ctx context.Context, w workload) error {
	handle := func(ctx context.Context, input eventlog.Delivery) error { return w.work(ctx, input) }
	observer, err := eventlog.NewObserver(w.db, handle, w.observerOptions())
	if err != nil {
		return err
	}
	return observer.Run(ctx)
}

func runTxObserver(ctx context.Context, w workload) error {
	handle := func(ctx context.Context, _ *sqlite.Tx, input eventlog.Delivery) error { return w.work(ctx, input) }
	observer, err := eventlog.NewTxObserver(w.db, handle, w.observerOptions())
	if err != nil {
		return err
	}
	return observer.Run(ctx)
}

func runPageObserver(ctx context.Context, w workload) error {
	handle := func(ctx context.Context, _ *sqlite.Tx, input []eventlog.Delivery) error { return w.work(ctx, input) }
	observer, err := eventlog.NewTxPageObserver(w.db, handle, w.observerOptions())
	if err != nil {
		return err
	}
	return observer.Run(ctx)
}

func runProjection(ctx context.Context, w workload) error {
	factOf := func(_ string, input durable.Record) (*proof.Fact, error) { return nil, w.work(ctx, input) }
	return projection.New(w.db, "facts", factOf, projection.Options{Concurrency: w.concurrency}).Run(ctx)
}

func runLatestProjection(ctx context.Context, w workload) error {
	publish := func(ctx context.Context, input durable.LatestValue) error { return w.work(ctx, input) }
	return projection.NewLatest(w.db, "values", publish, projection.Options{Concurrency: w.concurrency}).Run(ctx)
}

func runTxProjection(ctx context.Context, w workload) error {
	apply := func(ctx context.Context, _ *sqlite.Tx, _ string, input []durable.Record) error {
		return w.work(ctx, input)
	}
	return projection.NewTx(w.db, "rows", apply, projection.Options{Concurrency: w.concurrency}).Run(ctx)
}

func runPageProjection(ctx context.Context, w workload) error {
	apply := func(ctx context.Context, _ *sqlite.Tx, input []projection.News) error { return w.work(ctx, input) }
	return projection.NewTxPages(w.db, "rows", apply, projection.Options{Concurrency: w.concurrency}).Run(ctx)
}
