"""`insert_job` with the real libraries."""

import asyncio
import contextlib
import gc
import json
import queue
import sqlite3
import threading
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any
from uuid import UUID

import asyncpg
import django
import django.conf
import django.db
import django.db.transaction
import psycopg
import psycopg2
import psycopg2.extras
import pytest
import sqlalchemy
from asgiref.sync import sync_to_async
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as sqlalchemy_async
from support import HANG, TOKEN, Server, eventually, serve, working

import countersign
from countersign import insert_job, insert_job_async

PAYLOAD = {"text": "100% :name %(kind)s ? $1 'ü'"}
DUE = datetime(2100, 1, 1, 0, 0, 0, 250_000, timezone(timedelta(hours=2)))


class Rollback(Exception):
    pass


@pytest.fixture(params=["server", "postgres"])
def store(request: pytest.FixtureRequest) -> Server:
    server: Server = request.getfixturevalue(request.param)
    return server


@pytest.fixture(scope="module")
def django_aliases(server: Server, postgres: Server) -> Iterator[dict[str, str]]:
    parts = psycopg.conninfo.conninfo_to_dict(postgres.database)
    default = {"ENGINE": "django.db.backends.postgresql", "NAME": parts.pop("dbname"), "OPTIONS": parts, "CONN_MAX_AGE": None}
    django.conf.settings.configure(
        DATABASES={"default": default, "file": {"ENGINE": "django.db.backends.sqlite3", "NAME": server.database}}
    )
    django.setup()
    yield {postgres.url: "default", server.url: "file"}
    django.db.connections.close_all()


def engine_url(store: Server, sqlite_driver: str) -> str:
    scheme, mark, rest = store.database.partition("://")
    return f"postgresql+psycopg://{rest}" if mark else f"sqlite+{sqlite_driver}:///{scheme}"


def check(store: Server, kind: str, transact: Callable[[str, countersign.InsertOptions], None]) -> None:
    """`transact` inserts a job in a transaction, and raises Rollback in it if the id says so."""
    with contextlib.suppress(Rollback):
        transact(kind, {"id": "rolled back"})
    transact(kind, {"id": UUID(int=1), "delay": timedelta(days=2, milliseconds=500), "priority": -3, "order_key": 7, "tenant": "eu"})
    transact(kind, {"id": 42, "run_at": DUE, "unique_key": "u", "limit_key": "l", "event_store": "default"})

    job = store.job(kind, "42")
    assert job.not_before
    assert (json.loads(job.payload), job.not_before.to_datetime(), job.unique_key, job.limit_key) == (PAYLOAD, DUE, "u", "l")
    job = store.job(kind, str(UUID(int=1)), tenant="eu")
    assert job.not_before and job.recorded_at
    assert job.not_before.to_seconds() - job.recorded_at.to_seconds() == pytest.approx(2 * 86400, abs=HANG)
    assert (job.priority, job.order_key) == (-3, "7")
    assert store.find(kind, "rolled back") is None


def insert(connection: object, kind: str, options: countersign.InsertOptions) -> None:
    insert_job(connection, kind, PAYLOAD, **options)
    if options["id"] == "rolled back":
        raise Rollback


async def insert_async(connection: object, kind: str, options: countersign.InsertOptions) -> None:
    with pytest.raises(TypeError, match="await insert_job_async"):
        insert_job(connection, kind, PAYLOAD)
    await insert_job_async(connection, kind, PAYLOAD, **options)
    if options["id"] == "rolled back":
        raise Rollback


@pytest.mark.parametrize("with_cursor", [False, True])
def test_sqlite3(server: Server, kind: str, with_cursor: bool) -> None:
    def transact(kind: str, options: countersign.InsertOptions) -> None:
        with contextlib.closing(sqlite3.connect(server.database, timeout=HANG)) as connection, connection:
            insert(connection.cursor() if with_cursor else connection, kind, options)

    check(server, kind, transact)


@pytest.mark.parametrize("factory", [None, psycopg.Cursor, psycopg.ClientCursor, psycopg.RawCursor])
def test_psycopg(postgres: Server, kind: str, factory: type[psycopg.Cursor[Any]] | None) -> None:
    def transact(kind: str, options: countersign.InsertOptions) -> None:
        with psycopg.connect(postgres.database, cursor_factory=factory) as connection:
            cursor = connection.execute("SELECT 1")
            insert(cursor if factory else connection, kind, options)
            assert cursor.fetchone() == (1,)

    check(postgres, kind, transact)


@pytest.mark.parametrize("with_cursor", [False, True])
def test_psycopg_async(postgres: Server, kind: str, with_cursor: bool) -> None:
    async def transact(kind: str, options: countersign.InsertOptions) -> None:
        async with await psycopg.AsyncConnection.connect(postgres.database) as connection:
            await insert_async(connection.cursor() if with_cursor else connection, kind, options)

    check(postgres, kind, lambda kind, options: asyncio.run(transact(kind, options)))


@pytest.mark.parametrize("with_cursor", [False, True])
def test_psycopg2(postgres: Server, kind: str, with_cursor: bool) -> None:
    def transact(kind: str, options: countersign.InsertOptions) -> None:
        connection = psycopg2.connect(postgres.database, cursor_factory=psycopg2.extras.RealDictCursor)
        with contextlib.closing(connection), connection, connection.cursor() as cursor:
            cursor.execute("SELECT 1 AS one")
            insert(cursor if with_cursor else connection, kind, options)
            assert cursor.fetchone() == {"one": 1}

    check(postgres, kind, transact)


def test_asyncpg(postgres: Server, kind: str) -> None:
    async def transact(kind: str, options: countersign.InsertOptions) -> None:
        async with asyncpg.create_pool(postgres.database, min_size=1) as pool, pool.acquire() as connection, connection.transaction():
            with pytest.raises(TypeError, match="not an engine or a pool"):
                await insert_job_async(pool, kind, 1)
            await insert_async(connection, kind, options)

    check(postgres, kind, lambda kind, options: asyncio.run(transact(kind, options)))


@pytest.mark.parametrize("sort", ["connection", "session", "scoped"])
def test_sqlalchemy(store: Server, kind: str, sort: str) -> None:
    engine = sqlalchemy.create_engine(engine_url(store, "pysqlite"), poolclass=sqlalchemy.NullPool)

    def transact(kind: str, options: countersign.InsertOptions) -> None:
        scoped = orm.scoped_session(orm.sessionmaker(engine))
        with engine.connect() if sort == "connection" else scoped() as target:
            insert(scoped if sort == "scoped" else target, kind, options)
            target.commit()

    check(store, kind, transact)


@pytest.mark.parametrize("sort", ["connection", "session", "scoped"])
def test_sqlalchemy_async(store: Server, kind: str, sort: str) -> None:
    engine = sqlalchemy_async.create_async_engine(engine_url(store, "aiosqlite"), poolclass=sqlalchemy.NullPool)

    async def transact(kind: str, options: countersign.InsertOptions) -> None:
        scoped = sqlalchemy_async.async_scoped_session(sqlalchemy_async.async_sessionmaker(engine), asyncio.current_task)
        async with engine.connect() if sort == "connection" else scoped() as target:
            await insert_async(scoped if sort == "scoped" else target, kind, options)
            await target.commit()

    check(store, kind, lambda kind, options: asyncio.run(transact(kind, options)))


def test_django(store: Server, django_aliases: dict[str, str], kind: str) -> None:
    alias = django_aliases[store.url]
    connection = django.db.connection if alias == "default" else django.db.connections[alias]

    def transact(kind: str, options: countersign.InsertOptions) -> None:
        with django.db.transaction.atomic(using=alias):
            insert(connection, kind, options)

    check(store, kind, transact)


@pytest.mark.usefixtures("django_aliases")
@pytest.mark.parametrize("is_async", [False, True])
def test_a_broken_django_connection_does_not_outlive_its_job(postgres: Server, kind: str, is_async: bool) -> None:
    worker = countersign.Worker(postgres.url, token=TOKEN, concurrency=1)

    def query(job: countersign.Job) -> None:
        with django.db.connection.cursor() as cursor:
            cursor.execute(job.payload)

    worker.job(kind, attempts=1)(sync_to_async(query) if is_async else query)
    postgres.client.record(kind, "SELECT pg_terminate_backend(pg_backend_pid())", id="breaks")
    with working(worker):
        assert postgres.ended(kind, "breaks").state == "quarantined"
        postgres.client.record(kind, "SELECT 1", id="next")
        assert postgres.ended(kind, "next").state == "completed"


def backend_pid() -> int:
    with django.db.connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        return int(cursor.fetchone()[0])


def are_closed(postgres: Server, pids: set[int]) -> bool:
    with psycopg.connect(postgres.database) as connection:
        return not connection.execute("SELECT FROM pg_stat_activity WHERE pid = ANY(%s)", [list(pids)]).fetchall()


@pytest.mark.usefixtures("django_aliases")
def test_jobs_in_a_row_share_django_connections_until_the_worker_is_idle(postgres: Server, kind: str) -> None:
    worker = countersign.Worker(postgres.url, token=TOKEN)
    pids: set[int] = set()
    worker.job(kind)(lambda _: pids.add(backend_pid()))
    for number in range(20):
        postgres.client.record(kind, 1, id=number, order_key="one after another")
    with working(worker):
        postgres.ended(kind, "19")
        assert len(pids) <= 3
        eventually(lambda: are_closed(postgres, pids))


@pytest.mark.usefixtures("django_aliases")
def test_async_jobs_have_django_connections_of_their_own(postgres: Server, kind: str) -> None:
    worker = countersign.Worker(postgres.url, token=TOKEN)
    pids: queue.SimpleQueue[int] = queue.SimpleQueue()
    go_on = threading.Event()

    @worker.job(kind)
    async def query_twice(job: countersign.Job) -> None:
        pids.put(await sync_to_async(backend_pid)())
        if job.payload == "slow":
            await asyncio.to_thread(go_on.wait, HANG)
            pids.put(await sync_to_async(backend_pid)())

    with working(worker):
        postgres.client.record(kind, "slow", id="slow")
        slow = pids.get(timeout=HANG)
        postgres.client.record(kind, "quick", id="quick")
        postgres.ended(kind, "quick")
        go_on.set()
        quick = pids.get(timeout=HANG)
        assert pids.get(timeout=HANG) == slow != quick
        eventually(lambda: are_closed(postgres, {slow, quick}))


def test_what_is_no_transaction_is_refused() -> None:
    engine = sqlalchemy.create_engine("sqlite://")
    for wrong in (engine, engine.pool, orm.sessionmaker(engine), sqlalchemy_async.create_async_engine("sqlite+aiosqlite://"), None, "dsn"):
        with pytest.raises(TypeError, match="not an engine or a pool"):
            insert_job(wrong, "kind", 1)
        with pytest.raises(TypeError, match="not an engine or a pool"):
            asyncio.run(insert_job_async(wrong, "kind", 1))
    with pytest.raises(TypeError, match="any other needs `insert_job"):
        asyncio.run(insert_job_async(orm.Session(engine), "kind", 1))


def test_a_forgotten_await_is_reported() -> None:
    with pytest.warns(RuntimeWarning, match="insert_job_async.*never awaited"):
        insert_job_async(None, "kind", 1)  # type: ignore[unused-coroutine]
        gc.collect()


def test_a_bad_row_fails_in_the_transaction(postgres: Server) -> None:
    with pytest.raises(psycopg.errors.CheckViolation), psycopg.connect(postgres.database) as connection:
        insert_job(connection, "kind:give-up", 1)


def test_other_tables(tmp_path: Path, postgres: Server, kind: str) -> None:
    with serve(tmp_path, postgres.database, "-tables", "user") as server:
        with psycopg.connect(server.database) as connection:
            countersign.insert_flow(connection, kind, 1, id="a", schema="user")
            with pytest.raises(ValueError, match="only letters"):
                insert_job(connection, kind, 1, schema='a"; --')
        assert server.job(f"countersign.flow:{kind}", "a").payload == "1"

    async def insert_flow(server: Server) -> None:
        async with sqlalchemy_async.create_async_engine(engine_url(server, "aiosqlite"), poolclass=sqlalchemy.NullPool).begin() as target:
            await countersign.insert_flow_async(target, kind, 2, id="a", prefix="shop_")

    with serve(tmp_path, str(tmp_path / "shop.db"), "-tables", "shop_") as server:
        asyncio.run(insert_flow(server))
        assert server.job(f"countersign.flow:{kind}", "a").payload == "2"


def test_a_handlers_insert_has_the_cause_and_the_trace(server: Server, worker: countersign.Worker, kind: str) -> None:
    @worker.job(kind)
    def handle(_: countersign.Job) -> None:
        with contextlib.closing(sqlite3.connect(server.database, timeout=HANG)) as connection, connection:
            insert_job(connection, kind + "next", 1, id="a")

    with TracerProvider().get_tracer("test").start_as_current_span("request") as span:
        first = server.client.record(kind, 1)
    with working(worker):
        job = server.job(kind + "next", "a")
    assert job.cause == f"job/{first.id}"
    assert trace.format_trace_id(span.get_span_context().trace_id) in job.trace
