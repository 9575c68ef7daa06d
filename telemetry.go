package countersign

import "context"

// Telemetry receives the operations of the library, for metrics and traces. Package
// [github.com/countersign/countersign/observe/otel] implements it for OpenTelemetry. Set it in the options of a backend: everything that
// uses the backend, such as workers and relays, then uses it too.
//
// Its methods are called during each request. So they must be fast, safe for concurrent use, and must not panic.
type Telemetry interface {
	// Begin is called when an operation begins. The operation and your handlers run with the context that it returns.
	// end is called once, when the operation has ended.
	Begin(ctx context.Context, op Operation) (_ context.Context, end func(Result))

	// Trace returns a text that identifies the trace of a context, for example a W3C traceparent, or "" if there is none. The store
	// keeps it with the jobs and effects that are recorded, and hands it to [Telemetry.Begin] when they are handled. A text of
	// more than [MaxTraceBytes] is not stored.
	Trace(ctx context.Context) string
}

// A TracePropagator is a [Telemetry] that knows the headers of W3C Trace Context. It is optional. Without it, effects leave
// with what Trace returns, if that is a traceparent.
//
// If Trace returns the traceparent, the store keeps the tracestate with it, as far as its entries fit into [MaxTraceBytes].
// Such a text is a traceparent of the version "fe", followed by "-" and the tracestate. [Telemetry.Begin] gets the two parts.
type TracePropagator interface {
	// TraceHeaders returns the headers for the span of a context, also if it is not sampled. Both are empty if there is none.
	TraceHeaders(ctx context.Context) (traceparent, tracestate string)
}

// MaxTraceBytes is the greatest length of what [Telemetry.Trace] returns.
const MaxTraceBytes = 512

// An Operation is one piece of work that [Telemetry] receives, for example a job that a worker handles.
type Operation struct {
	Name string

	// Kind is what the operation is about, with few different values, so that it can be an attribute of a metric. ID has many values.
	// Both depend on Name, and can be empty.
	Kind, ID string

	// Trace is what [Telemetry].Trace has returned when the job or the effect was recorded, or the W3C traceparent that
	// has come with a message. TraceState is the W3C tracestate that belongs to it. Both can be empty.
	Trace, TraceState string
}

// The names of operations.
const (
	HandleMessage  = "handle message"  // by once.Do. Kind is the name of the handler, ID that of the message
	HandleCommand  = "handle command"  // by a durable.Host. ID is the owner
	CommitOwner    = "commit owner"    // ID is the owner
	AppendEvents   = "append events"   // Kind is the event store
	RecordJobs     = "record jobs"     // Kind is the trigger of the first one
	HandleJob      = "handle job"      // by a worker. Kind is the trigger, ID that of the job
	PublishEffect  = "publish effect"  // by a relay. Kind is that of the effect, ID that of the publication
	HandleDelivery = "handle delivery" // by a gate of package ack. Kind is the scope of its contract, ID the key of the message
	LeaveSignals   = "leave signals"   // a flow has ended with unread signals. Kind is its trigger, ID that of its job
)

// A Result is how an operation has ended.
type Result struct {
	Duplicate bool  // it was carried out before, and changed nothing
	Err       error // [KindOf] says what it means. Most errors of handlers have no kind
}
