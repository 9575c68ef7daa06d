"""Servers, a proxy and workers for the tests."""

import contextlib
import http.client
import http.server
import json
import os
import queue
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import countersign
from countersign.v1 import store_pb as pb

T = TypeVar("T")

HANG = 60  # seconds; only a guard
ROOT = Path(__file__).parents[3]
TOKEN = "0123456789abcdef-all"
WORK_TOKEN = "0123456789abcdef-work"
TENANT_TOKEN = "0123456789abcdef-tenant"

_RIGHTS = ["record", "work", "define", "append", "read", "register", "operate", "signal-flows", "cancel-flows", "read-flows"]
_CALLERS = [
    {"name": "all", "token": TOKEN, "scopes": [{"eventStore": "default"}, {"eventStore": "other"}], "rights": _RIGHTS},
    {"name": "work", "token": WORK_TOKEN, "scopes": [{"eventStore": "default"}], "rights": ["work"]},
    {"name": "tenant", "token": TENANT_TOKEN, "scopes": [{"eventStore": "default", "namespace": "default"}], "rights": _RIGHTS},
]


def eventually(probe: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + HANG
    while not (result := probe()):
        assert time.monotonic() < deadline, "the condition has never become true"
        time.sleep(0.02)
    return result


@dataclass
class Server:
    url: str
    database: str
    process: subprocess.Popen[str]
    client: countersign.Client

    def find(self, kind: str, id: str, tenant: str = "default") -> pb.Occurrence | None:
        request = pb.GetOccurrenceRequest(scope=pb.Scope(event_store="default", namespace=tenant), trigger=kind, idempotency_id=id)
        try:
            return self.client.store.get_occurrence(request)
        except countersign.RefusedError as error:
            assert error.type == "unknown_occurrence"
            return None

    def job(self, kind: str, id: str, when: Callable[[pb.Occurrence], object] = lambda _: True, tenant: str = "default") -> pb.Occurrence:
        """Waits until a job exists and meets a condition."""
        return eventually(lambda: job if (job := self.find(kind, id, tenant)) and when(job) else None)

    def ended(self, kind: str, id: str) -> pb.Occurrence:
        return self.job(kind, id, lambda job: job.state not in ("waiting", "claimed"))


@contextlib.contextmanager
def serve(folder: Path, database: str, *flags: str) -> Iterator[Server]:
    tokens = folder / "tokens.json"
    tokens.write_text(json.dumps({"callers": _CALLERS}))
    tokens.chmod(0o600)
    command = [os.environ["COUNTERSIGN_TEST_SERVER"], "-create", "-listen", "127.0.0.1:0", "-keep", "forever", "-tokens", str(tokens)]
    with running([*command, *flags, database]) as process:
        url = read_line(process).removeprefix("listening on ")
        yield Server(url, database, process, countersign.Client(url, token=TOKEN))


@contextlib.contextmanager
def running(command: list[str], **variables: str) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=os.environ | variables) as process:
        try:
            yield process
        finally:
            process.kill()


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    stdout = process.stdout
    lines: queue.SimpleQueue[str] = queue.SimpleQueue()
    threading.Thread(target=lambda: lines.put(stdout.readline()), daemon=True).start()
    return lines.get(timeout=3 * HANG).strip()


@contextlib.contextmanager
def working(worker: countersign.Worker) -> Iterator[Future[None]]:
    """Runs a worker in another thread. The future has the result of `run`."""
    ended: Future[None] = Future()

    def run() -> None:
        try:
            worker.run()
            ended.set_result(None)
        except Exception as error:
            ended.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    try:
        yield ended
    finally:
        worker.stop()
    ended.result(HANG)


class Proxy(http.server.ThreadingHTTPServer):
    """Passes calls on, but no streams unless `passes_streams` is set. A call goes on after its caller has gone.

    `faults` has, for each method, what happens to its next calls.

    A number is a status that replaces the server's answer, and 0 closes the connection instead. A negative one is sent without asking
    the server.
    """

    def __init__(self, target: str) -> None:
        super().__init__(("127.0.0.1", 0), _Forwarder)
        self.target = target.removeprefix("http://")
        self.targets: dict[str, str] = {}  # the URLs of other servers, by method
        self.passes_streams = False
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.faults: dict[str, list[int]] = {}
        self.calls: list[str] = []
        self.headers: dict[str, dict[str, str]] = {}  # of each method's last call
        self.rewrite: Callable[[str, bytes], bytes] = lambda _method, body: body  # returns the request that the server gets

    def handle_error(self, request: object, client_address: object) -> None:
        """A worker that stops leaves during its claim."""


class _Forwarder(http.server.BaseHTTPRequestHandler):
    server: Proxy

    def do_POST(self) -> None:
        method = self.path.rpartition("/")[2]
        self.server.calls.append(method)
        self.server.headers[method] = dict(self.headers)
        body = self.server.rewrite(method, self._read_body())
        del self.headers["transfer-encoding"], self.headers["content-length"]
        self.headers["content-length"] = str(len(body))
        faults = self.server.faults.get(method)
        fault = faults.pop(0) if faults else None
        if fault is not None and fault < 0:
            self.send_error(-fault)
            return
        target = self.server.targets.get(method, self.server.target).removeprefix("http://")
        with contextlib.closing(http.client.HTTPConnection(target)) as upstream:
            upstream.request("POST", self.path, body, dict(self.headers))
            response = upstream.getresponse()
            if method == "Attend" and self.server.passes_streams:
                self._send_head(response)
                while piece := response.read1():
                    self.wfile.write(piece)
                return
            content = response.read()
        if fault is None:
            self._send_head(response)
            self.wfile.write(content)
        elif fault:
            self.send_error(fault)

    def _read_body(self) -> bytes:
        if "content-length" in self.headers:
            return self.rfile.read(int(self.headers["content-length"]))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return body

    def _send_head(self, response: http.client.HTTPResponse) -> None:
        self.send_response(response.status)
        self.send_header("content-type", response.headers["content-type"])
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass
