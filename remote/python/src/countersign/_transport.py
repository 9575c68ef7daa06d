"""The HTTP transports under connectrpc.

Its own transport, pyqwest, starts threads in Rust. In a process that is forked after that, as by gunicorn or multiprocessing, each
call hangs for ever. So the plain client uses the standard library, and whatever needs pyqwest fails at once in such a process.
"""

import functools
import http.client
import os
import selectors
import ssl
import weakref
from collections import deque
from collections.abc import Iterator
from typing import TypeVar
from urllib.parse import urlsplit

import pyqwest

_SILENCE = 90.0  # seconds; a server answers every call within a minute
_Native = TypeVar("_Native", pyqwest.HTTPTransport, pyqwest.SyncHTTPTransport)
_first_pid = functools.cache(os.getpid)


def native_transport(kind: type[_Native], url: str, *, http2: bool, ca: str | None) -> _Native:
    if _first_pid() != os.getpid():
        raise RuntimeError("a Worker, an AsyncClient or http2=True was used before this process was forked: use them only after the fork")
    return kind(
        http_version=pyqwest.HTTPVersion.HTTP2 if http2 else None,
        tls_ca_cert=ca.encode() if ca else None,
        tls_include_system_certs=url.startswith("https:") and not ca,
        read_timeout=_SILENCE,
        pool_max_idle_per_host=32,
        use_system_dns=True,
        follow_redirects=False,
        enable_otel=False,  # it would make a span of each poll
    )


class StandardTransport:
    """Speaks HTTP/1.1 with http.client, and keeps its connections for later calls. Threads can share it."""

    def __init__(self, url: str, ca: str | None) -> None:
        self._address = urlsplit(url).netloc
        self._tls = ssl.create_default_context(cadata=ca) if url.startswith("https:") else None
        self._idle: deque[http.client.HTTPConnection] = deque()
        weakref.finalize(self, _close_all, self._idle)

    def execute_sync(self, request: pyqwest.SyncRequest) -> pyqwest.SyncResponse:
        timeout = float(request.headers.get("connect-timeout-ms", _SILENCE * 1000)) / 1000
        connection = self._take_idle() or self._connect(timeout)
        try:
            connection.sock.settimeout(timeout)
            connection.request(request.method, urlsplit(request.url).path, request.content, dict(request.headers.items()))
            response = connection.getresponse()
            headers = pyqwest.Headers(response.getheaders())
            if headers.get("content-type", "").startswith("application/connect+"):
                return pyqwest.SyncResponse(status=response.status, headers=headers, content=_stream(connection, response))
            content = response.read()
        except BaseException:
            connection.close()
            raise
        if not response.will_close:
            self._idle.append(connection)
        return pyqwest.SyncResponse(status=response.status, headers=headers, content=content)

    def _take_idle(self) -> http.client.HTTPConnection | None:
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None
            with selectors.DefaultSelector() as selector:
                selector.register(connection.sock, selectors.EVENT_READ)
                if not selector.select(0):
                    return connection
            connection.close()  # it is readable because the other side has closed it

    def _connect(self, timeout: float) -> http.client.HTTPConnection:
        connection = http.client.HTTPConnection(self._address, timeout=timeout)
        if self._tls:
            connection = http.client.HTTPSConnection(self._address, timeout=timeout, context=self._tls)
        try:
            connection.connect()
        except OSError as error:
            connection.close()
            raise ConnectionError(str(error)) from error  # as in pyqwest, this very type says that nothing was sent
        return connection


def _stream(connection: http.client.HTTPConnection, response: http.client.HTTPResponse) -> Iterator[bytes]:
    try:
        yield from iter(response.read1, b"")
    finally:
        response.close()
        connection.close()


def _close_all(connections: deque[http.client.HTTPConnection]) -> None:
    for connection in connections:
        connection.close()
