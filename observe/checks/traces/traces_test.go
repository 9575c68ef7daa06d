// Package traces_test follows a trace through real brokers, with the SDK of OpenTelemetry.
package traces_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/brokers/watermill"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/observe/otel"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/propagation"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
)

const (
	patience = 2 * time.Minute // only ends a test that hangs

	traceID     = "0af7651916cd43dd8448eb211c80319c"
	traceparent = "00-" + traceID + "-b7ad6b7169203331-01"
	tracestate  = "shop=1,ot=th:0"

	maxMessageBytes = 1000
)

// A broker has one topic, "orders".
type broker struct {
	publisher relay.Publisher
	source    ack.Source
	send      func(headers map[string]string) error // as another program does
}

var brokers = map[string]func(t *testing.T) broker{"JetStream": newJetStream, "Watermill": newWatermill}

func newJetStream(t *testing.T) broker {
	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: -1, JetStream: true, StoreDir: t.TempDir(), NoLog: true, NoSigs: true})
	require.NoError(t, err)
	s.Start()
	t.Cleanup(s.Shutdown)
	require.True(t, s.ReadyForConnections(patience))
	nc, err := nats.Connect(s.ClientURL(), nats.Timeout(patience))
	require.NoError(t, err)
	context.AfterFunc(t.Context(), nc.Close) // ends a fetch
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(patience))
	require.NoError(t, err)
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders"}, MaxMsgSize: maxMessageBytes})
	require.NoError(t, err)
	consumer, err := stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "billing"})
	require.NoError(t, err)
	return broker{
		publisher: natsjetstream.New(js, natsjetstream.Options{}),
		source:    natsjetstream.Source(consumer, natsjetstream.SourceOptions{}),
		send: func(headers map[string]string) error {
			msg := nats.NewMsg("orders")
			for name, value := range headers {
				msg.Header.Set(name, value)
			}
			_, err := js.PublishMsg(t.Context(), msg)
			return err
		},
	}
}

func newWatermill(t *testing.T) broker {
	channel := gochannel.NewGoChannel(gochannel.Config{}, nil)
	messages, err := channel.Subscribe(t.Context(), "orders")
	require.NoError(t, err)
	return broker{
		publisher: watermill.New(channel, watermill.Options{}),
		source:    watermill.Source(messages, watermill.SourceOptions{}),
		send: func(headers map[string]string) error {
			msg := message.NewMessage("1", nil)
			msg.Metadata = headers
			return channel.Publish("orders", msg)
		},
	}
}

// A consumer calls handle for each message of a source, until ctx ends.
type consumer func(ctx context.Context, db *memory.Store, s ack.Source, handle func(context.Context)) error

var consumers = map[string]consumer{"handle message billing": consumeOnce, "handle delivery billing": consumeWithGate}

func consumeOnce(ctx context.Context, db *memory.Store, s ack.Source, handle func(context.Context)) error {
	return ack.Once(ctx, s, db, "billing", func(ctx context.Context, _ *memory.Tx, _ ack.Message) (struct{}, error) {
		handle(ctx)
		return struct{}{}, nil
	}, ack.Options{})
}

func consumeWithGate(ctx context.Context, db *memory.Store, s ack.Source, handle func(context.Context)) error {
	gate, err := ack.NewGate(db, ack.Contract{
		Version: 1, OperationScope: "billing", RequiredEffect: "the customer is charged", Effect: ack.ExternalWithKey, EvidenceSource: "charges",
		Confirms: s.Confirms(), Retry: ack.RetryPolicy{AttemptLimit: 3}, Retention: ack.Retention{Redelivery: time.Hour},
		Lookup: func(context.Context, ack.Record) (ack.Finding, error) { return ack.Finding{}, nil },
	}, ack.Options{})
	if err != nil {
		return err
	}
	return gate.Run(ctx, s, func(ctx context.Context, _ *ack.Attempt) (ack.Evidence, error) {
		handle(ctx)
		return ack.Evidence{ID: "charge"}, nil
	})
}

// A system has services that each have a store, and report to one collector.
type system struct {
	*testing.T
	spans    *tracetest.SpanRecorder
	provider trace.TracerProvider
}

func newSystem(t *testing.T, options ...sdktrace.TracerProviderOption) *system {
	spans := tracetest.NewSpanRecorder()
	return &system{T: t, spans: spans, provider: sdktrace.NewTracerProvider(append(options, sdktrace.WithSpanProcessor(spans))...)}
}

func (s *system) newStore() *memory.Store {
	return memory.OpenWith(memory.NewMedium(), &memory.Options{Telemetry: otel.New(otel.Options{TracerProvider: s.provider})})
}

// request returns the context of a request that has come with a trace.
func (s *system) request() context.Context {
	ctx := propagation.TraceContext{}.Extract(s.Context(), propagation.MapCarrier{"traceparent": traceparent, "tracestate": tracestate})
	ctx, _ = s.provider.Tracer("test").Start(ctx, "request")
	return ctx
}

// commit commits an effect in a new store.
func (s *system) commit(ctx context.Context) *memory.Store {
	db := s.newStore()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	_, err := db.CommitOwner(ctx, durable.Commit{
		Owner: "order", Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(payload), Effects: []durable.Intent{{ID: "e", Kind: "orders", Payload: payload}},
	})
	require.NoError(s, err)
	return db
}

// start runs a loop until the test ends.
func (s *system) start(run func(context.Context) error) {
	var running sync.WaitGroup
	running.Go(func() {
		err := run(s.Context())
		assert.Error(s, s.Context().Err(), "it has ended early: %v", err)
	})
	s.Cleanup(running.Wait)
}

// consume returns the span in which a consumer handles the first message.
func (s *system) consume(c consumer, source ack.Source) trace.SpanContext {
	handled := make(chan trace.SpanContext, 10)
	s.start(func(ctx context.Context) error {
		return c(ctx, s.newStore(), source, func(ctx context.Context) { handled <- trace.SpanContextFromContext(ctx) })
	})
	select {
	case span := <-handled:
		return span
	case <-time.After(patience):
		require.FailNow(s, "no message was handled")
		return trace.SpanContext{}
	}
}

// ancestry returns the names of a span and of its ancestors, the oldest first.
func (s *system) ancestry(span trace.SpanContext) (names []string) {
	started := s.spans.Started()
	for {
		i := slices.IndexFunc(started, func(other sdktrace.ReadWriteSpan) bool { return other.SpanContext().SpanID() == span.SpanID() })
		if i < 0 {
			return names
		}
		names = slices.Insert(names, 0, started[i].Name())
		span = started[i].Parent()
	}
}

func TestOneTraceFromRequestToConsumer(t *testing.T) {
	for name, newBroker := range brokers {
		for handler, c := range consumers {
			t.Run(name+"/"+handler, func(t *testing.T) {
				s := newSystem(t)
				b := newBroker(t)
				s.start(relay.New(s.commit(s.request()), b.publisher, relay.Options{}).Run)
				span := s.consume(c, b.source)
				assert.Equal(t, []string{"request", "commit owner", "publish effect orders", handler}, s.ancestry(span))
				assert.Equal(t, traceID, span.TraceID().String())
				assert.Equal(t, tracestate, span.TraceState().String())
			})
		}
	}
}

func TestOneTraceThroughTheWorkQueue(t *testing.T) {
	for handler, c := range consumers {
		t.Run(handler, func(t *testing.T) {
			s := newSystem(t)
			db := s.newStore()
			require.NoError(t, db.InTx(s.request(), func(ctx context.Context, tx *memory.Tx) error { return tx.Record(ctx, "bill", "1", 1) }))
			span := s.consume(c, ack.Jobs(db, countersign.DefaultScope()))
			assert.Equal(t, []string{"request", "record jobs bill", handler}, s.ancestry(span))
			assert.Equal(t, tracestate, span.TraceState().String())
		})
	}
}

// The consumer's own sampler would take every trace.
func TestConsumerLearnsThatATraceIsNotSampled(t *testing.T) {
	b := newWatermill(t)
	sender := newSystem(t, sdktrace.WithSampler(sdktrace.NeverSample()))
	sender.start(relay.New(sender.commit(t.Context()), b.publisher, relay.Options{}).Run)
	assert.False(t, newSystem(t).consume(consumeOnce, b.source).IsSampled())
}

func TestHeadersOfOtherSenders(t *testing.T) {
	for name, c := range map[string]struct {
		headers   map[string]string
		continues bool
		state     string
	}{
		"as in HTTP":            {map[string]string{"Traceparent": traceparent, "Tracestate": tracestate}, true, tracestate},
		"malformed tracestate":  {map[string]string{"traceparent": traceparent, "tracestate": "=,"}, true, ""},
		"malformed traceparent": {map[string]string{"traceparent": traceparent + "1", "tracestate": tracestate}, false, ""},
	} {
		for brokerName, newBroker := range brokers {
			t.Run(name+"/"+brokerName, func(t *testing.T) {
				b := newBroker(t)
				require.NoError(t, b.send(c.headers))
				span := newSystem(t).consume(consumeOnce, b.source)
				assert.True(t, span.IsValid())
				assert.Equal(t, c.continues, span.TraceID().String() == traceID)
				assert.Equal(t, c.state, span.TraceState().String())
			})
		}
	}
}

func TestTraceParksNoEffectThatFitsWithoutIt(t *testing.T) {
	p := relay.Publication{ID: "1", Owner: "order", Trace: "fe" + traceparent[2:] + "-long=" + strings.Repeat("v", 250)}
	p.Effect = durable.Effect{ID: "e", Kind: "orders", Payload: durable.Payload{Bytes: make([]byte, maxMessageBytes-250)}}
	assert.NoError(t, newJetStream(t).publisher.Publish(t.Context(), p))
}
