"""The options of a new job, whether it is recorded by a call or by SQL."""

from datetime import datetime
from typing import TypedDict

from protobuf.wkt import Timestamp

from ._origin import cause
from ._values import Key, Seconds, aware, count, duration, scope, text, to_json
from .v1 import store_pb as pb


class JobOptions(TypedDict, total=False):
    id: Key | None
    """The same kind and id are the same job, for ever. Without one, each call records a new job."""
    delay: Seconds | None
    run_at: datetime | None
    """An alternative to `delay`. It needs a time zone."""
    priority: int
    """Higher ones are claimed first."""
    order_key: Key | None
    """Jobs with the same kind and key run one after another."""
    unique_key: Key | None
    """While a job with the same kind and key waits for its first attempt, this one is its duplicate."""
    limit_key: Key | None
    """The job's key in a limit per key."""
    tenant: Key | None
    event_store: str | None


def new_record(kind: str, payload: object, options: JobOptions, known: frozenset[str]) -> pb.RecordOccurrenceRequest:
    if unknown := options.keys() - known:
        raise TypeError(f"unknown option {min(unknown)!r}: the options are {', '.join(sorted(known))}")
    delay = options.get("delay")
    run_at = options.get("run_at")
    if delay is not None and run_at is not None:
        raise ValueError("a job can have a delay or run_at, but not both")
    return pb.RecordOccurrenceRequest(
        trigger=text("kind", kind, is_required=True),
        payload=to_json(payload),
        idempotency_id=text("id", options.get("id")),
        delay=duration("delay", delay),
        not_before=None if run_at is None else Timestamp.from_datetime(aware("run_at", run_at)),
        priority=count("priority", options.get("priority", 0), -1_000_000, 1_000_000),
        order_key=text("order_key", options.get("order_key")),
        unique_key=text("unique_key", options.get("unique_key")),
        limit_key=text("limit_key", options.get("limit_key")),
        scope=scope(options.get("tenant"), options.get("event_store")),
        cause=cause.get(),
    )
