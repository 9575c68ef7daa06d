"""Signals and the end of a worker's process."""

import contextlib
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest
from support import HANG, TOKEN, Server, read_line, running

PROGRAM = """
import asyncio, ctypes, multiprocessing, sys, time, countersign
url, token, kind, stop_timeout, run = sys.argv[1:]
worker = countersign.Worker(url, token=token, stop_timeout=float(stop_timeout))

@worker.job(kind)
def handle(job):
    print("began", flush=True)
    if job.payload == "obeys":
        job.stopped.wait()
    elif job.payload == "is stuck":
        time.sleep(3600)
    elif job.payload == "holds the GIL":
        ctypes.PyDLL(None).sleep(5)
        ctypes.PyDLL(None).sleep(5)
        print("stopped" if job.stopped.wait(1) else "finished", flush=True)
    elif job.payload == "forks":
        context = multiprocessing.get_context("fork")
        is_ready = context.Event()
        child = context.Process(target=lambda: (is_ready.set(), [time.sleep(0.1) for _ in range(600)]))
        child.start()
        is_ready.wait()
        child.terminate()
        child.join()
        print(child.exitcode, flush=True)

worker.run() if run == "run" else asyncio.run(worker.run_async())
"""


@contextlib.contextmanager
def begun(server: Server, kind: str, behaviour: str, stop_timeout: int, run: str = "run") -> Iterator[subprocess.Popen[str]]:
    server.client.record(kind, behaviour, id="a")
    with running([sys.executable, "-c", PROGRAM, server.url, TOKEN, kind, str(stop_timeout), run]) as process:
        assert read_line(process) == "began"
        yield process


@pytest.mark.parametrize("run", ["run", "run_async"])
def test_sigterm_gives_the_job_back(server: Server, kind: str, run: str) -> None:
    with begun(server, kind, "obeys", 0, run) as process:
        process.terminate()
        assert process.wait(HANG) == 0
    job = server.job(kind, "a")
    assert (job.state, job.attempt) == ("waiting", 0)


def test_a_second_signal_does_not_wait(server: Server, kind: str) -> None:
    with begun(server, kind, "obeys", 3600) as process:
        process.terminate()
        process.send_signal(signal.SIGINT)
        assert process.wait(HANG) == 0
    assert server.job(kind, "a").state == "waiting"


def test_a_stuck_handler_lets_the_process_exit_and_is_not_given_back(server: Server, kind: str) -> None:
    with begun(server, kind, "is stuck", 0) as process:
        process.terminate()
        assert process.wait(HANG) == 1
    job = server.job(kind, "a")
    assert (job.state, job.attempt) == ("claimed", 1)


def test_a_handler_can_end_a_process_that_it_has_forked(server: Server, kind: str) -> None:
    with begun(server, kind, "forks", 0) as process:
        assert read_line(process) == str(-signal.SIGTERM)


def test_a_handler_that_holds_the_gil_keeps_its_job(server: Server, kind: str) -> None:
    with begun(server, kind, "holds the GIL", 0) as process:
        assert read_line(process) == "finished"
        job = server.ended(kind, "a")
    assert (job.state, job.epoch) == ("completed", 1)
