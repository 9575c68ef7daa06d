"""Runs handlers: plain ones in threads, and async ones on an event loop. Neither can block the loop that keeps the leases."""

import asyncio
import contextlib
import contextvars
import inspect
import json
import queue
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from typing import TypeAlias

from opentelemetry import trace

from . import _django
from ._job import Job, NotYet, Throttled
from ._origin import enter_job
from .v1 import store_pb as pb

Handler: TypeAlias = Callable[[Job], object]


class Interrupted(Exception):
    """The outcome of a handler that has not begun, or has returned after it had learnt of a stop."""


class _StopEvent(threading.Event):
    """Notes whether the handler has seen it set. Such a handler may have returned early, and any other has done its work."""

    is_seen = False

    def is_set(self) -> bool:
        return self._note(super().is_set())

    def wait(self, timeout: float | None = None) -> bool:
        return self._note(super().wait(timeout))

    def __bool__(self) -> bool:
        return self.is_set()  # otherwise `if job.stopped:` would always be true

    def _note(self, is_set: bool) -> bool:
        if is_set:
            self.is_seen = True
        return is_set


class Mailbox:
    """Calls functions on an event loop from other threads, and wakes it only once for many."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._calls: deque[Callable[[], object]] = deque()
        self._is_woken = False

    def post(self, call: Callable[[], object]) -> None:
        self._calls.append(call)
        if not self._is_woken:
            self._is_woken = True
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._deliver)

    def _deliver(self) -> None:
        self._is_woken = False
        for _ in range(len(self._calls)):
            self._calls.popleft()()


class Threads:
    """A pool of daemon threads. Those of a ThreadPoolExecutor would let a stuck handler keep the process from exiting."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._calls: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self.submit = self._calls.put
        for number in range(size):  # all now: beside handlers that compute, each start would hold up the worker for long
            threading.Thread(target=self._serve, name=f"countersign-handler-{number}", daemon=True).start()

    def close(self) -> None:
        for _ in range(self._size):
            self._calls.put(None)

    def _serve(self) -> None:
        while call := self._calls.get():
            call()


class Call:
    """One call of a handler, in a context of its own. `report` gets its error or None, exactly once and in any thread."""

    def __init__(self, handler: Handler, claimed: pb.Claimed, loop: Mailbox, report: Callable[[BaseException | None], None]) -> None:
        self._handler = handler
        self._claimed = claimed
        self._loop = loop
        self._report = report
        self._context = contextvars.copy_context()
        self._stopped = _StopEvent()
        self._span: trace.Span = trace.INVALID_SPAN
        self._task: asyncio.Task[None] | None = None
        self._is_awaiting = False

    def start(self, threads: Threads) -> None:
        if inspect.iscoroutinefunction(self._handler):
            self._loop.post(lambda: self._context.run(self._call, contextlib.nullcontext()))
        else:
            threads.submit(lambda: self._context.run(self._call, _django.request()))

    def stop(self) -> None:
        self._stopped.set()
        self._loop.post(self._cancel)

    def _call(self, surroundings: contextlib.AbstractContextManager[None]) -> None:
        try:
            if self._stopped.is_set():
                raise Interrupted
            self._span = enter_job(self._claimed)
            with surroundings:
                result = self._handler(self._decode())
            if inspect.isgenerator(result) or inspect.isasyncgen(result):
                raise TypeError("the handler has returned a generator, whose code has not run")
        except BaseException as error:  # also SystemExit, which must not end the worker
            self._end(error)
            return
        if inspect.isawaitable(result):
            context = contextvars.copy_context()
            self._loop.post(lambda: self._start_task(result, context))
        else:
            self._end(None)

    def _decode(self) -> Job:
        job = self._claimed
        return Job(
            json.loads(job.payload),
            kind=job.trigger,
            id=job.id,
            idempotency_id=job.idempotency_id,
            global_id=job.global_id,
            attempt=job.attempt,
            tenant=job.scope.namespace if job.scope else "",
            order_key=job.order_key,
            limit_key=job.limit_key,
            stopped=self._stopped,
        )

    def _start_task(self, result: Awaitable[object], context: contextvars.Context) -> None:
        self._task = asyncio.create_task(self._await(result), name=f"countersign {self._claimed.trigger}", context=context)

    async def _await(self, result: Awaitable[object]) -> None:
        try:
            async with _django.async_request():
                if inspect.iscoroutine(result) and self._stopped.is_set():
                    result.close()
                    raise Interrupted
                self._is_awaiting = True
                try:
                    await result
                finally:
                    self._is_awaiting = False
        except BaseException as error:
            self._end(error)
        else:
            self._end(None)

    def _cancel(self) -> None:
        if self._task and self._is_awaiting:
            self._stopped.is_seen = True
            self._task.cancel()

    def _end(self, error: BaseException | None) -> None:
        while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:  # from a TaskGroup
            error = error.exceptions[0]
        is_cancelled = isinstance(error, asyncio.CancelledError) and self._task is not None and self._task.cancelling() > 0
        if is_cancelled or (error is None and self._stopped.is_seen):
            error = Interrupted()
        if error is not None and not isinstance(error, Interrupted | NotYet | Throttled):
            self._span.set_status(trace.StatusCode.ERROR, type(error).__name__)
        self._span.end()
        self._report(error)
