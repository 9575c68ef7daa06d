package otel

import (
	"context"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/trace"
)

const scope = "github.com/countersign/countersign/observe/otel"

// Options say where metrics and traces go. The zero value uses the providers that your program has set with
// [go.opentelemetry.io/otel.SetMeterProvider] and SetTracerProvider.
type Options struct {
	MeterProvider  metric.MeterProvider
	TracerProvider trace.TracerProvider
}

func (o Options) meter() metric.Meter {
	if o.MeterProvider == nil {
		o.MeterProvider = otel.GetMeterProvider()
	}
	return o.MeterProvider.Meter(scope)
}

// New returns a telemetry for the options of a backend. Each operation gets a span, and is counted in the histogram
// countersign.operation.duration.
//
// A job or an effect continues the trace of whoever has recorded it, as a child: so one trace shows an order with all that
// followed. If a handler runs inside of another span, the new span has a link to that one. If the trace was not sampled, the store
// keeps nothing of it, and the job begins a trace of its own.
//
// Effects leave with the headers traceparent and tracestate, and the handler of a delivery continues the trace that they name.
//
// Spans have the ids of records, and of errors only the type: their texts can have personal data. Metrics have no ids.
func New(o Options) countersign.Telemetry {
	if o.TracerProvider == nil {
		o.TracerProvider = otel.GetTracerProvider()
	}
	duration, err := o.meter().Float64Histogram("countersign.operation.duration", metric.WithUnit("s"),
		metric.WithDescription("How long operations take, by their result."),
		metric.WithExplicitBucketBoundaries(0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10, 60))
	if err != nil {
		otel.Handle(err) // the instrument works all the same, or does nothing
	}
	return &telemetry{tracer: o.TracerProvider.Tracer(scope, trace.WithSchemaURL(semconv.SchemaURL)), duration: duration}
}

type telemetry struct {
	tracer   trace.Tracer
	duration metric.Float64Histogram

	known sync.Map // *series by operation
	mu    sync.Mutex
	count int // of known
}

// An operation is what differs between series.
type operation struct{ name, kind string }

// A series has what all operations of a name and a kind share, so that it is made only once.
type series struct {
	span    string
	start   []trace.SpanStartOption
	results map[string][]metric.RecordOption
}

// The results of operations.
const (
	done      = "done"
	duplicate = "duplicate"
	failed    = "failed"
)

var results = map[error]string{
	countersign.ErrRefused: "refused", countersign.ErrConflict: "conflict", countersign.ErrRetryable: "retryable", countersign.ErrUnknownOutcome: "unknown",
}

const (
	// maxSeries limits how many names and kinds have series of their own. The kinds that come later share one.
	maxSeries = 200
	other     = "_OTHER"
)

func (t *telemetry) series(op operation) *series {
	if s, ok := t.known.Load(op); ok {
		return s.(*series)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.count >= maxSeries {
		op.kind = other
	}
	s, loaded := t.known.LoadOrStore(op, newSeries(op))
	if !loaded {
		t.count++
	}
	return s.(*series)
}

func newSeries(op operation) *series {
	s := &series{span: op.name, results: map[string][]metric.RecordOption{}}
	if op.kind != "" {
		s.span += " " + op.kind
	}
	of := func(result string) {
		s.results[result] = []metric.RecordOption{metric.WithAttributeSet(attribute.NewSet(
			attribute.String("operation", op.name), attribute.String("kind", op.kind), attribute.String("result", result)))}
	}
	for _, result := range []string{done, duplicate, failed} {
		of(result)
	}
	for _, result := range results {
		of(result)
	}
	kind, messaging := trace.SpanKindInternal, attribute.KeyValue{}
	switch op.name {
	case countersign.RecordJobs, countersign.PublishEffect:
		kind, messaging = trace.SpanKindProducer, semconv.MessagingOperationTypeSend
	case countersign.HandleJob, countersign.HandleDelivery:
		kind, messaging = trace.SpanKindConsumer, semconv.MessagingOperationTypeProcess
	}
	s.start = []trace.SpanStartOption{trace.WithSpanKind(kind)}
	if messaging.Valid() {
		s.start = append(s.start, trace.WithAttributes(attribute.String("messaging.system", "countersign"), semconv.MessagingOperationName(op.name), messaging, semconv.MessagingDestinationName(op.kind)))
	}
	return s
}

// Begin implements [countersign.Telemetry].
func (t *telemetry) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	began := time.Now()
	s := t.series(operation{op.Name, op.Kind})
	start := s.start
	if op.Trace != "" {
		outer := trace.SpanContextFromContext(ctx)
		recorded := carrier{parent: op.Trace, state: op.TraceState}
		ctx = propagation.TraceContext{}.Extract(ctx, &recorded)
		if outer.IsValid() && !outer.Equal(trace.SpanContextFromContext(ctx)) {
			start = append(start[:len(start):len(start)], trace.WithLinks(trace.Link{SpanContext: outer}))
		}
	}
	cause := ctx
	ctx, span := t.tracer.Start(ctx, s.span, start...)
	if span.IsRecording() {
		span.SetAttributes(ids(cause, op)...)
	}
	return ctx, func(r countersign.Result) {
		result := done
		switch {
		case r.Err != nil:
			if result = results[countersign.KindOf(r.Err)]; result == "" {
				result = failed
			}
			if span.IsRecording() {
				span.SetStatus(codes.Error, result)
				span.SetAttributes(semconv.ErrorType(r.Err))
			}
		case r.Duplicate:
			result = duplicate
		}
		span.End()
		t.duration.Record(ctx, time.Since(began).Seconds(), s.results[result]...)
	}
}

// ids returns the attributes that have many values. The subject is what the command countersign shows.
func ids(ctx context.Context, op countersign.Operation) []attribute.KeyValue {
	subject := countersign.CauseOf(ctx) // of handlers, this is what they handle
	var all []attribute.KeyValue
	switch op.Name {
	case countersign.HandleCommand, countersign.CommitOwner:
		subject = countersign.NewSubject(countersign.OwnerSubject, op.ID)
	case countersign.RecordJobs, countersign.AppendEvents:
		subject = ""
	case countersign.HandleJob, countersign.HandleDelivery, countersign.PublishEffect:
		all = append(all, semconv.MessagingMessageID(op.ID))
	}
	if subject != "" {
		all = append(all, attribute.String("countersign.subject", string(subject)))
	}
	return all
}

// Trace implements [countersign.Telemetry]: it returns a W3C traceparent, or "" if the trace is not sampled. Otherwise most records
// would get longer by the id of a trace that nobody can look at.
func (t *telemetry) Trace(ctx context.Context) string {
	if !trace.SpanContextFromContext(ctx).IsSampled() {
		return ""
	}
	parent, _ := t.TraceHeaders(ctx)
	return parent
}

var _ countersign.TracePropagator = (*telemetry)(nil)

// TraceHeaders implements [countersign.TracePropagator].
func (*telemetry) TraceHeaders(ctx context.Context) (parent, state string) {
	var c carrier
	propagation.TraceContext{}.Inject(ctx, &c)
	return c.parent, c.state
}

// A carrier has the two headers of W3C Trace Context. It costs less than a [propagation.MapCarrier].
type carrier struct{ parent, state string }

const (
	traceparent = "traceparent"
	tracestate  = "tracestate"
)

func (c *carrier) Get(key string) string {
	switch key {
	case traceparent:
		return c.parent
	case tracestate:
		return c.state
	}
	return ""
}

func (c *carrier) Set(key, value string) {
	switch key {
	case traceparent:
		c.parent = value
	case tracestate:
		c.state = value
	}
}

func (c *carrier) Keys() []string { return []string{traceparent, tracestate} }
