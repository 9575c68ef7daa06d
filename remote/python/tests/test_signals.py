"""Tells a copy of a signal from a second one, with a clock of its own."""

import signal

import pytest

from countersign import _signals
from countersign._connection import Connection
from countersign._link import Link


@pytest.mark.parametrize(
    ("second", "after", "is_at_once"),
    [(signal.SIGTERM, 0.0, False), (signal.SIGTERM, 0.49, False), (signal.SIGTERM, 0.51, True), (signal.SIGINT, 0.0, True)],
)
def test_only_a_copy_of_the_signal_is_ignored(monkeypatch: pytest.MonkeyPatch, second: int, after: float, is_at_once: bool) -> None:
    clock = [100.0]
    monkeypatch.setattr(_signals, "now", lambda: clock[0])
    link = Link(Connection("http://127.0.0.1:7411", None), lease=60, stop_timeout=3600)
    signals = _signals.Signals([signal.SIGTERM, signal.SIGINT])
    with signals.stopping(link):
        assert signals.time_left_for_copy() == 0
        signal.raise_signal(signal.SIGTERM)
        graceful_end = link.interrupt_at
        assert link.is_stopping()
        clock[0] += after
        assert signals.time_left_for_copy() == pytest.approx(max(0.5 - after, 0))
        signal.raise_signal(second)
        assert (link.interrupt_at < graceful_end) == is_at_once
