"""Treats a job as Django treats a request. Django is no dependency: without it in `sys.modules`, nothing here has an effect."""

import contextlib
import sys
from collections.abc import Awaitable, Callable


def close_old_connections() -> None:
    """Otherwise a broken connection would fail every later job of its thread."""
    if "django.db" in sys.modules:
        with contextlib.suppress(Exception):  # as when Django has no settings
            sys.modules["django.db"].close_old_connections()


def close_connections() -> None:
    """Closes those of this thread, also if CONN_MAX_AGE would keep them."""
    if "django.db" in sys.modules:
        with contextlib.suppress(Exception):
            sys.modules["django.db"].connections.close_all()


async def await_with_own_connections(work: Callable[[], Awaitable[None]]) -> None:
    """Gives the queries of an async job a thread of their own. By default, all tasks share one, with its connections."""
    if "django.db" not in sys.modules:
        await work()
        return
    asgiref = sys.modules["asgiref.sync"]
    async with asgiref.ThreadSensitiveContext():
        try:
            await work()
        finally:
            await asgiref.sync_to_async(close_connections)()
