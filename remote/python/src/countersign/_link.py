"""What the parts of a running worker share: its connection, its clock, its tasks, and a way to wait for each other."""

import asyncio
import functools
import logging
import math
import random
import time
from collections.abc import Callable
from typing import Any

from protobuf import Message

from ._connection import Connection, Reply
from ._errors import CountersignError, RefusedError

log = logging.getLogger("countersign")

_TOKEN_PATIENCE = 60.0

# Linux's monotonic clock stands still while the machine sleeps, but leases run on.
now: Callable[[], float] = functools.partial(time.clock_gettime, time.CLOCK_BOOTTIME) if hasattr(time, "CLOCK_BOOTTIME") else time.monotonic


def backoff(failures: int, longest: float = 2) -> float:
    """Returns a random pause, so that the workers of a server don't come back together."""
    return random.uniform(0.25, 1) * min(0.025 * 2.0 ** min(failures, 10), longest)


class Link:
    """Belongs to the worker's own event loop."""

    def __init__(self, connection: Connection, lease: float) -> None:
        self.connection = connection
        self.lease = lease
        self.call_timeout = max(lease / 4, 5)
        self.tasks = asyncio.TaskGroup()
        self.changed = asyncio.Event()  # is also set at each tick, so a condition can depend on the time and on other threads
        self._refusal_counts_at: float | None = -math.inf  # None while the token works
        self._warned_at: dict[str, float] = {}

    async def until(self, condition: Callable[[], object], deadline: float = math.inf) -> None:
        while not condition() and now() < deadline:
            self.changed.clear()
            await self.changed.wait()

    async def call(self, request: Message[Any], reply: type[Reply], timeout: float | None = None) -> Reply:
        answer = await self.connection.call(request, reply, timeout or self.call_timeout)
        self._refusal_counts_at = None
        return answer

    def is_final(self, error: CountersignError) -> bool:
        """While a token is replaced, one server can lag behind the others. So a token that has worked is tried for another minute."""
        if error.type != "unauthenticated":
            return isinstance(error, RefusedError)
        if self._refusal_counts_at is None:
            self._refusal_counts_at = now() + _TOKEN_PATIENCE
        return now() >= self._refusal_counts_at

    def warn(self, what: str, error: Exception) -> None:
        """Logs a failure that will be repeated, at most every ten seconds."""
        if now() >= self._warned_at.get(what, -math.inf) + 10:
            self._warned_at[what] = now()
            log.warning("%s, and tries again: %s", what, error)
