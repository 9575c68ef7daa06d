package consumers_test

import (
	"context"
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/observe/otel"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/baggage"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
)

var (
	acceptOrder = occurrence.Define[string]("accept", occurrence.JobOptions{})
	checkout    = flow.Define[string, string]("checkout", flow.Options{})
	shipment    = flow.Define[string, string]("shipment", flow.Options{})
)

func withRequestID(ctx context.Context, t *testing.T, id string) context.Context {
	t.Helper()
	member, err := baggage.NewMemberRaw("request", id)
	require.NoError(t, err)
	values, err := baggage.New(member)
	require.NoError(t, err)
	return baggage.ContextWithBaggage(ctx, values)
}

func requestID(ctx context.Context) string { return baggage.FromContext(ctx).Member("request").Value() }

type closableBackend interface {
	store.Backend
	Close() error
}

var backends = map[string]func(t *testing.T, telemetry countersign.Telemetry) (closableBackend, error){
	"memory": func(_ *testing.T, telemetry countersign.Telemetry) (closableBackend, error) {
		return memory.OpenWith(memory.NewMedium(), &memory.Options{Telemetry: telemetry}), nil
	},
	"sqlite": func(t *testing.T, telemetry countersign.Telemetry) (closableBackend, error) {
		return sqlite.Open(t.Context(), filepath.Join(t.TempDir(), "shop.db"), &sqlite.Options{Telemetry: telemetry})
	},
	"postgres": func(t *testing.T, telemetry countersign.Telemetry) (closableBackend, error) {
		return postgres.Open(t.Context(), reuse.PostgresAddress(t), &postgres.Options{Telemetry: telemetry})
	},
	"mongo": func(t *testing.T, telemetry countersign.Telemetry) (closableBackend, error) {
		server, name := reuse.MongoDatabase(t)
		return mongo.Open(t.Context(), server, &mongo.Options{Telemetry: telemetry, Database: name})
	},
}

// runShop runs a job that starts a flow, which has a step and a child, whose step sends a message. Each payload is the
// id of its request. check gets the context of each of these handlers, and the channel the payload of each message.
func runShop(t *testing.T, db store.Backend, check func(ctx context.Context, handler, payload string)) <-chan string {
	t.Helper()
	published := make(chan string, 100)
	publisher := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		check(ctx, "publisher", string(p.Effect.Payload.Bytes))
		published <- string(p.Effect.Payload.Bytes)
		return nil
	})
	service := app.New(db, app.Options{Publisher: publisher, Keep: time.Hour})
	acceptOrder.Handle(service.Worker, func(ctx context.Context, id string, _ occurrence.Claimed) error {
		check(ctx, "job", id)
		_, err := checkout.Start(ctx, db, id, &occurrence.RecordOptions{ID: id})
		return err
	})
	checkout.Handle(service.Worker, func(f *flow.Run, id string) (string, error) {
		_, err := flow.Step(f, "reserve", func(ctx context.Context, _ string) (string, error) {
			check(ctx, "step", id)
			return "", nil
		})
		if err == nil {
			_, err = shipment.StartChild(f, "ship", id)
		}
		return "", err
	})
	shipment.Handle(service.Worker, func(f *flow.Run, id string) (string, error) {
		return flow.Step(f, "announce", func(ctx context.Context, _ string) (string, error) {
			check(ctx, "child", id)
			return "", relay.Send(ctx, db, relay.Message{Kind: "shipped", ID: id, Payload: []byte(id)})
		})
	})
	runInBackground(t, service.Run)
	return published
}

func TestBaggageReachesJobsStepsChildrenAndThePublisher(t *testing.T) {
	t.Parallel()
	for name, open := range backends {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			provider := sdktrace.NewTracerProvider(sdktrace.WithSampler(sdktrace.ParentBased(sdktrace.NeverSample())))
			db, err := open(t, newTelemetry(otel.Options{TracerProvider: provider}))
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })

			const traced, untraced = "Zoë, a=1", "without a trace"
			span := trace.NewSpanContext(trace.SpanContextConfig{
				TraceID: trace.TraceID{1}, SpanID: trace.SpanID{2}, TraceFlags: trace.FlagsSampled,
			})
			requests := map[string]context.Context{traced: trace.ContextWithSpanContext(t.Context(), span), untraced: t.Context()}
			for id, ctx := range requests {
				_, err := acceptOrder.Record(withRequestID(ctx, t, id), db, id, nil)
				require.NoError(t, err)
			}
			published := runShop(t, db, func(ctx context.Context, handler, id string) {
				assert.Equal(t, id, requestID(ctx), handler)
				assert.Equal(t, id == traced, trace.SpanContextFromContext(ctx).TraceID() == span.TraceID(), handler)
			})
			for len(requests) > 0 {
				delete(requests, receive(t, published))
			}
		})
	}
}

func TestBaggageThatIsTooLongLeavesTheTrace(t *testing.T) {
	const fitting = 448 // the guide's figure
	provider := sdktrace.NewTracerProvider()
	telemetry := newTelemetry(otel.Options{TracerProvider: provider})
	ctx, span := provider.Tracer("web").Start(t.Context(), "request")
	defer span.End()
	id := strings.Repeat("x", fitting-len("request="))
	for sent, want := range map[string]string{id: id, id + "x": ""} {
		stored := telemetry.Trace(withRequestID(ctx, t, sent))
		assert.LessOrEqual(t, len(stored), countersign.MaxTraceBytes)
		handling, end := telemetry.Begin(t.Context(), countersign.Operation{Name: countersign.HandleJob, Trace: stored})
		end(countersign.Result{})
		assert.Equal(t, want, requestID(handling))
		assert.Equal(t, span.SpanContext().TraceID(), trace.SpanContextFromContext(handling).TraceID())
	}
}

// The guide warns of two limits: a viewer without payloads reads the baggage, and an erasure can miss a unique job.
func TestBaggageOfAUniqueJobIsErasedOnlyWithItsOwnDataSubject(t *testing.T) {
	const id, customer = "request-4711", "customer-7"
	for dataSubject, isKept := range map[string]bool{"": true, customer: false} {
		db := memory.OpenWith(memory.NewMedium(), &memory.Options{Telemetry: newTelemetry(otel.Options{})})
		ctx := countersign.WithDataSubject(withRequestID(t.Context(), t, id), customer)
		_, err := acceptOrder.Record(ctx, db, "", &occurrence.RecordOptions{UniqueKey: "key", DataSubject: dataSubject})
		require.NoError(t, err)
		jobs, err := ops.List(t.Context(), db, ops.Filter{Kind: "job", State: occurrence.Waiting})
		require.NoError(t, err)
		require.Len(t, jobs.Items, 1)
		isShown := func() bool {
			story, err := ops.Show(t.Context(), db, jobs.Items[0].Subject, ops.ShowOptions{})
			require.NoError(t, err)
			text, err := json.Marshal(story)
			require.NoError(t, err)
			return strings.Contains(string(text), id)
		}
		require.True(t, isShown())

		_, err = ops.EraseDataSubject(t.Context(), db, ops.Decision{Operator: "dpo", Reason: "asked"}, customer, nil)
		require.NoError(t, err)
		assert.Equal(t, isKept, isShown(), "DataSubject %q", dataSubject)
	}
}
