package cost_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/require"
)

// This file has what reads an idle store, which are the columns of the table in idle_test.go.

var (
	noLog       = slog.New(slog.DiscardHandler)
	noPublisher = relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })
	keepAMonth  = retention.Policy{Answers: month, Inbox: month, Jobs: month, Effects: month}
)

// idleLoops run with their default options until ctx ends. Their cost is that of a minute.
var idleLoops = map[string]func(ctx context.Context, s engine.Store) error{
	"worker": func(ctx context.Context, s engine.Store) error {
		w := occurrence.NewWorker(s, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: noLog})
		reminderJob.Handle(w, func(context.Context, int, occurrence.Claimed) error { return nil })
		waiterFlow.Handle(w, sleep)
		return w.Run(ctx)
	},
	"tenants' worker": func(ctx context.Context, s engine.Store) error {
		w := occurrence.NewWorker(s, countersign.Scope{EventStore: shop.EventStore}, occurrence.WorkerOptions{Logger: noLog})
		w.Handle("t", func(context.Context, occurrence.Claimed) error { return nil })
		return w.Run(ctx)
	},
	"relay": func(ctx context.Context, s engine.Store) error {
		return relay.New(s, noPublisher, relay.Options{Logger: noLog}).Run(ctx)
	},
	"retention": func(ctx context.Context, s engine.Store) error { return retention.Run(ctx, s, keepAMonth, noLog) },
	"gate":      runIdleGate,
	"consumer": func(ctx context.Context, s engine.Store) error { // its one failure starts the sweep of failures
		source := make(listSource, 1)
		source <- ack.Message{ID: "failing", Key: "failing", PublishedAt: time.Now()}
		fail := func(context.Context, engine.Tx, ack.Message) (int, error) { return 0, errors.New("no stock") }
		return ack.Once(ctx, source, transactor{s}, idleHandler, fail, ack.Options{Logger: noLog, AttemptLimit: 10})
	},
	"observer": func(ctx context.Context, s engine.Store) error {
		o := eventlog.ObserverOptions{Name: "idle", Sequence: eventlog.Log(shop), Logger: noLog}
		observer, err := eventlog.NewObserver(s, func(context.Context, eventlog.Delivery) error { return nil }, o)
		if err != nil {
			return err
		}
		return observer.Run(ctx)
	},
	"projection": func(ctx context.Context, s engine.Store) error {
		noFact := func(string, durable.Record) (*proof.Fact, error) { return nil, nil }
		return projection.New(s, "idle", noFact, projection.Options{Logger: noLog}).Run(ctx)
	},
}

// idleLooks return a function that reads the store once. Their cost is that of its second call, a minute later.
var idleLooks = map[string]func(t testing.TB, s engine.Store) (look func()){
	"monitor": func(t testing.TB, s engine.Store) func() { // as a scrape of the gauges
		m := observe.New(s, observe.Options{})
		return func() {
			require.NoError(t, errorOf(m.Status(t.Context())))
			require.NoError(t, errorOf(m.NamedLimits(t.Context())))
			require.NoError(t, errorOf(m.Storage(t.Context())))
		}
	},
	"checks": func(t testing.TB, s engine.Store) func() { // as a service of package app, every ten minutes
		return func() { require.NoError(t, errorOf(ops.ReadOverview(t.Context(), s))) }
	},
	"overview": func(t testing.TB, s engine.Store) func() {
		get := newConsole(t, s)
		return func() { get("page=overview") }
	},
	"pruning": func(t testing.TB, s engine.Store) func() { // as retention, once a day
		return func() { require.NoError(t, errorOf(retention.PruneAll(t.Context(), s, keepAMonth, nil))) }
	},
}

// runIdleGate runs a gate that gets no messages, and whose look-ups find no answer.
func runIdleGate(ctx context.Context, s engine.Store) error {
	gate, err := ack.NewGate(s, ack.Contract{
		Version: 1, OperationScope: idleGate, RequiredEffect: "a charge", Effect: ack.ExternalWithKey, EvidenceSource: "the provider",
		Lookup:    func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{}, nil },
		Confirms:  true,
		Retry:     ack.RetryPolicy{AttemptLimit: 10},
		Retention: ack.Retention{Redelivery: 24 * time.Hour, Evidence: month},
	}, ack.Options{Logger: noLog})
	if err != nil {
		return err
	}
	return gate.Run(ctx, make(listSource), func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{}, nil })
}

// A listSource delivers each message of a channel once.
type listSource chan ack.Message

func (listSource) Confirms() bool     { return true }
func (listSource) DeliveryLimit() int { return 0 }

func (s listSource) Receive(ctx context.Context) (ack.Delivery, error) {
	select {
	case m := <-s:
		return listDelivery{m}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

type listDelivery struct{ message ack.Message }

func (d listDelivery) Message() ack.Message                            { return d.message }
func (listDelivery) Ack(context.Context) (bool, error)                 { return true, nil }
func (listDelivery) Nack(context.Context, string, time.Duration) error { return nil }
func (listDelivery) Extend(context.Context) error                      { return nil }
func (listDelivery) Reject(context.Context, string) error              { return nil }
