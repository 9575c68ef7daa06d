"""What both sides share: the settings from BenchmarkLanguages, the reports to it, and the caller's transaction."""

import atexit
import os
import queue
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import psycopg

DATABASE = os.environ["BENCH_DATABASE"]
CONCURRENCY = int(os.environ["BENCH_CONCURRENCY"])

_reports: queue.SimpleQueue[str] = queue.SimpleQueue()
_printing = threading.Lock()


def report(number: int) -> None:
    """Note a job's number and the time. They are printed later, which saves each job a system call."""
    _reports.put(f"{number} {time.time_ns() // 1000}\n")


def record_orders(record_job: Callable[[psycopg.Connection, int], object], jobs: int, callers: int) -> None:
    """Commit each job with a row of the caller's. Each caller has a thread and a connection."""

    def call(first: int) -> None:
        with psycopg.connect(DATABASE) as connection:
            for number in range(first, jobs, callers):
                connection.execute("INSERT INTO orders (id) VALUES (%s)", [number])
                record_job(connection, number)
                connection.commit()
                report(number)

    with ThreadPoolExecutor(callers) as threads:
        list(threads.map(call, range(callers)))
    sys.stdin.read()  # the benchmark reads the processor time of a living process


def _print_reports() -> None:
    with _printing:
        sys.stdout.write("".join(_reports.get() for _ in range(_reports.qsize())))
        sys.stdout.flush()


def _keep_printing() -> None:
    while True:
        time.sleep(0.01)
        _print_reports()


threading.Thread(target=_keep_printing, daemon=True).start()
atexit.register(_print_reports)
