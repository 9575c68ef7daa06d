"""Keeps the leases of claimed jobs, stops their handlers, and stores their outcomes.

A lease is renewed until the outcome is stored, and an outcome is stored only after the handler has returned. So a handler that ignores
a stop keeps its job and its place. A settlement is repeated until a server answers, so a lost reply never runs a handler again.
"""

import asyncio
import itertools
import traceback
from dataclasses import dataclass
from typing import Any

from protobuf import Message
from protobuf.wkt import Duration

from ._attendant import Attendant
from ._connection import Reply
from ._errors import CountersignError, RefusedError
from ._handlers import Call, Handler, Interrupted, Mailbox, Threads
from ._job import Never, NotYet, Throttled
from ._link import Link, backoff, log, now
from .v1 import store_pb as pb

MOST_IN_A_CALL = 1000
_OVERTAKE_AFTER = 0.05  # a slow batch of completions holds up the next one only so long
_OVERTIME = 10.0

STOPPING = "the worker stops"
_TIMEOUT = "its timeout has passed"
_CANCELLED = "it was cancelled"


@dataclass(frozen=True)
class Kind:
    handler: Handler
    timeout: float
    definition: pb.Definition
    limits: pb.LimitList | None


@dataclass(eq=False)
class Attempt:
    job: pb.Claimed
    term: int  # in which the lease was last granted
    granted_at: float  # no later than the store has granted it
    deadline: float  # of the handler; after a stop, the time at which it is reported as stuck
    call: Call | None = None  # while the handler runs
    stop_reason: str = ""
    is_lost: bool = False
    is_renewing: bool = False

    def __str__(self) -> str:
        return f"job {self.job.trigger} {self.job.idempotency_id!r} (attempt {self.job.attempt})"


class Attempts:
    def __init__(self, link: Link, attendant: Attendant, kinds: dict[str, Kind], threads: Threads, handlers_loop: Mailbox) -> None:
        self._link = link
        self._attendant = attendant
        self._kinds = kinds
        self._threads = threads
        self._handlers_loop = handlers_loop
        self._own_loop = Mailbox(asyncio.get_running_loop())
        self._batch: list[Attempt] = []  # completions that are not sent yet
        self._sending: asyncio.Task[None] | None = None
        self.unsettled: dict[tuple[str, int], Attempt] = {}  # by id and epoch
        self.running: set[Attempt] = set()

    def begin(self, job: pb.Claimed, term: int, granted_at: float, *, is_wanted: bool) -> None:
        kind = self._kinds[job.trigger]
        attempt = Attempt(job, term, granted_at, now() + kind.timeout)
        self.unsettled[job.id, job.epoch] = attempt
        if not is_wanted or self._reason_to_stop(attempt):
            self._settle(attempt, Interrupted())
            return
        self.running.add(attempt)
        attempt.call = Call(kind.handler, job, self._handlers_loop, lambda error: self._own_loop.post(lambda: self._settle(attempt, error)))
        attempt.call.start(self._threads)

    def are_safe(self) -> bool:
        """Reports whether no lease can have ended. Otherwise a claim could take over a job that this very worker still has."""
        term = self._attendant.term
        oldest = now() - self._link.lease * 7 / 8
        return all(attempt.is_lost or (attempt.term == term and attempt.granted_at > oldest) for attempt in self.unsettled.values())

    def take_cancellations(self) -> None:
        """Call it only between two claims. A cancellation can arrive before the reply of the claim that has its job."""
        while self._attendant.cancelled:
            job_id = self._attendant.cancelled.pop()
            for attempt in self.running:
                if attempt.job.id == job_id:
                    self.stop(attempt, _CANCELLED)

    def tick(self) -> None:
        for attempt in self.running:
            if not attempt.stop_reason and (reason := self._reason_to_stop(attempt)):
                self.stop(attempt, reason)
            elif now() >= attempt.deadline:
                attempt.deadline = float("inf")
                log.error("the handler of %s does not return, although %s: let it watch job.stopped", attempt, attempt.stop_reason)
        for attempt in self.unsettled.values():
            is_due = now() >= attempt.granted_at + self._link.lease / 3
            has_new_term = attempt.term != self._attendant.term and self._attendant.is_attending
            if (is_due or has_new_term) and not attempt.is_renewing and not attempt.is_lost:
                attempt.is_renewing = True
                self._link.tasks.create_task(self._renew(attempt))

    def stop(self, attempt: Attempt, reason: str) -> None:
        if attempt.call and not attempt.stop_reason:
            log.warning("the handler of %s must stop, because %s", attempt, reason)
            attempt.stop_reason = reason
            attempt.deadline = now() + _OVERTIME
            attempt.call.stop()

    def _reason_to_stop(self, attempt: Attempt) -> str:
        if attempt.job.id in self._attendant.cancelled:
            return _CANCELLED
        if attempt.term != self._attendant.term:
            return "the worker has lost its server"
        if now() >= attempt.granted_at + self._link.lease * 7 / 8:  # the rest is the handler's time to return
            return "its lease could not be renewed"
        return _TIMEOUT if now() >= attempt.deadline else ""

    async def _renew(self, attempt: Attempt) -> None:
        lease = self._link.lease
        asked_at = now()
        term = self._attendant.term if self._attendant.is_attending else attempt.term
        try:
            request = pb.RenewOccurrenceLeaseRequest(lease=attempt.job.lease, length=Duration.from_seconds(lease))
            await self._link.call(request, pb.Settled, lease / 4)
            if attempt.term != term:
                self.stop(attempt, "the worker has lost its server")  # if no tick has seen that yet
            attempt.granted_at = asked_at
            attempt.term = term
        except CountersignError as error:
            if self._link.is_final(error):
                attempt.is_lost = True
                self.stop(attempt, f"its lease is lost: {error}")
            else:
                self._link.warn("the worker could not renew a lease", error)
                await asyncio.sleep(min(lease / 20, 1))
        attempt.is_renewing = False

    def _settle(self, attempt: Attempt, error: BaseException | None) -> None:
        attempt.call = None
        self.running.discard(attempt)
        self._link.changed.set()
        if error is not None:
            self._link.tasks.create_task(self._give_back(attempt, _request_after(attempt, error)))
            return
        if len(self._batch) in (0, MOST_IN_A_CALL):
            self._batch = []
            self._sending = self._link.tasks.create_task(self._complete(self._batch, self._sending))
        self._batch.append(attempt)

    async def _complete(self, batch: list[Attempt], before: asyncio.Task[None] | None) -> None:
        """Waits for the batch before it. So a lone completion is not delayed, and the batches grow with the load."""
        if before and not before.done():
            await asyncio.wait([before], timeout=_OVERTAKE_AFTER)
        if self._batch is batch:
            self._batch = []
        for failures in itertools.count():
            request = pb.CompleteOccurrencesRequest(leases=[attempt.job.lease for attempt in batch])
            try:
                results = (await self._insist(request, pb.CompleteOccurrencesResponse)).results
            except RefusedError as error:
                results = [pb.Completion(error=error.detail)] * len(batch)
            if len(results) == len(batch):
                for attempt, result in zip(batch, results, strict=True):
                    if not result.error or result.error.kind == "refused":
                        self._forget(attempt, result.error)
                batch = [attempt for attempt in batch if (attempt.job.id, attempt.job.epoch) in self.unsettled]
            if not batch:
                return
            await asyncio.sleep(backoff(failures))

    async def _give_back(self, attempt: Attempt, request: pb.FailOccurrenceRequest | pb.ReleaseOccurrenceRequest) -> None:
        try:
            settled = await self._insist(request, pb.Settled)
        except RefusedError as error:
            if isinstance(request, pb.ReleaseOccurrenceRequest) and request.throttles and error.type != "lease_lost":
                log.warning("the limit %r could not be paused, so only %s waits: %s", request.throttles, attempt, error)
                request.throttles = ""
                await self._give_back(attempt, request)
            else:
                self._forget(attempt, error.detail)
            return
        if settled.state == "quarantined":
            log.error("%s is quarantined", attempt)
        self._forget(attempt, None)

    async def _insist(self, request: Message[Any], reply: type[Reply]) -> Reply:
        failures = 0
        while True:
            try:
                return await self._link.call(request, reply)
            except CountersignError as error:
                if self._link.is_final(error):
                    raise
                self._link.warn("the worker could not store the outcome of a job", error)
            failures += 1
            await asyncio.sleep(backoff(failures, 1))

    def _forget(self, attempt: Attempt, refusal: pb.Error | None) -> None:
        if refusal and attempt.stop_reason != _CANCELLED:
            log.warning("the outcome of %s does not count: %s", attempt, refusal.message)
        del self.unsettled[attempt.job.id, attempt.job.epoch]
        self._link.changed.set()


def _request_after(attempt: Attempt, error: BaseException) -> pb.FailOccurrenceRequest | pb.ReleaseOccurrenceRequest:
    """An attempt counts unless the handler has asked for a delay, or was stopped by no fault of its own."""
    lease = attempt.job.lease
    if isinstance(error, NotYet | Throttled):
        delay = Duration.from_seconds(max(error.delay, 0.001))  # without a delay, the store would not count the postponements
        return pb.ReleaseOccurrenceRequest(lease=lease, delay=delay, throttles=error.limit if isinstance(error, Throttled) else "")
    if attempt.stop_reason == _TIMEOUT and isinstance(error, Interrupted):
        error = TimeoutError("the handler was stopped at its timeout")
    elif isinstance(error, Interrupted) or (attempt.stop_reason not in ("", _TIMEOUT) and not isinstance(error, Never)):
        return pb.ReleaseOccurrenceRequest(lease=lease)
    log.warning("%s has failed", attempt, exc_info=error)
    reason = "".join(traceback.format_exception_only(error)).strip()[:4096].encode(errors="backslashreplace").decode()
    return pb.FailOccurrenceRequest(lease=lease, error=reason, never=isinstance(error, Never))
