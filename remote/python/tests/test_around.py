"""The hook around handlers, and what a job knows about its attempts."""

import asyncio
import contextlib
import contextvars
import queue
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest
from support import HANG, TOKEN, Server, working

import countersign
from countersign import Job, Worker
from countersign._around import Around
from countersign._handlers import _to_job
from countersign.v1 import store_pb as pb

current: contextvars.ContextVar[str] = contextvars.ContextVar("current")


def plain(job: Job) -> object:
    assert current.get() == job.idempotency_id
    if job.payload == "fails":
        raise ValueError("it has failed")
    return countersign.Discard("it is void") if job.payload == "discards" else None


async def coroutine(job: Job) -> object:
    await asyncio.sleep(0)
    return plain(job)


@pytest.mark.parametrize("handler", [plain, coroutine, lambda job: coroutine(job)], ids=["plain", "async", "returns a coroutine"])
def test_the_hook_surrounds_each_handler_and_hides_no_error(server: Server, kind: str, handler: Callable[[Job], object]) -> None:
    seen: dict[str, str] = {}

    @contextlib.contextmanager
    def around(job: Job) -> Iterator[None]:
        thread = threading.get_ident()
        token = current.set(job.idempotency_id)
        try:
            yield
        except Exception as error:  # and forgets to raise it again
            seen[job.idempotency_id] = type(error).__name__
        current.reset(token)
        assert threading.get_ident() == thread
        if job.payload == "hook fails":
            raise countersign.Never("the commit has failed")

    worker = Worker(server.url, token=TOKEN, around=around)
    worker.job(kind, attempts=1)(handler)
    expected = {"succeeds": "completed", "fails": "quarantined", "discards": "cancelled", "hook fails": "quarantined"}
    server.client.record_all(kind, [countersign.NewJob(name, id=name) for name in expected])
    with working(worker):
        assert {name: server.ended(kind, name).state for name in expected} == expected
    assert seen == {"fails": "ValueError", "discards": "Discard"}
    assert "it has failed" in server.client.read(kind, "fails").last_error


@pytest.mark.parametrize("is_async", [True, False])
def test_a_stop_passes_through_the_hook(server: Server, kind: str, is_async: bool) -> None:
    events: queue.SimpleQueue[str] = queue.SimpleQueue()

    @contextlib.contextmanager
    def around(_job: Job) -> Iterator[None]:
        with contextlib.suppress(BaseException):
            yield
        events.put("left")

    async def wait(_job: Job) -> None:
        events.put("began")
        await asyncio.Event().wait()

    worker = Worker(server.url, token=TOKEN, stop_timeout=0, around=around)
    worker.job(kind)(wait if is_async else lambda job: wait(job))
    server.client.record(kind, 1, id="a")
    with working(worker):
        assert events.get(timeout=HANG) == "began"
    assert events.get(timeout=HANG) == "left"
    job = server.client.read(kind, "a")
    assert (job.state, job.attempt) == ("waiting", 0)


def returns_at_the_stop(job: Job) -> None:
    job.stopped.wait(HANG)


async def swallows_the_cancellation(_job: Job) -> None:
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.Event().wait()


@pytest.mark.parametrize("cause", ["deployment", "timeout"])
@pytest.mark.parametrize(
    "handler",
    [returns_at_the_stop, swallows_the_cancellation, lambda job: swallows_the_cancellation(job)],
    ids=["plain", "async", "returns a coroutine"],
)
def test_the_hook_sees_no_success_after_the_handler_has_seen_its_stop(
    server: Server, kind: str, handler: Callable[[Job], object], cause: str
) -> None:
    events: queue.SimpleQueue[str] = queue.SimpleQueue()

    @contextlib.contextmanager
    def transaction(_job: Job) -> Iterator[None]:
        events.put("began")
        try:
            yield
        except countersign.Interrupted:
            events.put("rolled back")
        else:
            events.put("committed")

    worker = Worker(server.url, token=TOKEN, stop_timeout=0, around=transaction)
    worker.job(kind, attempts=1, timeout=1 if cause == "timeout" else None)(handler)
    server.client.record(kind, 1, id="a")
    with working(worker):
        assert events.get(timeout=HANG) == "began"
        if cause == "timeout":
            assert server.ended(kind, "a").state == "quarantined"
    assert events.get(timeout=HANG) == "rolled back"
    if cause == "deployment":
        job = server.client.read(kind, "a")
        assert (job.state, job.attempt) == ("waiting", 0)


def raises_at_the_stop(job: Job) -> None:
    job.stopped.wait(HANG)
    raise countersign.Interrupted


def fails_at_the_stop(job: Job) -> None:
    job.stopped.wait(HANG)
    raise ValueError("the file is damaged")


@pytest.mark.parametrize(
    ("handler", "verdict", "cause", "state"),
    [
        (returns_at_the_stop, countersign.Never("unknown"), "deployment", "waiting"),
        (returns_at_the_stop, countersign.Discard("unknown"), "deployment", "waiting"),
        (swallows_the_cancellation, countersign.Never("unknown"), "deployment", "waiting"),
        (raises_at_the_stop, countersign.Never("unknown"), "deployment", "waiting"),
        (fails_at_the_stop, countersign.Never("unknown"), "deployment", "quarantined"),
        (fails_at_the_stop, countersign.Discard("unknown"), "deployment", "cancelled"),
        (returns_at_the_stop, countersign.Snooze(3600), "deployment", "snoozed"),
        (returns_at_the_stop, countersign.Never("too large"), "timeout", "quarantined"),
    ],
)
def test_a_hook_that_translates_errors_ends_no_healthy_job(
    server: Server, kind: str, handler: Callable[[Job], object], verdict: Exception, cause: str, state: str
) -> None:
    began = threading.Event()

    @contextlib.contextmanager
    def translate(_job: Job) -> Iterator[None]:
        began.set()
        try:
            yield
        except Exception as error:
            raise verdict from error

    worker = Worker(server.url, token=TOKEN, stop_timeout=0, around=translate)
    worker.job(kind, attempts=5, timeout=1 if cause == "timeout" else None)(handler)
    server.client.record(kind, 1, id="a")
    with working(worker):
        assert began.wait(HANG)
        if cause == "timeout":
            assert server.ended(kind, "a").attempt == 1
    job = server.client.read(kind, "a")
    is_snoozed = job.due_at is not None and job.due_at > datetime.now(UTC) + timedelta(minutes=30)
    assert ("snoozed" if is_snoozed else job.state) == state


def test_the_hook_sees_the_success_of_a_handler_that_never_looked_at_its_stop(server: Server, kind: str) -> None:
    committed: list[str] = []

    @contextlib.contextmanager
    def transaction(job: Job) -> Iterator[None]:
        yield
        committed.append(job.idempotency_id)

    def outlasts_its_timeout(job: Job) -> None:
        assert threading.Event.wait(job.stopped, HANG)  # the method of the base class does not count as a look

    worker = Worker(server.url, token=TOKEN, around=transaction)
    worker.job(kind, attempts=1, timeout=1)(outlasts_its_timeout)
    server.client.record(kind, 1, id="a")
    with working(worker):
        assert server.ended(kind, "a").state == "completed"
    assert committed == ["a"]


def test_an_async_hook_is_for_async_handlers(server: Server, kind: str) -> None:
    @contextlib.asynccontextmanager
    async def around(job: Job) -> AsyncIterator[None]:
        current.set(job.idempotency_id)
        yield

    worker = Worker(server.url, token=TOKEN, around=around)
    with pytest.raises(TypeError, match="around is async"):
        worker.job(kind)(plain)
    worker.job(kind, attempts=1)(coroutine)
    server.client.record(kind, 1, id="a")
    with working(worker):
        assert server.ended(kind, "a").state == "completed"


@dataclass(frozen=True)
class DeclinedError(Exception):
    code: str


@dataclass(frozen=True)
class UnknownCustomer(countersign.Never):
    number: int


@dataclass(frozen=True)
class Void(countersign.Discard):
    code: str


def raises_a_frozen_error(job: Job) -> None:
    raise DeclinedError("no funds") if job.payload == "declined" else UnknownCustomer(7)


async def awaits_a_frozen_error(job: Job) -> None:
    raises_a_frozen_error(job)


@contextlib.contextmanager
def discards_declined(_job: Job) -> Iterator[None]:
    try:
        yield
    except DeclinedError as error:
        raise Void(error.code) from error


@contextlib.asynccontextmanager
async def discards_declined_async(_job: Job) -> AsyncIterator[None]:
    try:
        yield
    except DeclinedError as error:
        raise Void(error.code) from error


@pytest.mark.parametrize(
    ("handler", "around", "declined"),
    [
        (raises_a_frozen_error, discards_declined, "cancelled"),
        (awaits_a_frozen_error, discards_declined, "cancelled"),
        (awaits_a_frozen_error, discards_declined_async, "cancelled"),
        (awaits_a_frozen_error, None, None),
    ],
)
def test_a_frozen_exception_keeps_its_meaning(
    server: Server, kind: str, handler: Callable[[Job], object], around: Around | None, declined: str | None
) -> None:
    worker = Worker(server.url, token=TOKEN, around=around)
    worker.job(kind, retry_delay=3600)(handler)  # an error that has lost its meaning would wait for a retry
    expected = {"unknown": "quarantined"} | ({"declined": declined} if declined else {})
    server.client.record_all(kind, [countersign.NewJob(name, id=name) for name in expected])
    with working(worker):
        assert {name: server.ended(kind, name).state for name in expected} == expected


def test_a_hook_without_its_decorator_is_refused(server: Server) -> None:
    def around(_job: Job) -> Iterator[None]:
        yield

    with pytest.raises(TypeError, match="contextmanager"):
        Worker(server.url, around=around)  # type: ignore[arg-type]


def test_a_hook_that_cannot_take_a_job_is_refused(server: Server) -> None:
    @contextlib.contextmanager
    def scope() -> Iterator[None]:
        yield

    def middleware(_job: Job, call_next: Callable[[], None]) -> None:
        call_next()

    for hook in (scope, scope(), middleware):
        with pytest.raises(TypeError, match="around must"):
            Worker(server.url, around=hook)  # type: ignore[arg-type]
    for fitting in (lambda _job: scope(), contextlib.nullcontext):
        Worker(server.url, around=fitting)


def test_a_job_knows_its_last_attempt(server: Server, worker: Worker, kind: str) -> None:
    seen: list[tuple[int, bool]] = []

    @worker.job(kind, attempts=3, retry_delay=0)
    def handle(job: Job) -> None:
        seen.append((job.attempt, job.is_last_attempt))
        raise ValueError

    server.client.record(kind, 1, id="a")
    with working(worker):
        assert server.ended(kind, "a").state == "quarantined"
    assert seen == [(1, False), (2, False), (3, True)]


def test_the_last_attempt_is_never_guessed() -> None:
    def job_of(attempt_limit: int) -> Job:
        return _to_job(pb.Claimed(payload="1", attempt=3, uncounted_attempts=1, attempt_limit=attempt_limit), threading.Event())

    assert (job_of(2).is_last_attempt, job_of(3).is_last_attempt) == (True, False)
    assert countersign.testing.make_job(is_last_attempt=True).is_last_attempt
    assert "attempt=3" in repr(job_of(0))
    with pytest.raises(countersign.RefusedError, match="built-in backend") as refusal:
        _ = job_of(0).is_last_attempt
    assert refusal.value.type == "unsupported"
