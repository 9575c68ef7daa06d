"""The worker as its user sees it: handlers, signals, and the threads of a run."""

import asyncio
import atexit
import contextlib
import contextvars
import inspect
import itertools
import os
import signal
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, wait
from typing import TypeVar

from ._attempts import Kind
from ._connection import Connection
from ._handlers import Handler
from ._job import Limit, RateLimit, encode_limit, encode_rate
from ._run import Plan, Run
from ._values import Key, Seconds, count, scope, seconds, text
from .v1 import store_pb as pb

_H = TypeVar("_H", bound=Handler)

_running: list[Plan] = []  # a signal stops all workers of the process


class Worker:
    """Claims jobs and calls their handlers. It runs once.

    `concurrency` is how many handlers run at a time in this worker. `timeout` is when a handler is told to stop. `stop_timeout` is how
    long handlers can go on after the worker was told to stop. `attend=False` is for a proxy that does not pass streams on.
    `define=False` is for a token without that right: the kinds then keep their stored options, or else run one job at a time.
    """

    def __init__(
        self,
        url: str,
        *,
        token: str | None = None,
        tenant: Key | None = None,
        all_tenants: bool = False,
        event_store: str | None = None,
        concurrency: int = 32,
        lease: Seconds = 60,
        timeout: Seconds = 300,
        stop_timeout: Seconds = 10,
        attend: bool = True,
        define: bool = True,
        http2: bool = False,
        ca_file: str | os.PathLike[str] | None = None,
    ) -> None:
        if all_tenants and tenant is not None:
            raise ValueError("a worker can have a tenant or all_tenants, but not both")
        queue = scope(tenant, event_store)
        self._plan = Plan(
            connection=Connection(url, token, http2, ca_file),
            scope=pb.Scope(event_store=queue.event_store) if all_tenants else queue,
            concurrency=count("concurrency", concurrency),
            lease=seconds("lease", lease, 0.1, 600),  # a server shortens a longer one
            stop_timeout=seconds("stop_timeout", stop_timeout),
            attend=attend,
            define=define,
        )
        self._timeout = seconds("timeout", timeout, 0.001)
        self._has_run = False

    def job(
        self,
        kind: str,
        *,
        attempts: int = 10,
        concurrency: int = 32,
        timeout: Seconds | None = None,
        rate_limit: RateLimit | None = None,
        limits: Iterable[Limit] | None = None,
    ) -> Callable[[_H], _H]:
        """Returns a decorator that makes a plain or async function the handler of a kind.

        All options but `timeout` hold for all workers together. Without `limits`, the kind keeps its stored ones, and `[]` removes them.
        """
        if callable(kind):
            raise TypeError('the decorator needs the kind, as in @worker.job("send-invoice")')
        name = text("kind", kind, is_required=True)
        own_timeout = self._timeout if timeout is None else seconds("timeout", timeout, 0.001)
        definition = pb.Definition(attempts=count("attempts", attempts), concurrency=count("concurrency", concurrency))
        definition.rate_limit = encode_rate(rate_limit)
        named_limits = None if limits is None else pb.LimitList(items=[encode_limit(limit) for limit in limits])

        def register(handler: _H) -> _H:
            if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler) or not callable(handler):
                raise TypeError(f"the handler of {name!r} must be a function without yield")
            if name in self._plan.kinds:
                raise ValueError(f"the kind {name!r} has two handlers")
            if self._has_run:
                raise RuntimeError(f"the handler of {name!r} must be added before the worker runs")
            self._plan.kinds[name] = Kind(handler, own_timeout, definition, named_limits)
            return handler

        return register

    def run(self) -> None:
        """Works until SIGTERM, SIGINT or `stop`. A second signal stops the handlers at once.

        Raises the server's `RefusedError`, or a `CountersignError` of the type "overrun" if handlers have ignored the stop.
        """
        if asyncio._get_running_loop():
            raise RuntimeError("run() would block this event loop: use `await worker.run_async()`")
        handlers_loop: Future[asyncio.AbstractEventLoop] = Future()
        ended: Future[None] = Future()

        async def serve_handlers() -> None:
            handlers_loop.set_result(asyncio.get_running_loop())
            await asyncio.wrap_future(ended)

        self._check()
        threading.Thread(target=asyncio.run, args=[serve_handlers()], name="countersign-async-handlers", daemon=True).start()
        with self._stop_at(signal.SIGTERM, signal.SIGINT):
            stopped = self._start(handlers_loop.result(), ended)
            while not wait([stopped], 0.1).done:  # a signal that another thread has received does not interrupt a wait
                pass
            stopped.result()

    async def run_async(self) -> None:
        """Is `run` with the async handlers on this event loop. Cancelling it stops the worker, as does a SIGTERM that nobody handles."""
        self._check()
        with self._stop_at(*([signal.SIGTERM] if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL else [])):
            stopped = asyncio.wrap_future(self._start(asyncio.get_running_loop(), Future()))
            try:
                await asyncio.shield(stopped)
            except asyncio.CancelledError:
                self.stop()
                await asyncio.shield(stopped)
                raise
            finally:
                self._plan.stop(0)  # after a second cancellation

    def stop(self) -> None:
        """Makes the worker claim no more, and returns at once. Any thread can call it, also a handler, and also before `run`."""
        self._plan.stop(self._plan.stop_timeout)

    def _check(self) -> None:
        if not self._plan.kinds:
            raise RuntimeError("the worker has no handlers: add one with @worker.job(kind)")
        if self._has_run:
            raise RuntimeError("a worker runs only once")
        self._has_run = True

    def _start(self, handlers_loop: asyncio.AbstractEventLoop, ended: Future[None]) -> Future[None]:
        stopped: Future[None] = Future()

        async def run() -> None:
            await Run(self._plan, handlers_loop).run(stopped)

        def serve() -> None:
            try:
                asyncio.run(run())
            except BaseException as error:
                if stopped.done():
                    raise
                stopped.set_exception(error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error)
            finally:
                atexit.unregister(end)
                self._plan.connection.reset()
                ended.set_result(None)

        def end() -> None:  # pyqwest's threads must not call into an interpreter that shuts down
            self._plan.is_exiting = True
            thread.join(1)

        thread = threading.Thread(target=contextvars.copy_context().run, args=[serve], name="countersign-worker", daemon=True)
        atexit.register(end)
        thread.start()
        return stopped

    @contextlib.contextmanager
    def _stop_at(self, *numbers: signal.Signals) -> Iterator[None]:
        pid = os.getpid()
        signals = itertools.count()

        def stop_all(number: int, _frame: object) -> None:
            if os.getpid() != pid:  # a handler has forked, and multiprocessing ends its processes with SIGTERM
                signal.signal(number, signal.SIG_DFL)
                signal.raise_signal(number)
            is_first = next(signals) == 0
            for plan in list(_running):
                plan.stop(plan.stop_timeout if is_first else 0)

        _running.append(self._plan)
        is_main = threading.current_thread() is threading.main_thread()
        previous = {number: signal.signal(number, stop_all) for number in numbers if is_main}
        try:
            yield
        finally:
            self.stop()  # also if another signal's handler has raised an exception
            _running.remove(self._plan)
            for number, handler in previous.items():
                signal.signal(number, signal.SIG_DFL if handler is None else handler)
