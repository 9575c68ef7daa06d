package consumers_test

import (
	"context"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/observe/otel"
	"go.opentelemetry.io/otel/baggage"
)

// withBaggage stores the baggage of a context with its trace.
type withBaggage struct {
	countersign.Telemetry
	countersign.TracePropagator
}

func newTelemetry(o otel.Options) countersign.Telemetry {
	t := otel.New(o)
	return withBaggage{t, t.(countersign.TracePropagator)}
}

func (t withBaggage) Trace(ctx context.Context) string {
	parent := t.Telemetry.Trace(ctx)
	values := baggage.FromContext(ctx).String()
	// Version 01 of a traceparent may have more fields, which other readers skip.
	text := strings.Replace(parent, "00-", "01-", 1) + "-baggage:" + values
	if values == "" || len(text) > countersign.MaxTraceBytes {
		return parent
	}
	return text
}

func (t withBaggage) Begin(ctx context.Context, op countersign.Operation) (context.Context, func(countersign.Result)) {
	if parent, values, found := strings.Cut(op.Trace, "-baggage:"); found {
		stored, _ := baggage.Parse(values) // Trace has written them
		ctx = baggage.ContextWithBaggage(ctx, stored)
		op.Trace = parent
	}
	return t.Telemetry.Begin(ctx, op)
}
