"""Runs a handler inside the context manager of the worker's option `around`.

A hook that reports an error and forgets to raise it again would complete each job that has failed. So no manager can
suppress an error.
"""

import contextlib
import inspect
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import FrozenInstanceError
from types import TracebackType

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
    inside = _NoteError()
    with _RestoreError(inside), manager, inside:
        work()


async def await_within(manager: Manager, work: Callable[[], Awaitable[None]]) -> None:
    inside = _NoteError()
    with _RestoreError(inside):
        if isinstance(manager, AbstractAsyncContextManager):
            async with manager:
                with inside:
                    await work()
        else:
            with manager, inside:
                await work()


class _NoteError(AbstractContextManager[None]):
    """Stands inside the hook, and notes the handler's error."""

    error: BaseException | None = None

    def __exit__(self, _kind: type[BaseException] | None, error: BaseException | None, _traceback: TracebackType | None) -> None:
        self.error = error


class _RestoreError(AbstractContextManager[None]):
    """Stands outside the hook, and raises the handler's error again if the hook has lost it."""

    def __init__(self, inside: _NoteError) -> None:
        self._inside = inside

    def __exit__(self, _kind: type[BaseException] | None, error: BaseException | None, _traceback: TracebackType | None) -> None:
        original = self._inside.error
        if original is not None and (error is None or _is_refused_traceback(error, original)):
            raise original


def _is_refused_traceback(error: BaseException, original: BaseException) -> bool:
    """`contextlib.contextmanager` assigns to the traceback of an error that passes through it, which a frozen one refuses."""
    return isinstance(error, FrozenInstanceError) and error.__context__ is original and "__traceback__" in str(error)
