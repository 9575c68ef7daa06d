"""A worker's run: it claims jobs, finds those of claims whose replies were lost, and stops. It has a thread and an event loop of its own.

A claim without a reply may have leased jobs, which would each lose an attempt. So the run looks at the leases that have its name, and
releases those that it does not know. The lost claim can still be on its way, so it looks again for a minute and a half. It never looks
while it awaits a claim, so no job that a look releases can reach a handler.
"""

import asyncio
import contextlib
import inspect
import math
import secrets
import sys
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import TypeVar

from protobuf.wkt import Duration

from ._attempts import MOST_IN_A_CALL, STOPPING, Attempts, Kind
from ._attendant import Attendant
from ._connection import Connection
from ._errors import CountersignError, RefusedError, UnknownOutcomeError
from ._handlers import Mailbox, Threads
from ._link import Link, backoff, log, now
from .v1 import store_pb as pb

_LONGEST_POLL = 25.0  # proxies usually end a silent request after 30 seconds or more
_LAST_CALL = 0.2  # how long a claim stays open after the worker has lost interest; the server may have leased jobs just then
_STARVED_AFTER = 0.3
_DOUBT_LASTS = 90.0
_LAST_MOMENT = 1.0  # for handlers that were told to stop
_LAST_CALLS = 3.0  # for the last look and the last outcomes

_T = TypeVar("_T")


@dataclass(eq=False)
class Plan:
    """What a worker is to do. Any thread and a signal handler can set the last two fields."""

    connection: Connection
    scope: pb.Scope
    concurrency: int
    lease: float
    attend: bool
    define: bool
    kinds: dict[str, Kind] = field(default_factory=dict)
    stop_timeout: float = 10
    interrupt_at: float = math.inf  # when the handlers are told to stop; finite as soon as the worker stops
    is_exiting: bool = False

    def stop(self, timeout: float) -> None:
        self.interrupt_at = min(self.interrupt_at, now() + timeout)

    def is_stopping(self) -> bool:
        return self.interrupt_at < math.inf


class _Ended(Exception):
    """Cancels the tasks of a run."""


class Run:
    def __init__(self, plan: Plan, handlers_loop: asyncio.AbstractEventLoop) -> None:
        self._plan = plan
        self._link = Link(plan.connection, plan.lease)
        self._claim = pb.ClaimOccurrencesRequest(
            scope=plan.scope,
            worker=f"python-{secrets.token_hex(8)}",
            lease=Duration.from_seconds(plan.lease),
            triggers=list(plan.kinds),
            definitions={name: kind.definition for name, kind in plan.kinds.items() if plan.define},
            limits={name: kind.limits for name, kind in plan.kinds.items() if plan.define and kind.limits is not None},
        )
        self._attendant = Attendant(self._link, plan.scope, self._claim.worker)
        is_all_async = all(inspect.iscoroutinefunction(kind.handler) for kind in plan.kinds.values())
        self._threads = Threads(0 if is_all_async else plan.concurrency)
        self._attempts = Attempts(self._link, self._attendant, plan.kinds, self._threads, Mailbox(handlers_loop))
        self._capabilities: list[str] | None = None
        self._doubted_at = -math.inf  # when the last claim has had an unknown outcome
        self._look_at = math.inf

    async def run(self, stopped: Future[None]) -> None:
        """Resolves `stopped` when the worker has stopped. It then goes on keeping the leases of handlers that do not return."""
        with contextlib.closing(self._threads):
            try:
                async with self._link.tasks:
                    self._link.tasks.create_task(self._tick())
                    refusal = await self._claim_until_stopped()
                    self._plan.stop(self._plan.stop_timeout)
                    await asyncio.gather(self._look_last(), self._drain())
                    if error := refusal or self._overrun():
                        stopped.set_exception(error)
                    else:
                        stopped.set_result(None)
                    if self._attempts.running:
                        await self._link.until(lambda: not self._attempts.running)
                        await self._link.until(lambda: not self._attempts.unsettled, now() + _LAST_CALLS)
                    raise _Ended
            except* _Ended:
                pass

    async def _tick(self) -> None:
        while not self._plan.is_exiting:
            self._attempts.tick()
            self._link.changed.set()
            began = now()
            await asyncio.sleep(min(0.1, self._plan.lease / 20))
            if now() > began + _STARVED_AFTER and len(self._attempts.running) > 4:
                # After each system call, this thread waits for the GIL behind all handlers that compute. With the default of 5 ms for
                # each, it would miss the stream's messages.
                sys.setswitchinterval(min(sys.getswitchinterval(), 0.0005))
        raise _Ended

    async def _claim_until_stopped(self) -> CountersignError | None:
        failures = 0
        while not self._plan.is_stopping() and not self._attendant.refusal:
            try:
                await self._step()
                failures = 0
            except CountersignError as error:
                if self._link.is_final(error):
                    return error
                self._link.warn("the worker could not claim jobs", error)
                failures += 1
                await self._link.until(self._plan.is_stopping, now() + backoff(failures))
        return self._attendant.refusal

    async def _step(self) -> None:
        if self._capabilities is None:
            await self._unless_stopped(self._connect())
        elif now() >= self._look_at:
            await self._unless_stopped(self._look())
        elif self._room() > 0 and self._attendant.is_attending and self._attempts.are_safe():
            await self._claim_jobs()
        else:
            self._link.changed.clear()
            await self._link.changed.wait()

    async def _connect(self) -> None:
        self._capabilities = list((await self._link.call(pb.ReadCapabilitiesRequest(), pb.ReadCapabilitiesResponse, 5)).capabilities)
        if self._plan.attend and "attendance" in self._capabilities:
            self._attendant.start(has_recovery="recovery" in self._capabilities)
        log.info("the worker %s claims %s from %s", self._claim.worker, ", ".join(self._plan.kinds), self._plan.connection.url)

    def _room(self) -> int:
        """A job whose handler has returned takes no place. The outcomes that pile up meanwhile have a limit of their own."""
        concurrency = self._plan.concurrency
        return min(concurrency - len(self._attempts.running), concurrency + MOST_IN_A_CALL - len(self._attempts.unsettled), MOST_IN_A_CALL)

    async def _claim_jobs(self) -> None:
        term = self._attendant.term
        silences = self._attendant.silences
        self._attempts.take_cancellations()
        wait = max(min(_LONGEST_POLL, self._plan.lease / 2, self._look_at - now()), 0.001)
        self._claim.max = self._room()
        self._claim.wait = Duration.from_seconds(wait)
        sent_at = now()
        claiming = self._link.call(self._claim, pb.ClaimOccurrencesResponse, wait + self._link.call_timeout)
        try:
            reply = await self._unless_stopped(claiming, lambda: (term, silences) != (self._attendant.term, self._attendant.silences))
        except UnknownOutcomeError:
            self._doubt()
            raise
        if reply is None:
            self._doubt()
            return
        self._claim.has_begun = bool(self._claim.limits)
        granted_at = min(sent_at + (reply.waited.to_seconds() if reply.waited else 0), now())
        is_fresh = now() < granted_at + self._plan.lease / 2
        if reply.jobs and not is_fresh:
            log.warning("a claim has taken more than half of the lease, so its jobs are given back")
        for job in reply.jobs:
            self._attempts.begin(job, term, granted_at, is_wanted=is_fresh and not self._plan.is_stopping())
        if not reply.jobs and now() < sent_at + wait:
            await asyncio.sleep(0.05)  # a server that stops answers at once

    async def _unless_stopped(self, work: Coroutine[None, None, _T], is_hopeless: Callable[[], bool] = lambda: False) -> _T | None:
        """Returns None if the work is abandoned."""
        task = asyncio.create_task(work)
        task.add_done_callback(lambda _: self._link.changed.set())
        try:
            await self._link.until(lambda: task.done() or self._plan.is_stopping() or is_hopeless())
            await self._link.until(task.done, now() + _LAST_CALL)
            return task.result() if task.done() else None
        finally:
            task.cancel()

    def _doubt(self) -> None:
        if "recovery" in (self._capabilities or ()):
            self._doubted_at = self._look_at = now()

    async def _look(self) -> None:
        began = now()
        known = set(self._attempts.unsettled)  # before the call, because a job can be settled while the reply is on its way
        reply = await self._link.call(pb.ListLeasesRequest(scope=self._plan.scope, worker=self._claim.worker), pb.ListLeasesResponse, 5)
        lost = [pb.ReleaseOccurrenceRequest(lease=job.lease) for job in reply.jobs if (job.id, job.epoch) not in known]
        for result in await asyncio.gather(*(self._link.call(request, pb.Settled, 5) for request in lost), return_exceptions=True):
            if isinstance(result, BaseException) and not isinstance(result, RefusedError):  # else it was taken over, or cancelled
                raise result
        age = began - self._doubted_at
        self._look_at = now() + min(max(age, 0.1), self._plan.lease / 3, 10) if age < _DOUBT_LASTS else math.inf

    async def _look_last(self) -> None:
        try:
            async with asyncio.timeout(_LAST_CALLS):
                while self._look_at < math.inf:
                    with contextlib.suppress(CountersignError):
                        return await self._look()
                    await asyncio.sleep(0.2)
        except TimeoutError:
            log.warning("the worker could not ask for its leases, so those of a lost claim end by themselves")

    async def _drain(self) -> None:
        attempts = self._attempts
        await self._link.until(lambda: not attempts.running or now() >= self._plan.interrupt_at)
        for attempt in attempts.running:
            attempts.stop(attempt, STOPPING)
        await self._link.until(lambda: not attempts.running, now() + _LAST_MOMENT)
        deadline = now() + _LAST_CALLS
        await self._link.until(lambda: len(attempts.unsettled) == len(attempts.running) or now() >= max(deadline, self._plan.interrupt_at))
        for attempt in set(attempts.unsettled.values()) - attempts.running:
            log.error("the worker has stopped without storing the outcome of %s, which will run again", attempt)

    def _overrun(self) -> CountersignError | None:
        names = ", ".join(map(str, self._attempts.running))
        return CountersignError(f"the worker has stopped, but these still run: {names}", pb.Error(type="overrun")) if names else None
