"""Keeps the stream Attend open, and knows for how long no server can end the worker's leases.

A server ends a worker's leases five seconds after its stream has ended, unless another one is open by then. So a message that was sent
at the time s proves that no lease is ended before s + 5. A term is a time that such proofs cover without a gap.

1. Each message extends the term to s + 4, or begins a new one. A break shortens it to at most three more seconds.
2. A job belongs to the term in which its claim was sent. Its handler is stopped when that ends, which leaves it a second to return.
3. A server that stops says so, and ends no lease. The term then has no end. The next stream is a risk again, even without a message.
   So it is opened only when a server answers, and the term then ends four seconds after it was sent.

s is the time of the request plus the age that the message states, and never that of its arrival: it may have waited in a proxy while
the stream broke. A stream whose request was slow would look late for good, so it is replaced. A term that has run out is never extended.
"""

import asyncio
import contextlib
import math
import os
import secrets
import socket
import sys
import time
from collections.abc import AsyncGenerator
from typing import cast

from protobuf.wkt import Timestamp

from ._errors import CountersignError, RetryableError, UnknownOutcomeError
from ._link import Link, backoff, now
from .v1 import store_pb as pb

_TRUST = 4.0
_TRUST_AFTER_BREAK = 3.0
_FIRST_MESSAGE_TIMEOUT = 5.0  # the server writes to its database first
_SILENCE = 2.0  # a message is due each second
_DRIFT = 1.001  # how much faster this clock can be than the server's
_ADVICE = "if a proxy holds streams back, pass attend=False"


class Attendant:
    def __init__(self, link: Link, scope: pb.Scope | None, worker: str) -> None:
        self._link = link
        self._request = pb.AttendRequest(scope=scope, worker=worker)
        self._term = 0
        self._until: float | None = math.inf  # None between two terms, and infinite while the leases alone decide
        self._is_open = True  # until `attend` is called
        self._is_late = False
        self.silences = 0
        self.cancelled: set[str] = set()  # ids of jobs
        self.refusal: CountersignError | None = None

    @property
    def term(self) -> int:
        """The number of the current term, or of the next one."""
        if self._until is not None and now() >= self._until:
            self._until = None
            self._term += 1
        return self._term

    @property
    def is_attending(self) -> bool:
        return self._is_open and self._until is not None and now() < self._until

    def start(self, *, has_recovery: bool) -> asyncio.Task[None]:
        self._request.process = secrets.token_hex(16) if has_recovery else ""
        self._until = None
        self._is_open = False
        return self._link.tasks.create_task(self._attend())

    async def _attend(self) -> None:
        epoch = time.time() - now()  # sent_at must grow even if the wall clock is set back
        failures = 0
        while True:
            began = now()
            try:
                if self._until == math.inf:
                    await self._link.call(pb.ReadCapabilitiesRequest(), pb.ReadCapabilitiesResponse, _FIRST_MESSAGE_TIMEOUT)
                self._request.sent_at = Timestamp.from_seconds(epoch + now())
                await self._attend_once()
            except CountersignError as error:
                if self._link.is_final(error):
                    self.refusal = error
                elif not _is_shutdown(error):
                    self._link.warn("the worker is not connected", error)
            failures = 0 if now() - began > _SILENCE else failures + 1
            await asyncio.sleep(backoff(failures, 2 if self._until in (None, math.inf) else 0.4))

    async def _attend_once(self) -> None:
        has_relied_on_leases = self._until == math.inf
        if has_relied_on_leases:
            self._until = now() + _TRUST
        try:
            await self._listen()
        except CountersignError as error:
            is_unsent = isinstance(error, RetryableError) and not error.detail.kind
            is_harmless = (_is_shutdown(error) and (self._is_open or has_relied_on_leases)) or (is_unsent and has_relied_on_leases)
            if self._until is not None and now() < self._until:
                self._until = math.inf if is_harmless else min(self._until, now() + _TRUST_AFTER_BREAK)
            raise
        finally:
            self._is_open = False

    async def _listen(self) -> None:
        """Reads one stream until it fails."""
        most_lag = _TRUST - 1 if self._is_late else _TRUST - _SILENCE  # if the next stream is no better, it is kept while it is of use
        stream = cast("AsyncGenerator[pb.AttendResponse]", self._link.connection.store.attend(self._request, headers=_describe_process()))
        sent = now()
        age = 0.0
        try:
            async with asyncio.timeout(_FIRST_MESSAGE_TIMEOUT) as watchdog, contextlib.aclosing(stream):
                async for message in stream:
                    watchdog.reschedule(asyncio.get_running_loop().time() + _SILENCE)
                    passed = (message.age.to_seconds() if message.age else 0) - age
                    age += passed
                    sent = min(sent + passed * _DRIFT, now())
                    self.cancelled.update(job.id for job in message.cancelled)
                    self._is_late = now() - sent > (_TRUST if self._is_open else most_lag)
                    self._extend_term(sent + _TRUST)
                    if self._is_late:
                        raise UnknownOutcomeError(f"the messages of its stream come too late: {_ADVICE}")
                    self._is_open = True
                    self._link.changed.set()
        except TimeoutError:
            self.silences += 1
            self._link.connection.reset()  # the other connections have probably died with this one
            raise UnknownOutcomeError("its stream is silent" + ("" if self._is_open else f": {_ADVICE}")) from None
        raise UnknownOutcomeError("its stream has ended")

    def _extend_term(self, until: float) -> None:
        _ = self.term  # ends one that has run out
        if self._until is not None:
            self._until = max(self._until, until)
        elif not self._is_late:
            self._until = until


def _is_shutdown(error: CountersignError) -> bool:
    details = error.detail.details
    return details is not None and details.field == "unavailable" and details.value.reason == "the server is shutting down"


def _describe_process() -> dict[str, str]:
    facts = {"program": os.path.basename(sys.argv[0]), "host": socket.gethostname(), "pid": str(os.getpid())}
    return {f"countersign-{name}": value.encode("unicode_escape").decode() for name, value in facts.items()}
