"""Keeps a few slots of a worker from each kind without a limit, so that such a kind can't stop the others if its jobs hang."""

from collections import Counter
from collections.abc import Iterable

from ._job import UNLIMITED
from .v1 import store_pb as pb

_LEAST_SLOTS = 32  # a smaller worker has none to spare
_MOST_SPARE = 8


class Shares:
    def __init__(self, claim: pb.ClaimOccurrencesRequest, concurrency: int) -> None:
        self._kinds = list(claim.triggers)
        spare = min(len(self._kinds) - 1, concurrency // 8, _MOST_SPARE) if concurrency >= _LEAST_SLOTS else 0
        limited = {kind for kind, definition in claim.definitions.items() if definition.concurrency not in (0, UNLIMITED)}
        self._unlimited = set(self._kinds) - limited if spare > 0 else set()
        self._most = concurrency - spare

    def room(self, free: int, running: Iterable[str]) -> int:
        """Returns how many of the free slots a claim for all kinds can fill. `running` has the kind of each running job."""
        if not self._unlimited:
            return free
        held = Counter(running)
        return min(free, *(self._most - held[kind] for kind in self._unlimited))

    def idle_kinds(self, running: Iterable[str]) -> list[str]:
        """Returns the kinds that can have a spare slot."""
        held = set(running)
        return [kind for kind in self._kinds if kind not in held]
