"""Passes the cause and the trace from a job to the jobs that its handler records."""

from contextvars import ContextVar

from opentelemetry import context, trace
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from .v1 import store_pb as pb

cause = ContextVar("countersign.cause", default="")

_propagator = TraceContextTextMapPropagator()
_tracer = trace.get_tracer("countersign")


def trace_headers() -> dict[str, str]:
    headers: dict[str, str] = {}
    _propagator.inject(headers)
    return headers


def enter_job(job: pb.Claimed) -> trace.Span:
    """Makes the job the origin in the current context, which must be its own. The caller ends the span."""
    cause.set(f"job/{job.id}")
    parent = _propagator.extract({"traceparent": job.traceparent, "tracestate": job.tracestate}) if job.traceparent else context.Context()
    span = _tracer.start_span(f"process {job.trigger}", parent, trace.SpanKind.CONSUMER, {"messaging.message.id": job.id})
    context.attach(trace.set_span_in_context(span, parent) if span.get_span_context().is_valid else parent)
    return span
