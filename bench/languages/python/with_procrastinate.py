"""Procrastinate's side. The arguments are "migrate", "work plain", "work async", or "record JOBS CALLERS"."""

import sys

import procrastinate
import psycopg
from harness import CONCURRENCY, DATABASE, record_orders, report


def handle(number: int) -> None:
    report(number)


async def handle_async(number: int) -> None:
    report(number)


def work(style: str) -> None:
    # It fetches one job at a time, so a larger pool than its default of four connections gains nothing.
    app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=DATABASE))
    app.task(name="job")(handle_async if style == "async" else handle)
    app.run_worker(concurrency=CONCURRENCY)


def record(jobs: int, callers: int) -> None:
    app = procrastinate.App(connector=procrastinate.SyncPsycopgConnector(conninfo=DATABASE))
    task = app.task(name="job")(handle)

    def defer(connection: psycopg.Connection, number: int) -> None:
        task.configure(connection=connection).defer(number=number)

    with app.open():
        record_orders(defer, jobs, callers)


def migrate() -> None:
    app = procrastinate.App(connector=procrastinate.SyncPsycopgConnector(conninfo=DATABASE))
    with app.open():
        app.schema_manager.apply_schema()


match sys.argv[1:]:
    case ["migrate"]:
        migrate()
    case ["work", style]:
        work(style)
    case ["record", jobs, callers]:
        record(int(jobs), int(callers))
    case _:
        sys.exit(__doc__)
