"""Records jobs in the caller's own transaction, with an insert into the table new_jobs."""

import re
from typing import Unpack

from ._drivers import Dialect, Statement, execute, execute_async
from ._record import FLOW_PREFIX, JobOptions, new_record, trace_headers
from ._values import text

SCHEMA = "countersign"
PREFIX = "countersign_"

# Drivers disagree on how they send these types, so each gets text.
_POSTGRES_CASTS = {"run_at": "CAST(CAST({} AS text) AS timestamptz)", "delay": "CAST(CAST({} AS text) AS interval)"}


class InsertOptions(JobOptions, total=False):
    """The options of `insert_job` and `insert_flow`."""

    schema: str
    """The store's schema on Postgres. The default is "countersign"."""
    prefix: str
    """The prefix of the store's tables on SQLite. The default is "countersign_"."""


def insert_job(connection: object, kind: str, payload: object, **options: Unpack[InsertOptions]) -> None:
    """Inserts a job that exists exactly if your transaction commits. It commits nothing, and raises your driver's errors.

    `connection` is a connection or cursor of psycopg, psycopg2 or sqlite3, Django's connection, or a Session or Connection of SQLAlchemy.
    """
    execute(connection, lambda dialect: _insert(dialect, kind, payload, options))


async def insert_job_async(connection: object, kind: str, payload: object, **options: Unpack[InsertOptions]) -> None:
    """`insert_job` for a connection of asyncpg, and for the async connections, cursors and sessions of psycopg and SQLAlchemy."""
    await execute_async(connection, lambda dialect: _insert(dialect, kind, payload, options))


def insert_flow(connection: object, flow: str, input: object, **options: Unpack[InsertOptions]) -> None:
    """`insert_job` for the start of a flow. Give it an id if you want to signal it or wait for it."""
    insert_job(connection, FLOW_PREFIX + flow, input, **options)


async def insert_flow_async(connection: object, flow: str, input: object, **options: Unpack[InsertOptions]) -> None:
    """`insert_job_async` for the start of a flow."""
    await insert_job_async(connection, FLOW_PREFIX + flow, input, **options)


def table_name(dialect: Dialect, schema: str, prefix: str) -> str:
    if dialect.name not in ("postgresql", "sqlite"):
        raise ValueError(f"the table new_jobs exists on Postgres and SQLite, but this connection is to {dialect.name}")
    table = f'"{schema}".new_jobs' if dialect.name == "postgresql" else f'"{prefix}new_jobs"'
    if not re.fullmatch(r'"\w+"(\.new_jobs)?', table):
        raise ValueError("a schema or a prefix can have only letters, digits and underscores")
    return table


def _insert(dialect: Dialect, kind: str, payload: object, options: InsertOptions) -> Statement:
    table = table_name(dialect, options.get("schema", SCHEMA), options.get("prefix", PREFIX))
    if lacking := options.keys() & {"until_ended", "replace", "max_delay"}:
        raise TypeError(f"the table new_jobs has no column for {max(lacking)}: use a client's record or start_flow")
    job = new_record(kind, payload, options, InsertOptions.__optional_keys__)
    row: dict[str, str | int | None] = {
        "kind": job.trigger,
        "payload": job.payload,
        "id": job.idempotency_id,
        "run_at": job.not_before.to_datetime().isoformat() if job.not_before else None,
        "delay": f"{job.delay.to_seconds():f}" if job.delay else None,
        "priority": job.priority,
        "order_key": job.order_key,
        "unique_key": job.unique_key,
        "limit_key": job.limit_key,
        "data_subject": job.data_subject,
        "meta": job.meta,
        "tenant": text("tenant", options.get("tenant")),
        "event_store": options.get("event_store"),
        "cause": job.cause,
        **trace_headers(),
    }
    values = {column: value for column, value in row.items() if value}
    casts = _POSTGRES_CASTS if dialect.name == "postgresql" else {"delay": "CAST({} AS REAL)"}
    marks = [casts.get(name, "{}").format(dialect.placeholder.format(name=name, number=number)) for number, name in enumerate(values, 1)]
    return Statement(f"INSERT INTO {table} ({', '.join(values)}) VALUES ({', '.join(marks)})", values)
