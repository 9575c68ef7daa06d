"""The threads of plain handlers."""

import queue
import threading
from collections.abc import Callable

from . import _django

_IDLE_AFTER = 5.0  # seconds without a job, after which a thread closes its database connections

_Inbox = queue.SimpleQueue[Callable[[], None] | None]


class Threads:
    """Its threads are daemons. Those of a ThreadPoolExecutor would let a stuck handler keep the process from exiting.

    Each thread can keep a database connection. So the one that has worked last gets the next job, and the others stay idle.
    """

    def __init__(self, size: int) -> None:
        self._all: list[_Inbox] = []
        self._idle = [self._start() for _ in range(size)]  # all now: beside handlers that compute, each start would hold up the worker

    def submit(self, call: Callable[[], None]) -> None:
        """Only one thread may call it. If none is idle, as when a hung handler was given up, it starts another."""
        inbox = self._idle.pop() if self._idle else self._start()
        inbox.put(call)

    def close(self) -> None:
        for inbox in self._all:
            inbox.put(None)

    def _start(self) -> _Inbox:
        inbox = _Inbox()
        threading.Thread(target=self._serve, args=[inbox], name=f"countersign-handler-{len(self._all)}", daemon=True).start()
        self._all.append(inbox)
        return inbox

    def _serve(self, inbox: _Inbox) -> None:
        while call := _await_call(inbox):
            _django.close_old_connections()
            call()
            _django.close_old_connections()
            self._idle.append(inbox)
        _django.close_connections()


def _await_call(inbox: _Inbox) -> Callable[[], None] | None:
    try:
        return inbox.get(timeout=_IDLE_AFTER)
    except queue.Empty:
        _django.close_connections()
        return inbox.get()
