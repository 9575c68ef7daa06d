"""Treats a job as Django treats a request: a connection that is broken or older than CONN_MAX_AGE is closed before and after it."""

import contextlib
import sys
from collections.abc import AsyncIterator, Iterator


def _is_in_use() -> bool:
    return "django.db" in sys.modules and sys.modules["django.conf"].settings.configured


@contextlib.contextmanager
def request() -> Iterator[None]:
    _close_old_connections()
    try:
        yield
    finally:
        _close_old_connections()


@contextlib.asynccontextmanager
async def async_request() -> AsyncIterator[None]:
    if not _is_in_use():
        yield
        return
    from asgiref.sync import ThreadSensitiveContext, sync_to_async

    async with ThreadSensitiveContext():  # the job's queries get a thread of their own, which ends with it
        try:
            yield
        finally:
            await sync_to_async(sys.modules["django.db"].connections.close_all)()


def _close_old_connections() -> None:
    if _is_in_use():
        with contextlib.suppress(Exception):  # it must not turn a finished job into a failed one
            sys.modules["django.db"].close_old_connections()
