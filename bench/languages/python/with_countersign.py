"""countersign's side. The arguments are "work plain", "work async", or "record JOBS CALLERS"."""

import os
import sys

import psycopg
from harness import CONCURRENCY, record_orders, report

import countersign


def handle(job: countersign.Job) -> None:
    report(job.payload["number"])


async def handle_async(job: countersign.Job) -> None:
    report(job.payload["number"])


def record(connection: psycopg.Connection, number: int) -> None:
    countersign.insert_job(connection, "job", {"number": number})


match sys.argv[1:]:
    case ["work", style]:
        url = os.environ["COUNTERSIGN_URL"]
        worker = countersign.Worker(url, token=os.environ["COUNTERSIGN_TOKEN"], concurrency=CONCURRENCY)
        worker.job("job")(handle_async if style == "async" else handle)
        worker.run()
    case ["record", jobs, callers]:
        record_orders(record, int(jobs), int(callers))
    case _:
        sys.exit(__doc__)
