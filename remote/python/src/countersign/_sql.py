"""Records jobs in the caller's own transaction, with an insert into the table new_jobs.

No database library is a dependency. Whoever passes a connection has imported its library, so `sys.modules` has its classes.
"""

import re
import sys
from typing import Any, Unpack

from ._record import FLOW_PREFIX, JobOptions, new_record, trace_headers
from ._values import text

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

    `connection` is a connection or cursor of psycopg 3 or sqlite3, Django's connection, or a Session or Connection of SQLAlchemy.
    """
    target: Any = connection
    if _is(target, "sqlalchemy.orm", "Session", "scoped_session"):
        target = target.connection()
    elif _is(target, "psycopg", "Cursor", "ServerCursor") or _is(target, "sqlite3", "Cursor"):
        target = target.connection  # the caller's cursor keeps its results

    if _is(target, "sqlalchemy.engine", "Connection"):
        statement, values = _insert(target.dialect.name, ":{}", kind, payload, options)
        target.execute(sys.modules["sqlalchemy"].text(statement), values)
    elif _is(target, "django.utils.connection", "ConnectionProxy") or _is(target, "django.db.backends.base.base", "BaseDatabaseWrapper"):
        with target.cursor() as cursor:
            cursor.execute(*_insert(target.vendor, "%({})s", kind, payload, options))
    elif _is(target, "psycopg", "Connection"):
        with sys.modules["psycopg"].Cursor(target) as cursor:  # the connection's own factory may use other placeholders
            cursor.execute(*_insert("postgresql", "%({})s", kind, payload, options))
    elif _is(target, "sqlite3", "Connection"):
        target.execute(*_insert("sqlite", ":{}", kind, payload, options))
    else:
        raise _unsupported(connection)


async def insert_job_async(connection: object, kind: str, payload: object, **options: Unpack[InsertOptions]) -> None:
    """`insert_job` for psycopg's AsyncConnection and AsyncCursor, and for SQLAlchemy's AsyncSession and AsyncConnection."""
    target: Any = connection
    if _is(target, "sqlalchemy.ext.asyncio", "AsyncSession", "async_scoped_session"):
        target = await target.connection()
    elif _is(target, "psycopg", "AsyncCursor", "AsyncServerCursor"):
        target = target.connection

    if _is(target, "sqlalchemy.ext.asyncio", "AsyncConnection"):
        await target.run_sync(insert_job, kind, payload, **options)
    elif _is(target, "psycopg", "AsyncConnection"):
        async with sys.modules["psycopg"].AsyncCursor(target) as cursor:
            await cursor.execute(*_insert("postgresql", "%({})s", kind, payload, options))
    else:
        raise _unsupported(connection)


def insert_flow(connection: object, flow: str, input: object, **options: Unpack[InsertOptions]) -> None:
    """`insert_job` for the start of a flow. Give it an id if you want to signal it or wait for it."""
    insert_job(connection, FLOW_PREFIX + flow, input, **options)


async def insert_flow_async(connection: object, flow: str, input: object, **options: Unpack[InsertOptions]) -> None:
    """`insert_job_async` for the start of a flow."""
    await insert_job_async(connection, FLOW_PREFIX + flow, input, **options)


def _is(value: object, module: str, *classes: str) -> bool:
    return any(isinstance(value, getattr(sys.modules.get(module), name, ())) for name in classes)


def _unsupported(connection: object) -> TypeError:
    return TypeError(
        f"can't insert a job with this {type(connection).__name__}: pass the connection or session of your transaction, from "
        "psycopg 3, SQLAlchemy, Django or sqlite3, and not an engine or a pool. An async one needs `await insert_job_async(...)`, "
        "and any other needs `insert_job(...)`"
    )


def _insert(dialect: str, placeholder: str, kind: str, payload: object, options: InsertOptions) -> tuple[str, dict[str, str | int]]:
    if dialect not in ("postgresql", "sqlite"):
        raise ValueError(f"the table new_jobs exists on Postgres and SQLite, but this connection is to {dialect}")
    is_postgres = dialect == "postgresql"
    table = f'"{options.get("schema", "countersign")}".new_jobs' if is_postgres else f'"{options.get("prefix", "countersign_")}new_jobs"'
    if not re.fullmatch(r'"\w+"(\.new_jobs)?', table):
        raise ValueError("a schema or a prefix can have only letters, digits and underscores")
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
        "tenant": text("tenant", options.get("tenant")),
        "event_store": options.get("event_store"),
        "cause": job.cause,
        **trace_headers(),
    }
    values = {column: value for column, value in row.items() if value}
    casts = _POSTGRES_CASTS if is_postgres else {"delay": "CAST({} AS REAL)"}
    marks = [casts.get(column, "{}").format(placeholder.format(column)) for column in values]
    return f"INSERT INTO {table} ({', '.join(values)}) VALUES ({', '.join(marks)})", values
