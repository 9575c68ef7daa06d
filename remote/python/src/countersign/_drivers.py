"""Runs a statement on the caller's own connection, in its transaction.

No database library is a dependency. Whoever passes a connection has imported its library, so `sys.modules` has its classes.
"""

import contextlib
import sys
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple


class Dialect(NamedTuple):
    name: str
    placeholder: str  # a format with the fields name and number


class Statement(NamedTuple):
    text: str
    values: dict[str, str | int]  # in the order of their numbers


Row = Sequence[Any]
Writer = Callable[[Dialect], Statement]

_PERCENT = "%({name})s"
_COLON = ":{name}"


def execute(connection: object, write: Writer) -> list[Row]:
    """Uses a plain cursor of its own. So the caller's cursor keeps its results, and the connection's factories change nothing."""
    target: Any = connection
    if _is(target, "sqlalchemy.orm", "Session", "scoped_session"):
        target = target.connection()
    elif (
        _is(target, "psycopg", "Cursor", "ServerCursor") or _is(target, "psycopg2.extensions", "cursor") or _is(target, "sqlite3", "Cursor")
    ):
        target = target.connection

    if _is(target, "sqlalchemy.engine", "Connection"):
        text, values = write(Dialect(target.dialect.name, _COLON))
        result = target.execute(sys.modules["sqlalchemy"].text(text), values)
        return list(result) if result.returns_rows else []
    if _is(target, "django.utils.connection", "ConnectionProxy") or _is(target, "django.db.backends.base.base", "BaseDatabaseWrapper"):
        return _run(write(Dialect(target.vendor, _PERCENT)), target.cursor())
    if _is(target, "psycopg", "Connection"):
        psycopg = sys.modules["psycopg"]
        return _run(write(Dialect("postgresql", _PERCENT)), psycopg.Cursor(target, row_factory=psycopg.rows.tuple_row))
    if _is(target, "psycopg2.extensions", "connection"):
        return _run(write(Dialect("postgresql", _PERCENT)), sys.modules["psycopg2.extensions"].cursor(target))
    if _is(target, "sqlite3", "Connection"):
        return _run(write(Dialect("sqlite", _COLON)), sys.modules["sqlite3"].Cursor(target))
    raise _unsupported(connection)


async def execute_async(connection: object, write: Writer) -> list[Row]:
    target: Any = connection
    if _is(target, "sqlalchemy.ext.asyncio", "AsyncSession", "async_scoped_session"):
        target = await target.connection()
    elif _is(target, "psycopg", "AsyncCursor", "AsyncServerCursor"):
        target = target.connection

    if _is(target, "sqlalchemy.ext.asyncio", "AsyncConnection"):
        return list(await target.run_sync(execute, write))
    if _is(target, "psycopg", "AsyncConnection"):
        psycopg = sys.modules["psycopg"]
        async with psycopg.AsyncCursor(target, row_factory=psycopg.rows.tuple_row) as cursor:
            await cursor.execute(*write(Dialect("postgresql", _PERCENT)))
            return list(await cursor.fetchall()) if cursor.description else []
    if _is(target, "asyncpg", "Connection"):  # also one from a pool
        text, values = write(Dialect("postgresql", "${number}"))
        return list(await target.fetch(text, *values.values()))
    raise _unsupported(connection)


def _run(statement: Statement, cursor: Any) -> list[Row]:
    with contextlib.closing(cursor):
        cursor.execute(*statement)
        return list(cursor.fetchall()) if cursor.description else []


def _is(value: object, module: str, *classes: str) -> bool:
    return any(isinstance(value, getattr(sys.modules.get(module), name, ())) for name in classes)


def _unsupported(connection: object) -> TypeError:
    return TypeError(
        f"can't use this {type(connection).__name__} for jobs: pass the connection or session of your transaction, from psycopg, "
        "psycopg2, asyncpg, SQLAlchemy, Django or sqlite3, and not an engine or a pool. An async one needs a function for it, as in "
        "`await insert_job_async(...)`, and any other needs `insert_job(...)`"
    )
