package logging_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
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
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// tracer gives each operation a context that names it.
type tracer struct{}

func (tracer) Trace(context.Context) string { return "" }

func (tracer) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	return context.WithValue(ctx, requestKey{}, op.Name), func(countersign.Result) {}
}

// A failingRunner runs a user's function that fails with errWebhook, until ctx ends.
type failingRunner func(ctx context.Context, db *memory.Store, log *slog.Logger) error

var scope = countersign.DefaultScope()

func worker(handle func() error, middleware ...func(occurrence.Handler) occurrence.Handler) failingRunner {
	return func(ctx context.Context, db *memory.Store, log *slog.Logger) error {
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Logger: log, Middleware: middleware})
		w.Handle("notify", func(context.Context, occurrence.Claimed) error { return handle() })
		return w.Run(ctx)
	}
}

func addRequest(next occurrence.Handler) occurrence.Handler {
	return func(ctx context.Context, job occurrence.Claimed) error {
		return next(context.WithValue(ctx, requestKey{}, "middleware"), job)
	}
}

func failingFlow(ctx context.Context, db *memory.Store, log *slog.Logger) error {
	w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Logger: log})
	checkout := flow.Define[int, int]("checkout", flow.Options{Attempts: 2})
	checkout.Handle(w, func(f *flow.Run, _ int) (int, error) {
		return flow.Step(f, "notify", func(context.Context, string) (int, error) { return 0, errWebhook })
	})
	if _, err := checkout.Start(ctx, db, 1, nil); err != nil {
		return err
	}
	return w.Run(ctx)
}

func failingRelay(failure error) failingRunner {
	return func(ctx context.Context, db *memory.Store, log *slog.Logger) error {
		publisher := relay.PublisherFunc(func(context.Context, relay.Publication) error { return failure })
		return relay.New(db, publisher, relay.Options{Logger: log, AttemptLimit: 2}).Run(ctx)
	}
}

func failingConsumer(ctx context.Context, db *memory.Store, log *slog.Logger) error {
	handle := func(context.Context, *memory.Tx, ack.Message) (int, error) { return 0, ack.Safe(errWebhook) }
	return ack.Once(ctx, ack.Jobs(db, scope, "notify"), db, "notify", handle, ack.Options{Logger: log, AttemptLimit: 2})
}

func failingGate(ctx context.Context, db *memory.Store, log *slog.Logger) error {
	gate, err := ack.NewGate(db, ack.Contract{
		Version: 1, OperationScope: "notify", Effect: ack.ExternalWithoutLookup, Confirms: true,
		RequiredEffect: "one message", EvidenceSource: "the chat", Reviewer: "ann",
		Retry: ack.RetryPolicy{AttemptLimit: 2}, Retention: ack.Retention{Redelivery: time.Hour},
	}, ack.Options{Logger: log})
	if err != nil {
		return err
	}
	return gate.Run(ctx, ack.Jobs(db, scope, "notify"), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
		return ack.Evidence{}, ack.Safe(errWebhook)
	})
}

func failingObserver(ctx context.Context, db *memory.Store, log *slog.Logger) error {
	options := eventlog.ObserverOptions{Name: "notify", Sequence: projection.Feed(), Logger: log}
	observer, err := eventlog.NewObserver(db, func(context.Context, eventlog.Delivery) error { return errWebhook }, options)
	if err != nil {
		return err
	}
	return observer.Run(ctx)
}

func failingProjection(ctx context.Context, db *memory.Store, log *slog.Logger) error {
	facts := func(string, durable.Record) (*proof.Fact, error) { return nil, errWebhook }
	return projection.New(db, "notify", facts, projection.Options{Logger: log}).Run(ctx)
}

// newStore returns a store with a job, an effect and an owner's event.
func newStore(t *testing.T) *memory.Store {
	db := memory.OpenWith(memory.NewMedium(), &memory.Options{Telemetry: tracer{}})
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
	_, err := db.CommitOwner(t.Context(), durable.Commit{
		Owner: "ann", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
		Effects: []durable.Intent{{ID: "e", Payload: payload}},
	})
	require.NoError(t, err)
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "notify", "ann", 1))
	return db
}

func TestLinesAboutAFailureHaveItsContextAndNoToken(t *testing.T) {
	for name, c := range map[string]struct {
		run     failingRunner
		request any // in the context of the user's function
	}{
		"a failing job":     {worker(func() error { return errWebhook }), countersign.HandleJob},
		"a hopeless job":    {worker(func() error { return occurrence.Never(errWebhook) }), countersign.HandleJob},
		"a postponed job":   {worker(func() error { return occurrence.NotYet(time.Hour, errWebhook) }), countersign.HandleJob},
		"a panicking job":   {worker(func() error { panic(errWebhook) }), countersign.HandleJob},
		"behind middleware": {worker(func() error { return errWebhook }, addRequest), "middleware"},
		"a flow":            {failingFlow, countersign.HandleJob},
		"a parked effect":   {failingRelay(errWebhook), countersign.PublishEffect},
		"a rejected effect": {failingRelay(relay.Rejected(errWebhook)), countersign.PublishEffect},
		"a consumer":        {failingConsumer, countersign.HandleMessage},
		"a gate":            {failingGate, countersign.HandleDelivery},
		"an observer":       {failingObserver, nil},
		"a projection":      {failingProjection, nil},
	} {
		t.Run(name, func(t *testing.T) {
			var j journal
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				require.ErrorIs(t, c.run(ctx, newStore(t), j.logger()), context.DeadlineExceeded)
			})
			failures := 0
			for _, got := range j.lines {
				text := fmt.Sprint(got.message, got.values)
				assert.NotContains(t, text, "secret")
				if strings.Contains(text, safeText) {
					failures++
					assert.Equal(t, c.request, got.ctx.Value(requestKey{}), text)
				}
			}
			assert.NotZero(t, failures)
		})
	}
}
