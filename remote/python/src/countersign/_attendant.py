"""Keeps the stream Attend open, and knows for how long no server can end the worker's leases.

A server ends a worker's leases five seconds after its stream has ended, unless another one is open by then. So a message that was sent
at the time s proves that no lease is ended before s + 5. A term is a time that such proofs cover without a gap.

1. Each message extends the term to s + 4, or begins a new one. A break shortens it to at most three more seconds.
2. A job belongs to the term in which its claim was sent. Its handler is stopped when that ends, which leaves it a second to return.
3. A server that stops says so, and ends no lease. The term then has no end. The next stream is a risk again, even without a message.
   So it is opened only when a server answers, and the term then ends four seconds after it was sent.

s is the time of the request plus the age that the message states, and never that of its arrival: it may have waited in a proxy while
the stream broke. A stream whose request was slow would look late for good, so it is replaced. A term that has run out is never extended.

The process can stand still, as while a handler holds the GIL. A stream that is still open has ended no lease meanwhile, and its messages
wait to be read. So the worker's own pauses count neither as silence nor against the term, until it has caught up or the stream breaks.
"""

import asyncio
import math
import os
import secrets
import socket
import sys
import time
from time import monotonic as now
from urllib.parse import quote

from protobuf.wkt import Timestamp

from ._errors import CountersignError, RetryableError, UnknownOutcomeError
from ._link import Link, backoff
from .v1 import store_pb as pb

_TRUST = 4.0
_TRUST_AFTER_BREAK = 3.0
_FIRST_MESSAGE_TIMEOUT = 5.0  # the server writes to its database first
_SILENCE = 2.0  # a message is due each second
_DRIFT = 1.001  # how much faster this clock can be than the server's


class Attendant:
    """Until `attend` is called, the leases alone decide."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self.process = ""  # is the same in all streams, and empty in a worker that opens none
        self.term = 0  # the number of the latest one
        self._until = math.inf  # the end of the term; it is in the past between two terms, and infinite while the leases alone decide
        self._is_open = True
        self._is_late = False
        self._counted_pauses = 0.0  # the part of the link's pauses that no longer excuses anything
        self._watchdog: asyncio.Timeout | None = None  # of the current stream
        self._silent_at = math.inf  # without the pauses
        self.cancelled: set[str] = set()  # ids of jobs

    def is_in(self, term: int) -> bool:
        return term == self.term and now() < self._until + self._excuse()

    def is_attending(self) -> bool:
        """No pause is an excuse here, because a claim could take over the worker's own jobs if the stream has broken meanwhile."""
        return self._is_open and now() < self._until

    def tick(self) -> None:
        """Ends a stream that is silent. A timer would do so right after a pause, before the waiting messages are read."""
        if now() - self._link.paused() >= self._silent_at and self._watchdog:
            self._watchdog.reschedule(0)
            self._watchdog = None

    def _excuse(self) -> float:
        """Returns how far the worker can be behind its stream because of its own pauses."""
        return self._link.paused() - self._counted_pauses if self._is_open else 0

    async def attend(self, claim: pb.ClaimOccurrencesRequest) -> None:
        self.process = secrets.token_hex(16)
        request = pb.AttendRequest(scope=claim.scope, worker=claim.worker, process=self.process)
        epoch = time.time() - now()  # sent_at must grow even if the wall clock is set back
        failures = 0
        self._is_open = False
        while True:
            began = now()
            try:
                if self._until == math.inf:
                    await self._link.call(pb.ReadCapabilitiesRequest(), pb.ReadCapabilitiesResponse, _FIRST_MESSAGE_TIMEOUT)
                request.sent_at = Timestamp.from_seconds(epoch + now())
                await self._attend_once(request)
            except CountersignError as error:
                self._link.stop_if_final(error, "attend")
            failures = 0 if now() - began > _SILENCE else failures + 1
            await asyncio.sleep(backoff(failures, 0.4 if now() < self._until < math.inf else 2))

    async def _attend_once(self, request: pb.AttendRequest) -> None:
        has_relied_on_leases = self._until == math.inf
        self._until = min(self._until, now() + _TRUST)
        try:
            await self._listen(request)
        except CountersignError as error:
            is_unsent = isinstance(error, RetryableError) and not error.detail.kind
            is_harmless = (_is_shutdown(error) and (self._is_open or has_relied_on_leases)) or (is_unsent and has_relied_on_leases)
            self._until = math.inf if is_harmless and now() < self._until else min(self._until, now() + _TRUST_AFTER_BREAK)
            self._is_open = False
            self._link.changed.set()
            if not _is_shutdown(error):
                raise

    async def _listen(self, request: pb.AttendRequest) -> None:
        """Reads one stream until it fails."""
        most_lag = _TRUST - 1 if self._is_late else _TRUST - _SILENCE  # if the next stream is no better, it is kept while it is of use
        sent = now()
        age = 0.0
        origin = {"program": os.path.basename(sys.argv[0]), "host": socket.gethostname(), "pid": str(os.getpid())}  # for operators
        headers = {f"countersign-{name}": quote(os.fsencode(value)) for name, value in origin.items()}
        self._silent_at = now() - self._link.paused() + _FIRST_MESSAGE_TIMEOUT
        try:
            async with asyncio.timeout(None) as self._watchdog:
                async for message in self._link.connection.store.attend(request, headers=headers):
                    self._silent_at = now() - self._link.paused() + _SILENCE
                    passed = (message.age.to_seconds() if message.age else 0) - age
                    age += passed
                    sent = min(sent + passed * _DRIFT, now())
                    self.cancelled.update(job.id for job in message.cancelled)
                    self._note_message(sent, most_lag)
                    if self._is_late:
                        break
        except TimeoutError:
            self._link.connection.reset()  # the other connections have probably died with this one
        finally:
            self._watchdog = None
        raise UnknownOutcomeError("its stream is silent or late: if a proxy holds streams back, pass attend=False")

    def _note_message(self, sent: float, most_lag: float) -> None:
        if not self.is_in(self.term):
            self.term += 1
        self._until = max(self._until, sent + _TRUST)
        lag = now() - sent
        excuse = min(self._excuse(), lag)
        self._counted_pauses = self._link.paused() - excuse
        self._is_late = lag - excuse > (_TRUST if self._is_open else most_lag)
        if not self._is_late:
            self._is_open = True
            self._link.changed.set()


def _is_shutdown(error: CountersignError) -> bool:
    details = error.detail.details
    return details is not None and details.field == "unavailable" and details.value.reason == "the server is shutting down"
