"""The worker in Python. It does the same as worker_test.go. With the argument "async", its handler is a coroutine."""

import asyncio
import contextlib
import json
import os
import sys
import threading
from pathlib import Path

import countersign

plan = json.loads(os.environ["COUNTERSIGN_TEST_WORKER_PLAN"])


def report(event: str, job: str, attempt: int) -> None:
    os.write(1, f"{event} {plan['name']} {job} {attempt}\n".encode())


def take_order(path: Path) -> str | None:
    if not path.exists():
        return None
    order = path.read_text()
    path.unlink()
    return order


def obey(order: str, path: Path, attempt: int) -> None:
    report(order, path.name, attempt)
    if order == "fail":
        raise RuntimeError("as ordered")
    if order == "postpone":
        raise countersign.NotYet(1)


def handle(job: countersign.Job) -> None:
    path = Path(job.payload)
    report("begin", path.name, job.attempt)
    while (order := take_order(path)) is None:
        if job.stopped.wait(0.1):
            report("stop", path.name, job.attempt)
            raise RuntimeError("stopped")
    obey(order, path, job.attempt)
    if order == "hang":
        threading.Event().wait()


async def handle_async(job: countersign.Job) -> None:
    path = Path(job.payload)
    report("begin", path.name, job.attempt)
    while (order := take_order(path)) is None:
        try:
            await asyncio.sleep(0.1)
        except asyncio.CancelledError:
            report("stop", path.name, job.attempt)
            raise
    obey(order, path, job.attempt)
    while order == "hang":
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(3600)


worker = countersign.Worker(
    plan["url"],
    token=plan["token"],
    http2=plan["http2"],
    concurrency=plan["concurrency"],
    lease=plan["lease"],
    timeout=plan["timeout"],
    stop_timeout=plan["stopTimeout"],
)
if sys.argv[1:] == ["async"]:
    worker.job("obey-orders")(handle_async)
else:
    worker.job("obey-orders")(handle)
report("ready", "-", 0)
worker.run()
