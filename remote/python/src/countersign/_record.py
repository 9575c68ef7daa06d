"""A new job with its options and what it inherits, whether it is recorded by a call or by SQL."""

import base64
import hashlib
import secrets
from contextvars import ContextVar
from datetime import datetime
from typing import NamedTuple, TypedDict, Unpack

from opentelemetry import context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from protobuf.wkt import Duration, Timestamp

from ._meta import Meta, encode_meta
from ._values import Key, Seconds, count, flag, scope, seconds, text, to_json
from .v1 import store_pb as pb

FLOW_PREFIX = "countersign.flow:"
_LABEL_PREFIX = "countersign.label:"
_ASKER_MARK = "000000000000"

_current_job: ContextVar[pb.Claimed | None] = ContextVar("countersign.job", default=None)
_propagator = TraceContextTextMapPropagator()


class Recorded(NamedTuple):
    """A job that is durable. The two ids are those of `Job`.

    If another job has the unique key, `id` is that job's, and `idempotency_id` names no job.
    """

    id: str
    idempotency_id: str
    already_recorded: bool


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
    """Whom the job is about, for an erasure. In a handler, the job inherits that of its job, unless this is empty.

    A job with a `unique_key` inherits it only if the key names it, as "digest/customer-7" names "customer-7". Otherwise
    the job only stores who has asked for it, and an erasure waits for it or lists it.
    """
    meta: Meta | None
    """Ids that follow the work, such as a request id, with 256 bytes in all. One that does not fit is left out, with a warning.

    In a handler, they are added to those of its job, and an empty value removes one. A job with a `unique_key` inherits
    none if an erasure could leave that job alone.
    """
    tenant: Key
    event_store: str | None


class RecordOptions(JobOptions, total=False):
    """The options of a client's `record`, `record_all` and `start_flow`."""

    until_ended: bool
    """Keeps the `unique_key` taken until the other job is completed, quarantined or cancelled. Set it in all calls for that key."""
    replace: bool
    """Cancels the waiting job that has the `unique_key`, and records this one instead.

    With a `delay`, that debounces.
    """
    max_delay: Seconds | None
    """Limits how long replacements can postpone the work, counted from the first of the replaced jobs."""


class NewJob:
    """A payload of `record_all` with options of its own, such as an `id`. They go before the options of the call."""

    def __init__(self, payload: object, **options: Unpack[RecordOptions]) -> None:
        if queue := options.keys() & {"tenant", "event_store"}:
            raise TypeError(f"the jobs of one call share a queue: pass {min(queue)} to record_all")
        self.payload = payload
        self.options = options


def _hash(*texts: str) -> str:
    """Is the hash in a label, which is stored format: see the Go package internal/datasubject."""
    encoded = [part.encode(errors="replace") for part in texts]
    return hashlib.sha256(b"".join(len(part).to_bytes(4) + part for part in encoded)).hexdigest()[:32]


def _as_asker(hashed: str) -> str:
    """Marks a hash as that of somebody who has only asked for a job: see `Label.AsAsker` in Go."""
    return hashed and _ASKER_MARK + hashed[len(_ASKER_MARK) :]


def _label_for_key(label: str, key: str) -> str:
    """Returns what a job with a unique key gets of its handler's label: see `Label.ForJob` in Go."""
    subject, _, tenant = label.removeprefix(_LABEL_PREFIX).partition("/")
    if not subject:
        return ""
    asker = _as_asker(subject)
    parts = [part for at, char in enumerate(key) if char in "/:" for part in (key[:at], key[at + 1 :])]
    for name in (key, *parts):
        named = _hash("countersign/data-subject/v1", name.strip())
        inherited = _hash("countersign/event-subject/v1", named)
        if asker in (_as_asker(named), _as_asker(inherited)):
            return f"{_LABEL_PREFIX}{inherited}/{_as_asker(tenant)}"
    return f"{_LABEL_PREFIX}{asker}/{_as_asker(tenant)}"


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
    has_own_subject = bool(text("data_subject", data_subject))
    if data_subject is None and job:
        data_subject = _label_for_key(job.data_subject, unique_key) if unique_key else job.data_subject
    label = text("data_subject", data_subject)
    keeps_subject = label and not label.startswith(_LABEL_PREFIX + _ASKER_MARK)
    drops_subject = job and job.data_subject and unique_key and not has_own_subject and (not keeps_subject or job.tenant_hash)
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
        data_subject=label,
        meta=encode_meta(job.meta if job and not drops_subject else "", options.get("meta")),
        scope=scope(options.get("tenant"), options.get("event_store")),
        cause=f"job/{job.id}" if job else "",
    )


def new_request(kind: str, payload: object, options: RecordOptions) -> pb.RecordOccurrenceRequest:
    """Is `new_record` for a call of the server. The job always has an id, so that the call can be repeated."""
    request = new_record(kind, payload, options, RecordOptions.__optional_keys__)
    request.until_ended = flag("until_ended", options.get("until_ended", False))
    request.replace = flag("replace", options.get("replace", False))
    if (max_delay := options.get("max_delay")) is not None:
        request.max_delay = Duration.from_seconds(seconds("max_delay", max_delay, 0.001))
    if request.until_ended and not request.unique_key:
        raise ValueError("until_ended needs a unique_key")
    if request.replace and (request.until_ended or not request.unique_key):
        raise ValueError("replace needs a unique_key, and can't go with until_ended")
    if max_delay is not None and not request.replace:
        raise ValueError("max_delay needs replace")
    request.id_is_random = not request.idempotency_id
    request.idempotency_id = request.idempotency_id or random_id()
    return request


def random_id() -> str:
    """Only an id of this form lets retention delete its job completely."""
    return base64.b32encode(secrets.token_bytes(20)).decode()[:26]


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
