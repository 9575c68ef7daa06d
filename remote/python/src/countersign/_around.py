"""Runs a handler inside the context manager of the worker's option `around`.

A hook that reports an error and forgets to raise it again would complete each job that has failed. So no manager can
suppress an error.
"""

import contextlib
import inspect
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager

from ._job import Job

Manager = AbstractContextManager[object] | AbstractAsyncContextManager[object]
Around = Callable[[Job], Manager]


def check_around(around: Around | None) -> Around | None:
    """Refuses a hook that would fail each job of the worker."""
    if around is None:
        return None
    is_manager = isinstance(around, contextlib.ContextDecorator | contextlib.AsyncContextDecorator)  # it is callable too
    if is_manager or not callable(around):
        raise TypeError(f"around must be a function that gets a job and returns a context manager, not {around!r}")
    if inspect.isgeneratorfunction(around) or inspect.isasyncgenfunction(around) or inspect.iscoroutinefunction(around):
        raise TypeError("around must return a context manager: write it with yield, and decorate it with @contextlib.contextmanager")
    if not _takes_a_job(around):
        raise TypeError("around must take the job as its only argument, and return a context manager, as in lambda job: scope()")
    return around


def _takes_a_job(around: Around) -> bool:
    try:
        signature = inspect.signature(around)
    except (TypeError, ValueError):  # native code need not tell its parameters
        return True
    try:
        signature.bind(None)
    except TypeError:
        return False
    return True


def check_fit(around: Around | None, kind: str, *, is_async: bool) -> None:
    """Refuses an async hook for a plain handler at the start, so that its jobs don't fail one by one."""
    if around is not None and not is_async and inspect.isasyncgenfunction(inspect.unwrap(around)):
        raise TypeError(f"around is async, but the handler of {kind!r} is not: use @contextlib.contextmanager, which fits both")


def call_within(manager: Manager, work: Callable[[], None]) -> None:
    if not isinstance(manager, AbstractContextManager):
        raise TypeError(f"around must return a plain context manager for a plain handler, not {type(manager).__name__}")
    suppressed: BaseException | None = None
    with manager:
        try:
            work()
        except BaseException as error:
            suppressed = error
            raise
    if suppressed is not None:
        raise suppressed


async def await_within(manager: Manager, work: Callable[[], Awaitable[None]]) -> None:
    suppressed: BaseException | None = None
    async with contextlib.AsyncExitStack() as stack:
        if isinstance(manager, AbstractAsyncContextManager):
            await stack.enter_async_context(manager)
        else:
            stack.enter_context(manager)
        try:
            await work()
        except BaseException as error:
            suppressed = error
            raise
    if suppressed is not None:
        raise suppressed
