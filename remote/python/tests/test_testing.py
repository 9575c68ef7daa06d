"""The module for the tests of users."""

import asyncio
import contextlib
import dataclasses
import secrets
import sqlite3
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

import asyncpg
import psycopg
import psycopg2
import pytest
import sqlalchemy
from support import Server

from countersign import InsertOptions, insert_job, insert_job_async, testing

DUE = datetime(2100, 1, 1, tzinfo=UTC)
KEYS: InsertOptions = {"priority": -3, "order_key": "o", "unique_key": "u", "limit_key": "l", "data_subject": "d", "tenant": "eu"}


@pytest.fixture(params=["sqlite3", "psycopg", "psycopg2", "sqlalchemy"])
def connection(request: pytest.FixtureRequest, postgres: Server) -> Iterator[object]:
    opened: Any
    if request.param == "sqlite3":
        opened = sqlite3.connect(":memory:")
        opened.row_factory = lambda *_: None
    elif request.param == "psycopg":
        opened = psycopg.connect(postgres.database, row_factory=psycopg.rows.dict_row)
    elif request.param == "psycopg2":
        opened = psycopg2.connect(postgres.database)
    else:
        opened = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool).connect()
    with contextlib.closing(opened):
        yield opened


def test_it_lists_the_inserted_jobs_with_their_options(connection: object) -> None:
    schema = f"test_{secrets.token_hex(6)}"
    testing.create_table(connection, schema=schema)
    options: InsertOptions = {**KEYS, "id": 42, "run_at": DUE, "event_store": "default", "schema": schema}
    insert_job(connection, "mail", {"order": UUID(int=1)}, **options)
    insert_job(connection, "later", None, delay=1.5, schema=schema)

    first, second = testing.inserted_jobs(connection, schema=schema)
    assert (first.kind, first.payload, first.idempotency_id, first.run_at) == ("mail", {"order": str(UUID(int=1))}, "42", DUE)
    assert {key: getattr(first, key) for key in KEYS} == KEYS
    assert (second.kind, second.delay, second.run_at, second.tenant) == ("later", timedelta(seconds=1.5), None, "default")

    testing.create_table(connection, schema=schema)
    assert testing.inserted_jobs(connection, schema=schema) == []


def test_it_takes_async_connections(postgres: Server) -> None:
    async def insert_and_list() -> list[testing.InsertedJob]:
        connection = await asyncpg.connect(postgres.database)
        try:
            await testing.create_table_async(connection, schema="test_async")
            await insert_job_async(connection, "mail", 1, delay=2, schema="test_async")
            return await testing.inserted_jobs_async(connection, schema="test_async")
        finally:
            await connection.close()

    assert [(job.kind, job.delay) for job in asyncio.run(insert_and_list())] == [("mail", timedelta(seconds=2))]


@pytest.mark.parametrize("store", ["server", "postgres"])
def test_a_real_store_keeps_its_rows(request: pytest.FixtureRequest, store: str, kind: str) -> None:
    database = request.getfixturevalue(store).database
    with contextlib.closing(psycopg.connect(database) if store == "postgres" else sqlite3.connect(database, timeout=60)) as connection:
        insert_job(connection, kind, 1, run_at=DUE)
        testing.create_table(connection)
        assert [job.run_at for job in testing.inserted_jobs(connection) if job.kind == kind] == [DUE]


def test_a_made_job_has_the_payload_that_a_handler_gets() -> None:
    job = testing.make_job(dataclasses.make_dataclass("Order", ["at"])(DUE), attempt=3)
    assert (job.payload, job.attempt) == ({"at": "2100-01-01T00:00:00+00:00"}, 3)
    assert job.global_id != testing.make_job().global_id
