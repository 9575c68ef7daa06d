"""Keeps one kind's backlog from stopping the other kinds of a worker.

An ordinary claim takes the jobs of all kinds in the order of their recording. While such claims are behind, the worker
claims the kinds that they don't serve into spare slots. occurrence/slots.go has the steps, and the invariants.
"""

import math
from collections import Counter
from collections.abc import Collection, Sequence
from time import monotonic as now

from ._attempts import Attempt
from .v1 import store_pb as pb

_MIN_SLOTS = 32  # a smaller worker has none to spare
_MAX_SPARE = 8
_MAX_KEPT = 3  # of the spare slots, for the kinds that run no job
_MIN_PAUSE = 0.025
_PAUSE = 0.4
_LARGE_CLAIM = 3 << 19  # half of the bytes that a server returns at a time


class Shares:
    """`running` and `unsettled` are the worker's own collections, which keep changing."""

    def __init__(self, kinds: Sequence[str], concurrency: int, running: Collection[Attempt], unsettled: Collection[Attempt]) -> None:
        self._kinds = kinds
        self._concurrency = concurrency
        self._running = running
        self._unsettled = unsettled
        has_spare = len(kinds) > 1 and concurrency >= _MIN_SLOTS
        self._reserved = min(max(len(kinds) - 1, concurrency // 25), concurrency // 8, _MAX_SPARE) if has_spare else 0
        self._spare: set[tuple[str, int]] = set()  # the ids and epochs of the jobs of spare claims
        self._due_at = math.inf  # of the next spare claim; infinite unless the worker is behind
        self._found_at = -math.inf  # when a spare claim has last got a job
        self._rests_until = -math.inf  # while ordinary slots are free
        self._served: set[str] = set()  # the kinds of the last claim, if that was an ordinary one and has left due jobs
        self._passed: set[str] = set()  # the kinds of which spare claims have left due jobs

    def room(self, free: int) -> int:
        """Returns how many of the free slots an ordinary claim can fill."""
        return free - max(self._reserved - self._count_spare(self._running), 0)

    def plan_spare_claim(self, free: int) -> tuple[list[str], int] | None:
        """Returns the kinds and the size of the spare claim that is due, if there is one. It can be without kinds."""
        if not self._reserved:
            return None
        is_full = self.room(free) <= 0
        if is_full:
            self._fall_behind()
        if not self._passed and self._count_spare(self._unsettled) < len(self._spare):  # one has ended
            self._spare &= {(attempt.job.id, attempt.job.epoch) for attempt in self._unsettled}
            self._due_at = now() if self._due_at < math.inf else math.inf
        room = min(_MAX_SPARE - self._count_spare(self._running), free)
        is_ordinary_next = not is_full and (not self._served or now() < self._rests_until)
        if now() < self._due_at or is_ordinary_next or room <= 0:
            return None
        held = Counter(attempt.job.trigger for attempt in self._running)
        kinds = [kind for kind in self._kinds if kind not in self._served and 2 * held[kind] <= self._concurrency]
        size = room - min(sum(not held[kind] for kind in kinds), _MAX_KEPT)
        return [kind for kind in kinds if kind not in self._passed and (size > 0 or held[kind] < room)], max(size, 1)

    def after_ordinary_claim(self, asked: int, jobs: Sequence[pb.Claimed]) -> None:
        self._served = _kinds_left(asked, jobs)
        if self._served:
            self._fall_behind()
        elif now() > self._due_at + _PAUSE:
            self._due_at = math.inf
            self._passed = set()

    def after_spare_claim(self, asked: int, jobs: Sequence[pb.Claimed], took: float) -> None:
        left = _kinds_left(asked, jobs)
        self._spare.update((job.id, job.epoch) for job in jobs)
        self._served = set()
        self._passed = self._passed | left if left else set()
        self._found_at = now() if jobs else self._found_at
        # No reply tells when a rate limit allows the next job, so the pauses are short after a claim that has found one.
        self._due_at = now() if left else now() + min(max((now() - self._found_at) / 2, _MIN_PAUSE), _PAUSE)
        self._rests_until = now() + 3 * took

    def _fall_behind(self) -> None:
        self._due_at = min(self._due_at, now() + _PAUSE)

    def _count_spare(self, attempts: Collection[Attempt]) -> int:
        return sum((attempt.job.id, attempt.job.epoch) in self._spare for attempt in attempts) if self._spare else 0


def _kinds_left(asked: int, jobs: Sequence[pb.Claimed]) -> set[str]:
    """Returns the kinds of a claim's jobs if it may have left others that are due, and otherwise none."""
    is_cut = len(jobs) >= asked or sum(len(job.payload) for job in jobs) >= _LARGE_CLAIM
    return {job.trigger for job in jobs} if is_cut else set()
