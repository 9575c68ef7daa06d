package relay

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/telemetry"
)

type telemetryKey struct{}

// withTelemetry lets [TraceHeaders] find the telemetry of a store.
func withTelemetry(ctx context.Context, s Store) context.Context {
	return context.WithValue(ctx, telemetryKey{}, telemetry.Of(s))
}

// TraceHeaders returns the headers of W3C Trace Context that a [Publisher] sends with an effect, so that the receiver
// continues the trace. ctx is the context of Publish. The library's publishers call it themselves.
//
// The headers name the span of ctx. If the relay's store has no [countersign.Telemetry], they name the span of the
// commit. Each is either well-formed or empty: leave out an empty one.
func TraceHeaders(ctx context.Context, p Publication) (traceparent, tracestate string) {
	var h telemetry.Headers
	if ctx != nil {
		t, _ := ctx.Value(telemetryKey{}).(countersign.Telemetry)
		h = telemetry.Current(ctx, t)
	}
	if h.Parent == "" {
		h = telemetry.Stored(p.Trace)
	}
	return h.Parent, h.State
}
