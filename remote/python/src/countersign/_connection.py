"""The generated clients, with the token, the trace and this package's errors."""

import asyncio
import os
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

import pyqwest
from connectrpc.code import Code
from connectrpc.errors import ConnectError
from connectrpc.method import IdempotencyLevel, MethodInfo, StreamType
from connectrpc.request import RequestContext
from protobuf import Message

from ._errors import translate
from ._origin import trace_headers
from ._transport import StandardTransport, native_transport
from .v1 import store_pb as pb
from .v1.store_connect import StoreClient, StoreClientSync

Reply = TypeVar("Reply", bound=Message[Any])


class Connection:
    """Makes its clients at their first use in each process. It is also their interceptor."""

    def __init__(self, url: str, token: str | None, http2: bool, ca_file: str | os.PathLike[str] | None) -> None:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname or parts.port == 0 or parts.username or parts.query:
            raise ValueError("the URL must look like http://host:7411 or https://host/path, without credentials or a query")
        self._token = (token or "").strip()
        if not (self._token.isascii() and self._token.isprintable()):
            raise ValueError("the token must be printable ASCII")
        self.url = parts.geturl().rstrip("/")
        self._http2 = http2
        self._ca = Path(ca_file).read_text() if ca_file else None
        self.reset()

    def reset(self) -> None:
        """Lets later calls use new connections. The old ones close when their calls have ended."""
        self._stores: dict[int, StoreClient] = {}  # by process id
        self._sync_stores: dict[int, StoreClientSync] = {}

    @property
    def store(self) -> StoreClient:
        if store := self._stores.get(os.getpid()):
            return store
        http = pyqwest.Client(native_transport(pyqwest.HTTPTransport, self.url, http2=self._http2, ca=self._ca))
        store = StoreClient(self.url, http_client=http, interceptors=[self], send_compression=None, accept_compression=())
        return self._stores.setdefault(os.getpid(), store)

    @property
    def sync_store(self) -> StoreClientSync:
        if store := self._sync_stores.get(os.getpid()):
            return store
        if self._http2:
            http = pyqwest.SyncClient(native_transport(pyqwest.SyncHTTPTransport, self.url, http2=True, ca=self._ca))
        else:
            http = pyqwest.SyncClient(StandardTransport(self.url, self._ca))
        store = StoreClientSync(self.url, http_client=http, interceptors=[self], send_compression=None, accept_compression=())
        return self._sync_stores.setdefault(os.getpid(), store)

    async def call(self, request: Message[Any], reply: type[Reply], timeout: float) -> Reply:
        # pyqwest states no length for an empty body, and some proxies refuse such a POST.
        headers = {"content-length": "0"} if isinstance(request, pb.ReadCapabilitiesRequest) else None
        method = _method(request, reply)
        return await self.store.execute_unary(request=request, method=method, headers=headers, timeout_ms=int(timeout * 1000))

    def call_sync(self, request: Message[Any], reply: type[Reply], timeout: float) -> Reply:
        return self.sync_store.execute_unary(request=request, method=_method(request, reply), timeout_ms=int(timeout * 1000))

    def on_start_sync(self, ctx: RequestContext[Any, Any], /) -> None:
        ctx.request_headers.update(trace_headers())
        if self._token:
            ctx.request_headers["authorization"] = f"Bearer {self._token}"

    def on_end_sync(self, _token: None, _ctx: RequestContext[Any, Any], error: Exception | None, /) -> None:
        if not isinstance(error, ConnectError):
            return
        if error.code == Code.DEADLINE_EXCEEDED:
            self.reset()  # a connection may have died without a reset, and the idle ones with it
        raise translate(error, self.url) from None

    async def on_start(self, ctx: RequestContext[Any, Any]) -> None:
        self.on_start_sync(ctx)

    async def on_end(self, token: None, ctx: RequestContext[Any, Any], error: Exception | None, /) -> None:
        task = asyncio.current_task()
        if isinstance(error, ConnectError) and error.code == Code.CANCELED and task and task.cancelling():
            raise asyncio.CancelledError  # connectrpc has turned it into an error, after which the task would go on
        self.on_end_sync(token, ctx, error)


def _method(request: Message[Any], reply: type[Reply]) -> MethodInfo[Message[Any], Reply]:
    return MethodInfo(
        name=type(request).__name__.removesuffix("Request"),
        service_name="countersign.v1.Store",
        input=type(request),
        output=reply,
        idempotency_level=IdempotencyLevel.UNKNOWN,
        stream_type=StreamType.UNARY,
    )
