package telemetry

import (
	"cmp"
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
)

// ContinueTrace returns the trace to store with the jobs of a remote caller, and a context in which the store's next
// operation continues it. stored is the text of the caller's own [countersign.Telemetry], and goes before the headers.
// Malformed arguments are ignored.
func ContinueTrace(ctx context.Context, stored, traceparent, tracestate string) (_ context.Context, trace string) {
	if valid.Text("trace", stored, countersign.MaxTraceBytes) != nil {
		stored = ""
	}
	headers := cmp.Or(Parse(traceparent, tracestate), Stored(stored))
	stored = cmp.Or(stored, headers.Pack())
	if stored == "" {
		return ctx, ""
	}
	return WithRemote(ctx, headers.Parent, headers.State), stored
}

// TraceHeaders returns the headers of W3C Trace Context for a job's stored trace. They are empty if that has another
// format.
func TraceHeaders(stored string) (traceparent, tracestate string) {
	headers := Stored(stored)
	return headers.Parent, headers.State
}
