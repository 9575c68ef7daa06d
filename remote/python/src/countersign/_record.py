"""A new job with its options and what it inherits, whether it is recorded by a call or by SQL."""

from contextvars import ContextVar
from datetime import datetime
from typing import TypedDict

from opentelemetry import context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from protobuf.wkt import Duration, Timestamp

from ._values import Key, Seconds, count, scope, seconds, text, to_json
from .v1 import store_pb as pb

FLOW_PREFIX = "countersign.flow:"

_current_job: ContextVar[pb.Claimed | None] = ContextVar("countersign.job", default=None)
_propagator = TraceContextTextMapPropagator()


class JobOptions(TypedDict, total=False):
    """The options of a new job or flow."""

    id: Key
    """The same kind and id are the same job, for ever. Without one, each call records a new job."""
    delay: Seconds | None
    run_at: datetime | None
    """An alternative to `delay`. It needs a time zone."""
    priority: int
    """Higher ones are claimed first."""
    order_key: Key
    """Jobs with the same kind and key run one after another."""
    unique_key: Key
    """While a job with the same kind and key waits for its first attempt, this one is its duplicate."""
    limit_key: Key
    """The job's key in a limit per key."""
    data_subject: Key
    """Whom the job is about, for an erasure. In a handler, a job without a unique key inherits that of its job, unless this is empty."""
    tenant: Key
    event_store: str | None


class RecordOptions(JobOptions, total=False):
    """The options of a client's `record` and `start_flow`."""

    until_ended: bool
    """Keeps the `unique_key` taken until the other job is completed, quarantined or cancelled. Set it in all calls for that key."""


def new_record(kind: str, payload: object, options: JobOptions, known: frozenset[str]) -> pb.RecordOccurrenceRequest:
    if unknown := options.keys() - known:
        raise TypeError(f"unknown option {min(unknown)!r}: the options are {', '.join(sorted(known))}")
    delay = options.get("delay")
    run_at = options.get("run_at")
    if run_at is not None and (not isinstance(run_at, datetime) or run_at.utcoffset() is None):
        raise ValueError(f"run_at must be a datetime with a time zone, as from datetime.now(UTC), not {run_at!r}")
    job = _current_job.get()
    unique_key = text("unique_key", options.get("unique_key"))
    data_subject = options.get("data_subject")
    if data_subject is None and job and not unique_key:
        data_subject = job.data_subject
    return pb.RecordOccurrenceRequest(
        trigger=text("kind", kind),
        payload=to_json(payload),
        idempotency_id=text("id", options.get("id")),
        delay=None if delay is None else Duration.from_seconds(seconds("delay", delay)),
        not_before=None if run_at is None else Timestamp.from_datetime(run_at),
        priority=count("priority", options.get("priority", 0), -1_000_000, 1_000_000),
        order_key=text("order_key", options.get("order_key")),
        unique_key=unique_key,
        limit_key=text("limit_key", options.get("limit_key")),
        data_subject=text("data_subject", data_subject),
        scope=scope(options.get("tenant"), options.get("event_store")),
        cause=f"job/{job.id}" if job else "",
    )


def trace_headers() -> dict[str, str]:
    headers: dict[str, str] = {}
    _propagator.inject(headers)
    return headers


def tenant_header() -> dict[str, str]:
    """Lets a job outside of its tenant's queue inherit that tenant, for an erasure."""
    job = _current_job.get()
    return {"countersign-tenant-hash": job.tenant_hash} if job and job.tenant_hash else {}


def enter_job(job: pb.Claimed) -> None:
    """Continues a job's trace in the current context, which must be its own, and makes it the cause of new jobs."""
    _current_job.set(job)
    context.attach(_propagator.extract({"traceparent": job.traceparent, "tracestate": job.tracestate}, context.Context()))
