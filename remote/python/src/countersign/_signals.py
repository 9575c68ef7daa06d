"""Stops the workers of a process at a signal."""

import contextlib
import os
import signal
import threading
from collections.abc import Iterator
from time import monotonic as now

from ._link import Link

_COPY_WITHIN = 0.5  # a wrapper such as uv passes on a signal that the whole process group has got already

_running: list[Link] = []  # a signal stops all workers of the process


class Signals:
    """The first signal stops the workers gracefully, and a second one at once. A copy of the first one is ignored."""

    def __init__(self, numbers: list[signal.Signals]) -> None:
        self._numbers = numbers
        self._pid = os.getpid()
        self._first: int | None = None
        self._copies_end_at = 0.0

    def time_left_for_copy(self) -> float:
        """Returns how long the handlers must stay installed.

        Otherwise a copy could kill the program while it cleans up.
        """
        return max(self._copies_end_at - now(), 0) if self._first else 0

    @contextlib.contextmanager
    def stopping(self, link: Link) -> Iterator[None]:
        """Installs the handlers, if this is the main thread. Its worker is stopped at the end in any case."""
        _running.append(link)
        is_main = threading.current_thread() is threading.main_thread()
        previous = {number: signal.signal(number, self._stop_all) for number in self._numbers if is_main}
        try:
            yield
        finally:
            link.stop(at_once=True)  # after a second cancellation, or an exception from another signal's handler
            _running.remove(link)
            for number, handler in previous.items():
                signal.signal(number, handler or signal.SIG_DFL)

    def _stop_all(self, number: int, _frame: object) -> None:
        if os.getpid() != self._pid:  # a handler has forked, and multiprocessing ends its processes with SIGTERM
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)
        if self._first is None:
            self._copies_end_at = now() + _COPY_WITHIN  # first, because the copy can interrupt this method
            self._first = number
        is_second = number != self._first or now() > self._copies_end_at
        for link in list(_running):
            link.stop(at_once=is_second)
