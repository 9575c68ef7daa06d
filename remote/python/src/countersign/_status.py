"""What a client can read about a job."""

import json
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal, cast

from protobuf.wkt import Timestamp

from .v1 import store_pb as pb

JobState = Literal["waiting", "claimed", "completed", "quarantined", "cancelled"]


@dataclass(frozen=True, kw_only=True)
class JobStatus:
    """A job as it is stored. The ids are those of `Job`, and the times are the store's, in UTC."""

    id: str
    idempotency_id: str
    kind: str
    tenant: str
    state: JobState
    """A job is "claimed" while it runs."""
    payload: Any = field(repr=False)
    """The decoded JSON, or None after the job was pruned or erased."""
    attempt: int
    """How many attempts have begun."""
    last_error: str
    """That of the last failed attempt, or empty."""
    cancel_reason: str
    recorded_at: datetime | None
    due_at: datetime | None
    """Is set while the job waits."""
    ended_at: datetime | None
    """When the job was completed, quarantined or cancelled."""


def decode_status(job: pb.Occurrence) -> JobStatus:
    return JobStatus(
        id=job.id,
        idempotency_id=job.idempotency_id,
        kind=job.trigger,
        tenant=job.scope.namespace if job.scope else "",
        state=cast("JobState", job.state),
        payload=json.loads(job.payload or "null"),
        attempt=job.attempt,
        last_error=job.last_error,
        cancel_reason=job.cancelled_by.reason if job.cancelled_by else "",
        recorded_at=_to_datetime(job.recorded_at),
        due_at=_to_datetime(job.due_at),
        ended_at=_to_datetime(job.ended_at),
    )


def _to_datetime(time: Timestamp | None) -> datetime | None:
    return None if time is None else time.to_datetime()


@dataclass(frozen=True, kw_only=True)
class FlowState:
    """Whether a flow has ended, and whether it needs an operator."""

    state: Literal["running", "stuck", "completed", "failed", "cancelled"]
    """A stuck flow is held, has a call in doubt that waits for an operator, or waits for such a flow. It can still go on."""

    reason: str
    """Why it is stuck, has failed or was cancelled. It can quote your errors, so it is not for customers."""
