"""The generated clients, with the token, the trace and this package's errors.

The transport of connectrpc, pyqwest, starts threads in Rust. In a process that is forked after that, as by gunicorn or multiprocessing,
each call hangs for ever. So the plain client uses urllib3, and the async one fails at once in such a process.
"""

import asyncio
import functools
import os
from typing import Any, TypeVar

import pyqwest
import urllib3
from connectrpc.code import Code
from connectrpc.errors import ConnectError
from connectrpc.method import IdempotencyLevel, MethodInfo, StreamType
from connectrpc.request import RequestContext
from protobuf import Message

from ._errors import ConflictError, CountersignError, RefusedError, RetryableError, UnknownOutcomeError
from ._record import tenant_header, trace_headers
from .v1 import store_pb as pb
from .v1.store_connect import StoreClient, StoreClientSync

Request = Message[Any]
Reply = TypeVar("Reply", bound=Message[Any])

LONGEST_WAIT = 25.0  # proxies usually end a silent request after 30 seconds or more
_SILENCE = 90.0  # a server answers every call within a minute
_KINDS = {"refused": RefusedError, "conflict": ConflictError, "retryable": RetryableError}

_first_pid = functools.cache(os.getpid)


class Connection:
    """Makes its clients at their first use in each process. It is also their interceptor."""

    def __init__(self, url: str, token: str | None, *, http2: bool = False) -> None:
        parts = urllib3.util.parse_url(url)
        if parts.scheme not in ("http", "https") or not parts.host or parts.auth:
            raise ValueError("the URL must look like http://host:7411 or https://host/path, without credentials")
        if token and not token.strip().isprintable():  # the HTTP client would quote it in the error of each call
            raise ValueError("the token must be one line of printable characters")
        self.url = parts.url.rstrip("/")
        self._headers = {"authorization": f"Bearer {token.strip()}"} if token else {}
        self._version = pyqwest.HTTPVersion.HTTP2 if http2 else None
        self.reset()

    def reset(self) -> None:
        """Lets later calls use new connections. The old ones close when their calls have ended."""
        self._store: StoreClient | None = None
        self._sync_stores: dict[int, StoreClientSync] = {}  # by process id

    @property
    def store(self) -> StoreClient:
        if _first_pid() != os.getpid():
            raise RuntimeError("a Worker or an AsyncClient was used before this process was forked: use them only after the fork")
        if self._store is None:
            transport = pyqwest.HTTPTransport(
                http_version=self._version,
                tls_include_system_certs=self.url.startswith("https:"),
                read_timeout=_SILENCE,
                pool_max_idle_per_host=32,
                use_system_dns=True,
                follow_redirects=False,
                enable_otel=False,  # it would make a span of each poll
            )
            http = pyqwest.Client(transport)
            self._store = StoreClient(self.url, http_client=http, interceptors=[self], send_compression=None, accept_compression=())
        return self._store

    @property
    def sync_store(self) -> StoreClientSync:
        if store := self._sync_stores.get(os.getpid()):
            return store
        http = pyqwest.SyncClient(_PlainTransport())
        store = StoreClientSync(self.url, http_client=http, interceptors=[self], send_compression=None, accept_compression=())
        return self._sync_stores.setdefault(os.getpid(), store)

    async def call(self, request: Request, reply: type[Reply], timeout: float) -> Reply:
        # pyqwest states no length for an empty body, and some proxies refuse such a POST.
        headers = {"content-length": "0"} if isinstance(request, pb.ReadCapabilitiesRequest) else None
        method = _method(request, reply)
        return await self.store.execute_unary(request=request, method=method, headers=headers, timeout_ms=int(timeout * 1000))

    def call_sync(self, request: Request, reply: type[Reply], timeout: float) -> Reply:
        return self.sync_store.execute_unary(request=request, method=_method(request, reply), timeout_ms=int(timeout * 1000))

    def on_start_sync(self, ctx: RequestContext[Any, Any], /) -> None:
        ctx.request_headers.update(self._headers | trace_headers() | tenant_header())

    def on_end_sync(self, _token: None, _ctx: RequestContext[Any, Any], error: Exception | None, /) -> None:
        if isinstance(error, ConnectError):
            if error.code == Code.DEADLINE_EXCEEDED:
                self.reset()  # a connection may have died without a reset, and the idle ones with it
            raise self._translate(error) from None

    async def on_start(self, ctx: RequestContext[Any, Any]) -> None:
        self.on_start_sync(ctx)

    async def on_end(self, token: None, ctx: RequestContext[Any, Any], error: Exception | None, /) -> None:
        task = asyncio.current_task()
        if isinstance(error, ConnectError) and error.code == Code.CANCELED and task and task.cancelling():
            raise asyncio.CancelledError  # connectrpc has turned it into an error, after which the task would go on
        self.on_end_sync(token, ctx, error)

    def _translate(self, error: ConnectError) -> CountersignError:
        """Only the server's detail says what has happened. A code does not, because connectrpc also makes one of a proxy's status."""
        for item in error.details:
            if detail := item.value(pb.Error):
                return _KINDS.get(detail.kind, UnknownOutcomeError)(detail.message, detail)
        if type(error.__cause__) in (ConnectionError, pyqwest.ConnectTimeout):  # a subclass, such as a reset, can follow the request
            return RetryableError(f"could not connect to {self.url}: {error.__cause__}")
        return UnknownOutcomeError(f"no countersign server has answered at {self.url}: {error.message}")


class _PlainTransport:
    def __init__(self) -> None:
        self._pool = urllib3.PoolManager(maxsize=32, retries=False)

    def execute_sync(self, request: pyqwest.SyncRequest) -> pyqwest.SyncResponse:
        headers = dict(request.headers.items())
        timeout = float(headers.get("connect-timeout-ms", _SILENCE * 1000)) / 1000
        try:
            reply = self._pool.urlopen(
                "POST", request.url, redirect=False, body=request.content, headers=headers, timeout=timeout, preload_content=False
            )
        except urllib3.exceptions.ConnectTimeoutError as error:  # any failure to connect
            raise ConnectionError(str(error)) from error
        except urllib3.exceptions.ReadTimeoutError as error:
            raise TimeoutError from error
        return pyqwest.SyncResponse(status=reply.status, headers=pyqwest.Headers(list(reply.headers.items())), content=reply.stream())


def _method(request: Request, reply: type[Reply]) -> MethodInfo[Request, Reply]:
    return MethodInfo(
        name=type(request).__name__.removesuffix("Request"),
        service_name="countersign.v1.Store",
        input=type(request),
        output=reply,
        idempotency_level=IdempotencyLevel.UNKNOWN,
        stream_type=StreamType.UNARY,
    )
