"""What a worker makes of its handlers. remote/internal/faults has the faults of networks and servers."""

import asyncio
import functools
import os
import queue
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from support import HANG, TENANT_TOKEN, TOKEN, WORK_TOKEN, Proxy, Server, eventually, serve, working

import countersign
from countersign import Job, Worker
from countersign.v1 import store_pb as pb


@pytest.mark.parametrize("http2", [False, True])
def test_all_sorts_of_handlers_complete_their_jobs(server: Server, kind: str, http2: bool) -> None:
    seen: dict[str, Job] = {}

    def plain(job: Job) -> None:
        seen[job.kind] = job

    async def coroutine(job: Job) -> None:
        await asyncio.sleep(0)
        plain(job)

    class Instance:
        async def __call__(self, job: Job) -> None:
            await coroutine(job)

    handlers: list[Callable[[Job], object]] = [plain, coroutine, lambda job: coroutine(job), functools.partial(coroutine), Instance()]
    worker = Worker(server.url, token=TOKEN, http2=http2)
    for number, handler in enumerate(handlers):
        worker.job(f"{kind}{number}")(handler)
        server.client.record(f"{kind}{number}", {"n": number}, id="a")
    with working(worker):
        stored = [server.ended(f"{kind}{number}", "a") for number in range(len(handlers))]
    for number, occurrence in enumerate(stored):
        job = seen[occurrence.trigger]
        assert (occurrence.state, job.payload, job.id) == ("completed", {"n": number}, occurrence.id)
        assert (job.idempotency_id, job.attempt, job.tenant) == ("a", 1, "default")
        assert job.global_id


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError


@pytest.mark.parametrize("is_async", [False, True])
def test_errors_fail_the_attempt_and_spare_the_worker(server: Server, worker: Worker, kind: str, is_async: bool) -> None:
    errors: dict[str, BaseException] = {
        "KeyError: 'order'": KeyError("order"),
        "SystemExit: 0": SystemExit(0),
        "KeyboardInterrupt": KeyboardInterrupt(),
        "CancelledError": asyncio.CancelledError(),
        "ValueError: \\ud800": ValueError("\ud800\0" + "x" * 10_000),
        "Unprintable": Unprintable(),
    }

    def plain(job: Job) -> None:
        raise errors[job.payload]

    async def coroutine(job: Job) -> None:
        plain(job)

    worker.job(kind, attempts=1)(coroutine if is_async else plain)
    with working(worker):
        for text in errors:
            server.client.record(kind, text, id=text)
        for text in errors:
            job = server.ended(kind, text)
            assert job.state == "quarantined"
            assert text in job.last_error


def test_a_handler_that_returns_a_generator_has_not_worked(server: Server, worker: Worker, kind: str) -> None:
    def generate(_: Job) -> Iterator[None]:
        yield

    with pytest.raises(TypeError, match="without yield"):
        worker.job(kind)(generate)
    worker.job(kind, attempts=1)(lambda job: generate(job))
    server.client.record(kind, 1, id="a")
    with working(worker):
        assert "generator" in server.ended(kind, "a").last_error


@pytest.mark.parametrize("sort", ["plain", "async", "not awaited"])
def test_a_forgotten_raise_or_await_does_not_complete_the_job(server: Server, worker: Worker, kind: str, sort: str) -> None:
    def refuse(_: Job) -> object:
        return countersign.Never("no such order")

    async def refuse_async(job: Job) -> object:
        return refuse(job)

    async def delegate(job: Job) -> object:
        return refuse_async(job)

    handlers: dict[str, Callable[[Job], object]] = {"plain": refuse, "async": refuse_async, "not awaited": delegate}
    worker.job(kind)(handlers[sort])
    server.client.record(kind, 1, id="a")
    with working(worker):
        job = server.ended(kind, "a")
    assert job.state == "quarantined"
    assert "no such order" in job.last_error


def test_operators_are_told_where_a_worker_runs(proxy: Proxy, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["/srv/büro.py"])
    proxy.faults["Attend"] = [-502] * 1000
    worker = Worker(proxy.url, token=TOKEN)
    worker.job(kind)(print)
    with working(worker):
        headers = eventually(lambda: proxy.headers.get("Attend"))
    origin = [headers.get(f"countersign-{name}") for name in ("program", "host", "pid")]
    assert origin == ["b%C3%BCro.py", socket.gethostname(), str(os.getpid())]


def test_never_and_not_yet(server: Server, worker: Worker, kind: str) -> None:
    @worker.job(kind)
    async def handle(job: Job) -> None:
        if job.payload == "never":
            raise countersign.Never("no such order")
        raise ExceptionGroup("as from a TaskGroup", [countersign.NotYet(3600)])

    server.client.record(kind, "never", id="never")
    server.client.record(kind, "later", id="later")
    with working(worker):
        never = server.ended(kind, "never")
        later = server.job(kind, "later", lambda job: job.epoch and job.state == "waiting")
    assert (never.state, never.attempt) == ("quarantined", 1)
    assert "no such order" in never.last_error
    assert later.attempt == 0
    assert later.due_at and later.due_at.to_seconds() > time.time() + 3000


def test_discard_and_snooze(server: Server, proxy: Proxy, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    uncounted: list[bool] = []

    def rewrite(method: str, body: bytes) -> bytes:
        if method == "ReleaseOccurrence":
            uncounted.append(pb.ReleaseOccurrenceRequest.from_binary(body).uncounted)
        return body

    proxy.rewrite = rewrite
    worker = Worker(proxy.url, token=TOKEN, attend=False)

    @worker.job(kind)
    def handle(job: Job) -> object:
        return countersign.Discard("the order is void") if job.idempotency_id == "void" else countersign.Snooze(3600)

    server.client.record(kind, 1, id="void")
    server.client.record(kind, 2, id="later")
    with working(worker):
        void = server.ended(kind, "void")
        later = server.job(kind, "later", lambda job: job.epoch and job.state == "waiting")
    assert void.state == "cancelled"
    assert "the order is void" in void.last_error
    assert (later.attempt, later.last_error) == (0, "")
    assert later.due_at and later.due_at.to_seconds() > time.time() + 3000
    assert uncounted == [True]
    assert "has failed" not in caplog.text


def test_throttled_pauses_only_its_key(server: Server, worker: Worker, kind: str) -> None:
    endpoint = countersign.Limit(kind, concurrency=2, rate_limit=countersign.RateLimit(1000, 1, burst=10), per_key=True)

    @worker.job(kind, limits=[endpoint])
    def handle(job: Job) -> None:
        if job.idempotency_id == "first":
            raise countersign.Throttled(endpoint, 3600)

    server.client.record(kind, 1, id="first", limit_key="busy")
    with working(worker):
        assert server.job(kind, "first", lambda job: job.epoch and job.state == "waiting").attempt == 0
        server.client.record(kind, 1, id="second", limit_key="busy")
        server.client.record(kind, 1, id="third", limit_key="idle")
        assert server.ended(kind, "third").state == "completed"
    assert server.job(kind, "second").epoch == 0


def test_a_throttled_limit_is_logged_once(server: Server, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    worker = Worker(server.url, token=TOKEN)
    endpoint = countersign.Limit(kind, concurrency=1, per_key=True)

    @worker.job(kind, limits=[endpoint])
    def handle(_: Job) -> None:
        raise countersign.Throttled(endpoint, 3600) from OSError("no credit")

    for key in "ab":
        server.client.record(kind, 1, id=key, limit_key=key)
    with working(worker):
        for key in "ab":
            server.job(kind, key, lambda job: job.epoch and job.state == "waiting")
    assert caplog.text.count("is throttled") == 1
    assert "OSError: no credit" in caplog.text


def test_a_denied_throttle_postpones_its_job(server: Server, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    limits = {kind: pb.LimitList(items=[pb.LimitDefinition(name=kind, concurrency=1)])}
    server.client.store.claim_occurrences(pb.ClaimOccurrencesRequest(worker=kind, triggers=[kind], limits=limits))
    worker = Worker(server.url, token=TENANT_TOKEN)

    @worker.job(kind)
    def handle(_: Job) -> None:
        raise countersign.Throttled(kind, 3600)

    server.client.record(kind, 1, id="a")
    with working(worker):
        server.job(kind, "a", lambda job: job.epoch and job.state == "waiting")
    assert "could not be paused" in caplog.text


def test_a_worker_claims_what_it_can_begin(server: Server, kind: str) -> None:
    worker = Worker(server.url, token=TOKEN, concurrency=3)
    all_places = threading.Barrier(4)
    go_on = threading.Event()

    @worker.job(kind)
    def handle(job: Job) -> None:
        if not go_on.is_set():
            all_places.wait(HANG)
            go_on.wait(HANG)

    ids = [server.client.record(kind, 1).idempotency_id for _ in range(8)]
    with working(worker):
        all_places.wait(HANG)
        assert [server.job(kind, id).state for id in ids].count("claimed") == 3
        go_on.set()
        assert {server.ended(kind, id).state for id in ids} == {"completed"}


def test_a_kind_has_no_limit_by_default(server: Server, kind: str) -> None:
    worker = Worker(server.url, token=TOKEN, concurrency=40)
    all_running = threading.Barrier(41)

    @worker.job(kind)
    def handle(_: Job) -> None:
        all_running.wait(HANG)

    for _ in range(40):
        server.client.record(kind, 1)
    with working(worker):
        all_running.wait(HANG)


def test_a_kind_that_hangs_leaves_a_slot_to_another(server: Server, kind: str) -> None:
    worker = Worker(server.url, token=TOKEN)
    hanging = threading.Semaphore(0)
    others = threading.Semaphore(0)
    end = threading.Event()

    @worker.job(kind)
    def hang(_: Job) -> None:
        hanging.release()
        end.wait()

    @worker.job(f"{kind}-other")
    def other(_: Job) -> None:
        others.release()

    for _ in range(33):
        server.client.record(kind, 1)
    with working(worker):
        try:
            assert all(hanging.acquire(timeout=HANG) for _ in range(31))
            for _ in range(2):
                server.client.record(f"{kind}-other", 1)
                assert others.acquire(timeout=HANG)
        finally:
            end.set()


def test_a_backlog_lets_another_kind_pass(server: Server, kind: str) -> None:
    worker = Worker(server.url, token=TOKEN)
    letters = 400
    begun: list[str] = []
    has_passed = threading.Event()

    @worker.job(kind)
    def send(_: Job) -> None:
        begun.append("letter")
        has_passed.wait(0.25)

    @worker.job(f"{kind}-reset")
    def reset(_: Job) -> None:
        begun.append("reset")
        has_passed.set()

    for _ in range(letters):
        server.client.record(kind, 1)
    server.client.record(f"{kind}-reset", 1)
    with working(worker):
        assert has_passed.wait(HANG)
    assert begun.index("reset") < letters / 2


def test_a_job_with_an_order_key_has_no_last_attempt(server: Server, worker: Worker, kind: str) -> None:
    last: list[bool] = []

    @worker.job(kind, retry_delay=0.001)
    def fail(job: Job) -> None:
        last.append(job.is_last_attempt)
        if job.attempt < 12:
            raise ConnectionError

    server.client.record(kind, 1, id="a", order_key="account")
    with working(worker):
        assert server.ended(kind, "a").state == "completed"
    assert last == [False] * 12


def test_a_handler_that_blocks_the_event_loop_keeps_its_lease(server: Server, kind: str) -> None:
    worker = Worker(server.url, token=TOKEN, lease=3)
    go_on = threading.Event()

    @worker.job(kind)
    async def handle(_: Job) -> None:
        go_on.wait(HANG)

    server.client.record(kind, 1, id="a")
    with working(worker):
        granted = server.job(kind, "a", lambda job: job.state == "claimed").lease_until
        assert server.job(kind, "a", lambda job: job.lease_until != granted).epoch == 1
        go_on.set()
        assert server.ended(kind, "a").state == "completed"


def test_handlers_that_compute_make_the_worker_share_the_gil_more_often(server: Server, worker: Worker, kind: str) -> None:
    usual = sys.getswitchinterval()

    @worker.job(kind)
    def compute(job: Job) -> None:
        while sys.getswitchinterval() > usual and not job.stopped:
            pass

    ids = [server.client.record(kind, 1).idempotency_id for _ in range(8)]
    sys.setswitchinterval(0.05)  # so that a few handlers are like many
    try:
        with working(worker):
            assert {server.ended(kind, id).state for id in ids} == {"completed"}
        assert sys.getswitchinterval() < usual
    finally:
        sys.setswitchinterval(usual)


def test_quick_handlers_of_a_claim_share_a_completion(server: Server, proxy: Proxy, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("countersign._attempts._QUICK", HANG)
    worker = Worker(proxy.url, token=TOKEN, attend=False)
    worker.job(kind)(lambda job: time.sleep(job.payload))
    ids = [server.client.record(kind, seconds).idempotency_id for seconds in (0, 0.02, 0.04)]
    with working(worker):
        assert {server.ended(kind, id).state for id in ids} == {"completed"}
    assert proxy.calls.count("CompleteOccurrences") == 1


def test_a_timeout_fails_the_attempt(server: Server, worker: Worker, kind: str) -> None:
    worker.job(kind + "plain", attempts=1, timeout=0.05)(lambda job: job.stopped.wait())
    worker.job(kind + "async", attempts=1, timeout=0.05)(lambda _: asyncio.Event().wait())
    with working(worker):
        for name in (kind + "plain", kind + "async"):
            server.client.record(name, 1, id="a")
            assert "timeout" in server.ended(name, "a").last_error


@pytest.mark.parametrize("is_async", [False, True])
def test_a_hung_handler_is_given_up(server: Server, kind: str, monkeypatch: pytest.MonkeyPatch, is_async: bool) -> None:
    monkeypatch.setattr("countersign._attempts._OVERTIME", 0.05)
    worker = Worker(server.url, token=TOKEN, concurrency=1, timeout=1)
    go_on = threading.Event()
    has_returned = threading.Event()

    def hang(_: Job) -> None:
        go_on.wait(HANG)
        has_returned.set()

    async def hang_async(job: Job) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.to_thread(hang, job)

    worker.job(kind, attempts=1)(hang_async if is_async else hang)
    worker.job(kind + "next")(lambda _: None)
    server.client.record(kind, 1, id="a")
    with working(worker):
        assert "did not return" in server.ended(kind, "a").last_error
        server.client.record(kind + "next", 1, id="a")
        assert server.ended(kind + "next", "a").state == "completed"
        go_on.set()
        assert has_returned.wait(HANG)
    assert server.job(kind, "a").state == "quarantined"


def test_a_handler_that_hangs_the_event_loop_ends_the_run_and_costs_its_neighbours_nothing(
    server: Server, worker: Worker, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("countersign._attempts._OVERTIME", 0.05)
    go_on = threading.Event()

    @worker.job(kind, attempts=1, timeout=1)
    async def block(_: Job) -> None:
        go_on.wait(HANG)

    ids = [server.client.record(kind, 1).idempotency_id for _ in range(3)]
    try:
        with pytest.raises(countersign.CountersignError, match="the event loop is blocked"):
            worker.run()
    finally:
        go_on.set()
    assert sorted(server.job(kind, id).state for id in ids) == ["quarantined", "waiting", "waiting"]


def test_past_the_default_timeout_a_job_is_failing_and_can_still_complete(
    server: Server, worker: Worker, kind: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("countersign._attempts._DEFAULT_TIMEOUT", 1)
    monkeypatch.setattr("countersign._attempts._OVERTIME", 0.05)
    go_on = threading.Event()
    worker.job(kind)(lambda _: go_on.wait(HANG))
    server.client.record(kind, 1, id="a")
    with working(worker):
        eventually(lambda: server.job(kind, "a").failing_since is not None)
        assert "timeout" in server.job(kind, "a").last_error
        assert "set the option timeout" in caplog.text
        go_on.set()
        job = server.ended(kind, "a")
    assert (job.state, job.attempt, job.failing_since) == ("completed", 1, None)


def test_a_quarantine_is_an_error_with_the_traceback(server: Server, worker: Worker, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    @worker.job(kind, attempts=1)
    def find_address(job: Job) -> object:
        return job.payload["email"]

    caplog.set_level("ERROR")
    server.client.record(kind, {}, id="a")
    with working(worker):
        server.ended(kind, "a")
    assert "in find_address" in caplog.text


@pytest.mark.parametrize(("delay", "attempts"), [(timedelta(hours=1), 1), (lambda attempt: (attempt - 1) * 3600, 2)])
def test_the_retry_delay_of_a_kind(server: Server, worker: Worker, kind: str, delay: timedelta, attempts: int) -> None:
    worker.job(kind, retry_delay=delay)(lambda job: job.payload["email"])
    server.client.record(kind, {}, id="a")
    with working(worker):
        job = server.job(kind, "a", lambda job: job.state == "waiting" and job.due_at and job.due_at.to_seconds() > time.time() + 3000)
    assert job.attempt == attempts


def test_a_retry_delay_that_fails_leaves_the_default(server: Server, worker: Worker, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    worker.job(kind, retry_delay=lambda _: -1)(lambda job: 1 / (job.attempt - 1))
    server.client.record(kind, 1, id="a")
    with working(worker):
        assert server.ended(kind, "a").state == "completed"
    assert "so the default holds" in caplog.text


def test_a_schedule_ticks_until_it_is_removed(server: Server, proxy: Proxy, kind: str) -> None:
    jobs: queue.SimpleQueue[Job] = queue.SimpleQueue()
    proxy.faults["SetSchedule"] = [0]
    for schedule in ("CRON_TZ=Europe/Berlin * * * * * *", None):
        since = datetime.now(UTC)
        worker = Worker(proxy.url, token=TOKEN, all_tenants=True, attend=False)
        worker.job(kind, schedule=schedule)(jobs.put)
        with working(worker):
            while datetime.fromisoformat((job := jobs.get(timeout=HANG)).idempotency_id.rpartition("/")[2]) < since:
                pass
        assert (job.payload, job.tenant) == (None, "default")
    worker = Worker(proxy.url, token=TOKEN, attend=False)
    worker.job(kind, schedule=False)(jobs.put)
    with working(worker):
        server.ended(kind, server.client.record(kind, 1).idempotency_id)
    assert (proxy.calls.count("SetSchedule"), proxy.calls.count("RemoveSchedule")) == (2, 1)


def test_a_bad_schedule_ends_the_run(worker: Worker, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(ValueError, match="schedule must be a cron expression"):
        worker.job(kind, schedule="")
    worker.job(kind, schedule="nightly")(print)
    with pytest.raises(countersign.RefusedError, match=f"the schedule of '{kind}'"):
        worker.run()
    assert "the worker stops: the schedule" in caplog.text


def test_a_stop_is_not_lost_in_the_handlers_own_cancellation(server: Server, worker: Worker, kind: str) -> None:
    @worker.job(kind, attempts=1, timeout=0.2)
    async def handle(_: Job) -> None:
        async with asyncio.timeout(0):
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.Event().wait()  # a cleanup that hangs

    server.client.record(kind, 1, id="a")
    with working(worker):
        assert "timeout" in server.ended(kind, "a").last_error


def test_a_cancellation_stops_the_handler_and_frees_the_order_key(server: Server, worker: Worker, kind: str) -> None:
    began = threading.Event()

    @worker.job(kind)
    def handle(job: Job) -> None:
        if job.idempotency_id == "first":
            began.set()
            job.stopped.wait()

    first = server.client.record(kind, 1, id="first", order_key="o")
    server.client.record(kind, 1, id="second", order_key="o")
    with working(worker):
        assert began.wait(HANG)
        server.client.store.cancel_occurrence(pb.CancelOccurrenceRequest(id=first.id, reason="withdrawn"))
        assert server.ended(kind, "second").state == "completed"


def test_a_stop_gives_back_exactly_the_jobs_that_may_be_unfinished(server: Server, worker: Worker, kind: str) -> None:
    began: queue.SimpleQueue[Job] = queue.SimpleQueue()

    @worker.job(kind)
    def handle(job: Job) -> None:
        began.put(job)
        if job.payload == "returns early":
            while not job.stopped:
                time.sleep(0.01)
            return
        threading.Event.wait(job.stopped)  # the stop comes during work that does not look at it
        if job.payload == "raises":
            raise OSError

    @worker.job(kind + "async")
    async def handle_async(job: Job) -> None:
        began.put(job)
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            if job.payload == "is cancelled":
                raise

    names = {"returns early": kind, "raises": kind, "finishes": kind, "is cancelled": kind + "async", "swallows": kind + "async"}
    for name, its_kind in names.items():
        server.client.record(its_kind, name, id=name)
    with working(worker):
        for _ in names:
            began.get(timeout=HANG)
    outcomes = {name: ((job := server.job(its_kind, name)).state, job.attempt) for name, its_kind in names.items()}
    assert outcomes == dict.fromkeys(names, ("waiting", 0)) | {"finishes": ("completed", 1)}


def test_a_handler_that_ignores_the_stop_keeps_its_job(server: Server, kind: str) -> None:
    worker = Worker(server.url, token=TOKEN, lease=3, stop_timeout=0)
    go_on = threading.Event()

    @worker.job(kind)
    def handle(_: Job) -> None:
        worker.stop()
        go_on.wait(HANG)

    server.client.record(kind, 1, id="a")
    with pytest.raises(countersign.CountersignError, match=r"still run.*stop_timeout") as overrun:
        worker.run()
    assert overrun.value.type == "overrun"
    granted = server.job(kind, "a").lease_until
    assert server.job(kind, "a", lambda job: job.lease_until != granted).state == "claimed"
    go_on.set()
    assert server.ended(kind, "a").state == "completed"


def test_run_async_uses_the_callers_loop_and_stops_when_cancelled(server: Server, kind: str) -> None:
    async def main() -> None:
        worker = Worker(server.url, token=TOKEN)
        began: asyncio.Future[asyncio.AbstractEventLoop] = asyncio.Future()

        @worker.job(kind)
        async def handle(_: Job) -> None:
            began.set_result(asyncio.get_running_loop())
            await asyncio.sleep(0.2)

        with pytest.raises(RuntimeError, match="run_async"):
            worker.run()
        task = asyncio.create_task(worker.run_async())
        assert await began is asyncio.get_running_loop()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    server.client.record(kind, 1, id="a")
    asyncio.run(main())
    assert server.job(kind, "a").state == "completed"


def test_tenants(server: Server, kind: str) -> None:
    tenants: list[str] = []
    for tenant in ("eu", "us"):
        server.client.record(kind, 1, id="a", tenant=tenant)
    for worker, tenant in [(Worker(server.url, token=TOKEN, tenant="us"), "us"), (Worker(server.url, token=TOKEN, all_tenants=True), "eu")]:
        worker.job(kind)(lambda job: tenants.append(job.tenant))
        with working(worker):
            server.job(kind, "a", lambda job: job.state == "completed", tenant)
    assert tenants == ["us", "eu"]


def test_the_cause_and_the_trace_travel_along(server: Server, worker: Worker, kind: str) -> None:
    worker.job(kind)(lambda _: server.client.record(kind + "async", 1, id="a"))
    worker.job(kind + "async")(lambda _: countersign.AsyncClient(server.url, token=TOKEN).record(kind + "last", 1, id="a"))
    with TracerProvider().get_tracer("test").start_as_current_span("request") as span:
        first = server.client.record(kind, 1)
    with working(worker):
        last = server.job(kind + "last", "a")
    second = server.job(kind + "async", "a")
    assert (second.cause, last.cause) == (f"job/{first.id}", f"job/{second.id}")
    assert trace.format_trace_id(span.get_span_context().trace_id) in last.trace


def test_the_data_subject_and_the_tenant_travel_along(server: Server, kind: str) -> None:
    def handle(_: object) -> None:
        server.client.record(kind + "next", 1, id="inherited")
        server.client.record(kind + "next", 1, id="shared", data_subject="")
        server.client.record(kind + "next", 1, id="unique", unique_key="index")
        server.client.record(kind + "next", 1, id="named", unique_key="digest/customer-7")

    worker = Worker(server.url, token=TOKEN, tenant="eu")
    worker.job(kind)(handle)
    server.client.record(kind, 1, id="a", tenant="eu", data_subject="customer-7")
    with working(worker):
        server.job(kind, "a", lambda job: job.state == "completed", "eu")
    inherited = {}
    for _ in range(4):
        claim = pb.ClaimOccurrencesRequest(scope=pb.Scope(event_store="default", namespace="default"), worker="w", triggers=[kind + "next"])
        job = server.client.store.claim_occurrences(claim).jobs[0]
        server.client.store.complete_occurrence(pb.CompleteOccurrenceRequest(lease=job.lease))
        inherited[job.idempotency_id] = (bool(job.data_subject), bool(job.tenant_hash))
    assert inherited == {"inherited": (True, True), "shared": (False, True), "unique": (False, False), "named": (True, False)}


@pytest.mark.parametrize(("token", "message"), [("wrong", "token"), (WORK_TOKEN, "define")])
def test_a_refusal_ends_the_run(server: Server, kind: str, token: str, message: str) -> None:
    worker = Worker(server.url, token=token)
    worker.job(kind)(print)
    with pytest.raises(countersign.RefusedError, match=message):
        worker.run()


def test_a_token_that_has_worked_can_be_refused_for_a_while(tmp_path: Path, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    with serve(tmp_path, str(tmp_path / "shop.db")) as server:
        tokens = tmp_path / "tokens.json"
        usual = tokens.read_text()
        worker = Worker(server.url, token=TENANT_TOKEN, lease=2)
        worker.job(kind)(lambda _: None)
        with working(worker):
            server.ended(kind, server.client.record(kind, 1).idempotency_id)
            tokens.write_text(usual.replace(TENANT_TOKEN, "0123456789abcdef-new"))
            eventually(lambda: "could not claim jobs" in caplog.text)
            tokens.write_text(usual)
            assert server.ended(kind, server.client.record(kind, 1).idempotency_id).state == "completed"


def test_a_wrong_url_is_logged(proxy: Proxy, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    proxy.faults["ReadCapabilities"] = [-404] * 1000
    worker = Worker(proxy.url, token=TOKEN)
    worker.job(kind)(print)
    with working(worker):
        eventually(lambda: "no countersign server has answered" in caplog.text)


def test_lost_replies_and_statuses_of_a_proxy_cost_nothing(server: Server, proxy: Proxy, kind: str) -> None:
    proxy.faults = {"ClaimOccurrences": [-401, -404, 0, 403], "ListLeases": [-400], "CompleteOccurrences": [0, -401]}
    worker = Worker(proxy.url, token=TOKEN, attend=False)
    attempts: list[int] = []
    worker.job(kind)(lambda job: attempts.append(job.attempt))
    server.client.record(kind, 1, id="a")
    with working(worker):
        eventually(lambda: proxy.calls.count("CompleteOccurrences") == 3)
    assert (attempts, server.job(kind, "a").state) == ([1], "completed")


def test_mistakes_in_the_setup(worker: Worker) -> None:
    with pytest.raises(RuntimeError, match="needs a handler"):
        worker.run()
    with pytest.raises(TypeError, match="the kind in @worker"):
        worker.job(print)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="attempts"):
        worker.job("kind", attempts=0)
    with pytest.raises(TypeError, match="rate_limit must be a RateLimit"):
        worker.job("kind", rate_limit=10)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="limits must be a list of Limit"):
        worker.job("limited", limits=["mail"])(print)  # type: ignore[list-item]
    with pytest.raises(ValueError, match=r"lease must be .* between 0\.1 and 600 seconds"):
        Worker("http://127.0.0.1", lease=60_000)
    worker.job("kind")(print)
    with pytest.raises(RuntimeError, match="exactly one handler"):
        worker.job("kind")(print)
    worker.stop()
    worker.run()
    with pytest.raises(RuntimeError, match="only once"):
        worker.run()
