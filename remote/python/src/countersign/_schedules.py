"""Stores the schedules of a worker's job kinds. The server ticks them."""

from typing import Literal

from ._errors import RefusedError, UnknownOutcomeError
from ._link import Link
from .v1 import store_pb as pb

Schedule = str | Literal[False]
"""A cron expression, or False to remove the stored schedule."""

_EMPTY = "the response is empty, so it is not from a countersign server"


async def store_schedules(link: Link, scope: pb.Scope | None, schedules: dict[str, Schedule]) -> None:
    """It can be repeated after any error."""
    queue = pb.Scope(event_store=scope.event_store, namespace=scope.namespace or "default") if scope else None
    for kind, cron in schedules.items():
        try:
            stored_id = await _store(link, queue, kind, cron)
        except RefusedError as error:
            raise RefusedError(f"the schedule of {kind!r} is refused: {error}", error.detail) from None
        if not stored_id:
            raise UnknownOutcomeError(_EMPTY)


async def _store(link: Link, queue: pb.Scope | None, kind: str, cron: Schedule) -> str:
    if cron is False:
        return (await link.call(pb.RemoveScheduleRequest(scope=queue, trigger=kind), pb.RemoveScheduleResponse)).id
    return (await link.call(pb.SetScheduleRequest(scope=queue, trigger=kind, cron=cron), pb.SetScheduleResponse)).id
