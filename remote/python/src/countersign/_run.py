"""A worker's run: it claims jobs, finds those of claims whose replies were lost, and stops. It has a thread and an event loop of its own.

A claim without a reply may have leased jobs, which would each lose an attempt. So the run looks at the leases that have its name, and
releases those that it does not know. The lost claim can still be on its way, so it looks again for a minute and a half. It never looks
while it awaits a claim, so no job that a look releases can reach a handler.

A proxy can keep a claim open after the worker has exited. So the run marks its claims as attended, with the process of
its streams, and announces its stop in its last look. No server then gives such a claim a job.
"""

import asyncio
import contextlib
import copy
import math
import sys
from concurrent.futures import Future
from time import monotonic as now

from protobuf.wkt import Duration

from ._attempts import MOST_IN_A_CALL, Attempts
from ._attendant import Attendant
from ._connection import LONGEST_WAIT
from ._errors import CountersignError, RefusedError, UnknownOutcomeError
from ._handlers import Handlers
from ._link import PAUSE, TICK, Link, backoff, log
from ._schedules import Schedule, store_schedules
from ._shares import Shares
from .v1 import store_pb as pb

_DOUBT_LASTS = 90.0
_UNMARKED_FOR = 60.0  # how long claims are not marked as attended after a server has turned the mark down
_LAST_CALL = 0.2  # how long a claim stays open after the worker has lost interest; the server may have leased jobs just then
_LAST_MOMENT = 1.0  # for handlers that were told to stop
_LAST_CALLS = 3.0  # for the last look and the last outcomes


class _Ended(Exception):
    """Cancels the tasks of a run."""


class Run:
    def __init__(
        self, link: Link, claim: pb.ClaimOccurrencesRequest, schedules: dict[str, Schedule], concurrency: int, handlers: Handlers
    ) -> None:
        self._link = link
        self._claim = claim
        self._schedules = schedules  # that are not stored yet
        self._concurrency = concurrency
        self._attendant = Attendant(link)
        self._attempts = Attempts(link, self._attendant, handlers)
        self._shares = Shares(claim.triggers, concurrency, self._attempts.running, self._attempts.unsettled)
        self._doubted_at = -math.inf  # when the last claim has had an unknown outcome
        self._look_at = math.inf
        self._unmarked_until = -math.inf

    async def run(self, stopped: Future[CountersignError | None], *, attend: bool) -> None:
        """Resolves `stopped` when the worker has stopped. It then goes on keeping the leases of handlers that do not return."""
        link = self._link
        attempts = self._attempts
        try:
            async with link.tasks:
                link.tasks.create_task(self._tick())
                if attend:
                    link.tasks.create_task(self._attendant.attend(self._claim))
                await link.tasks.create_task(self._claim_until_stopped())  # as a task, so that it begins after those
                await asyncio.gather(self._look_last(), self._drain())
                names = ", ".join(map(str, attempts.running))
                advice = "If the process ends now, each loses an attempt. To give handlers more time, raise the worker's stop_timeout."
                overrun = CountersignError(f"the worker has stopped, but these still run: {names}. {advice}", pb.Error(type="overrun"))
                stopped.set_result(link.failure or (overrun if names else None))
                await link.until(lambda: not attempts.running)
                await link.until(lambda: not attempts.unsettled, _LAST_CALLS if names else 0)
                raise _Ended
        except* _Ended:
            pass

    async def _tick(self) -> None:
        while not self._link.is_exiting:
            self._attendant.tick()
            self._attempts.tick()
            self._link.changed.set()
            began = now()
            await asyncio.sleep(min(TICK, self._link.lease / 20))
            if now() > began + PAUSE and len(self._attempts.running) > 4:
                # After each system call, this thread waits for the GIL behind all handlers that compute. With the default of 5 ms for
                # each, it would miss the stream's messages.
                sys.setswitchinterval(min(sys.getswitchinterval(), 0.0005))
        raise _Ended

    async def _claim_until_stopped(self) -> None:
        failures = 0
        while True:
            await self._link.until(lambda: self._link.is_stopping() or now() >= self._look_at or self._can_claim())
            if self._link.is_stopping():
                return
            try:
                await self._step()
                failures = 0
            except CountersignError as error:
                self._link.stop_if_final(error, "claim jobs")
                failures += 1
                await self._link.until(self._link.is_stopping, backoff(failures))

    async def _step(self) -> None:
        if self._schedules:
            await store_schedules(self._link, self._claim.scope, self._schedules)
            self._schedules = {}
        elif now() >= self._look_at:
            await self._look()
        else:
            await self._claim_jobs()

    def _can_claim(self) -> bool:
        has_room = self._room() > 0 or self._shares.plan_spare_claim(self._free()) is not None
        return has_room and self._attendant.is_attending() and self._attempts.are_safe()

    def _room(self) -> int:
        return self._shares.room(self._free())

    def _free(self) -> int:
        """A job whose handler has returned takes no place. The outcomes that pile up meanwhile have a limit of their own."""
        taken = max(len(self._attempts.running), len(self._attempts.unsettled) - MOST_IN_A_CALL)
        return min(self._concurrency - taken, MOST_IN_A_CALL)

    async def _claim_jobs(self) -> None:
        if self._attendant.cancelled:  # they are kept during a claim, because they can arrive before its reply
            self._attempts.stop_handlers()
            self._attendant.cancelled.clear()
        term = self._attendant.term
        wait = max(min(LONGEST_WAIT, self._link.lease / 2, self._look_at - now()), 0.001)
        self._claim.max = self._room()
        self._claim.wait = Duration.from_seconds(wait)
        self._claim.process = self._attendant.process if now() >= self._unmarked_until else ""
        claim = self._claim
        if spare := self._shares.plan_spare_claim(self._free()):  # it does not wait, because an ordinary claim may soon have room
            wait = 0.001
            claim = copy.deepcopy(claim)
            claim.triggers, claim.max = spare
            claim.wait = Duration.from_seconds(wait)
            if not claim.triggers:
                self._shares.after_spare_claim(claim.max, [], 0)
                return
        elif claim.max <= 0:
            return
        sent_at = now()
        claiming = asyncio.create_task(self._link.call(claim, pb.ClaimOccurrencesResponse, wait + self._link.call_timeout))
        claiming.add_done_callback(lambda _: self._link.changed.set())
        await self._link.until(lambda: claiming.done() or self._link.is_stopping() or not self._attendant.is_attending())
        await self._link.until(claiming.done, _LAST_CALL)
        is_abandoned = claiming.cancel()
        if is_abandoned or isinstance(claiming.exception(), UnknownOutcomeError):
            self._doubted_at = self._look_at = now()
        if is_abandoned:
            return
        reply = claiming.result()
        if reply.unattended:  # the store has lost the worker's row, as after a restore
            self._unmarked_until = now() + _UNMARKED_FOR
            return
        self._claim.has_begun = bool(self._claim.limits)
        if spare:
            self._shares.after_spare_claim(claim.max, reply.jobs, now() - sent_at)
        else:
            self._shares.after_ordinary_claim(claim.max, reply.jobs)
        granted_at = min(sent_at + (reply.waited.to_seconds() if reply.waited else 0), now())
        await self._attempts.begin(reply.jobs, term, granted_at)
        if not reply.jobs and not spare and now() < sent_at + wait:
            await asyncio.sleep(0.05)  # a server that stops answers at once

    async def _look(self, stopped_process: str = "") -> None:
        age = now() - self._doubted_at
        # This comes before the call, because a job can be settled while the reply is on its way.
        known = {(attempt.job.id, attempt.job.epoch) for attempt in self._attempts.unsettled}
        request = pb.ListLeasesRequest(scope=self._claim.scope, worker=self._claim.worker, stopped_process=stopped_process)
        reply = await self._link.call(request, pb.ListLeasesResponse, 5)
        lost = [pb.ReleaseOccurrenceRequest(lease=job.lease) for job in reply.jobs if (job.id, job.epoch) not in known]
        for result in await asyncio.gather(*(self._link.call(request, pb.Settled, 5) for request in lost), return_exceptions=True):
            if isinstance(result, BaseException) and not isinstance(result, RefusedError):  # else it was taken over, or cancelled
                raise result
        self._look_at = now() + min(max(age, 0.1), self._link.lease / 3, 10) if age < _DOUBT_LASTS else math.inf

    async def _look_last(self) -> None:
        try:
            async with asyncio.timeout(_LAST_CALLS):
                while self._look_at < math.inf:
                    with contextlib.suppress(CountersignError):
                        return await self._look(self._attendant.process)
                    await asyncio.sleep(0.2)
        except TimeoutError:
            log.warning("the worker could not ask for its leases, so those of a lost claim end by themselves")

    async def _drain(self) -> None:
        attempts = self._attempts
        await self._link.until(lambda: not attempts.unsettled or now() >= self._link.interrupt_at)
        await self._link.until(lambda: not attempts.running, _LAST_MOMENT)
        await self._link.until(lambda: len(attempts.unsettled) == len(attempts.running), _LAST_CALLS)
        for attempt in attempts.unsettled - attempts.running.keys():
            log.error("the worker has stopped without storing the outcome of %s, which will run again", attempt)
