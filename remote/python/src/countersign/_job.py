"""What a handler gets, what it can raise, and the limits of its kind."""

import threading
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Final, Generic

from protobuf.wkt import Duration
from typing_extensions import TypeVar

from ._errors import RefusedError
from ._values import Seconds, count, seconds, text
from .v1 import store_pb as pb

Payload_co = TypeVar("Payload_co", covariant=True, default=Any)

UNLIMITED: Final = 1_000_000
"""The default `concurrency` of a job kind, which is no limit. Each worker still has its own limit."""


@dataclass(frozen=True)
class Job(Generic[Payload_co]):
    """One attempt at a job. To test a handler, call it with `testing.make_job(payload)`."""

    payload: Payload_co = field(repr=False)
    """The decoded JSON. `Job[MyTypedDict]` gives it a type, which is not checked at run time."""
    kind: str = ""
    id: str = ""
    """The store's id, which is the same in each attempt."""
    idempotency_id: str = ""
    """The id with which the job was recorded."""
    global_id: str = ""
    """The idempotency key to send to other systems."""
    attempt: int = 1
    tenant: str = "default"
    stopped: threading.Event = field(default_factory=threading.Event, repr=False)
    """Is set when the handler must stop. A handler that has seen it set does not complete its job by returning."""
    meta: Mapping[str, str] = field(default_factory=dict, repr=False, hash=False, kw_only=True)
    """The metadata that it was recorded with. Bytes that are not UTF-8 are decoded with "surrogateescape"."""
    _is_last_attempt: bool | None = field(default=False, repr=False, kw_only=True)  # None if the server has not told

    @property
    def is_last_attempt(self) -> bool:
        """Whether the job is quarantined if this attempt fails.

        That follows from the kind's stored `attempts` at the time of the claim. If none are set, a job with an order key has
        no last attempt. A crash can end the last attempt before your code has reacted.

        Raises a `RefusedError` of the type "unsupported" if the server's own adapter does not tell.
        """
        if self._is_last_attempt is None:
            message = "the server's store does not say whether an attempt is the last: job.is_last_attempt needs a built-in backend"
            raise RefusedError(message, pb.Error(kind="refused", type="unsupported"))
        return self._is_last_attempt


class Interrupted(Exception):
    """What the hook `around` sees if the handler returns after it has seen its stop or its timeout. Don't raise it yourself."""


class Never(Exception):
    """Raise it if trying again can't help. The job is quarantined at once."""


class Discard(Exception):
    """Raise it if the job has become pointless. It is cancelled, with the message as its last error, and raises no alert."""


class NotYet(Exception):
    """Raise it if it is too early. The job waits for the delay, and the attempt does not count. After 1,000 times, each one does."""

    def __init__(self, delay: Seconds) -> None:
        super().__init__(delay)
        self.delay = seconds("delay", delay)


class Snooze(Exception):
    """Raise it to run again after the delay. Unlike `NotYet`, it never counts, so a handler that polls must give up by itself."""

    def __init__(self, delay: Seconds) -> None:
        super().__init__(delay)
        self.delay = seconds("delay", delay)


@dataclass(frozen=True)
class RateLimit:
    """Lets `count` jobs begin in each period. `burst` of them can begin at once after a pause."""

    count: int
    period: Seconds
    burst: int = 0


@dataclass(frozen=True)
class Limit:
    """A named limit, which counts the jobs of all kinds that list it, over all tenants and workers.

    With `per_key`, it does so for each limit key.
    """

    name: str
    _: KW_ONLY
    concurrency: int = 0
    rate_limit: RateLimit | None = None
    per_key: bool = False


class Throttled(Exception):
    """Raise it after an answer such as 429. It is like `NotYet`, and also pauses the limit, or this job's key in a limit per key."""

    def __init__(self, limit: Limit | str, delay: Seconds) -> None:
        super().__init__(limit, delay)
        self.limit = text("limit", limit.name if isinstance(limit, Limit) else limit)
        self.delay = seconds("delay", delay)


def encode_rate(rate: RateLimit | None) -> pb.RateLimit | None:
    if rate is None:
        return None
    if not isinstance(rate, RateLimit):
        raise TypeError(f"rate_limit must be a RateLimit(count, period), not {rate!r}")
    period = Duration.from_seconds(seconds("period", rate.period))
    return pb.RateLimit(count=count("count", rate.count), period=period, burst=count("burst", rate.burst, 0))


def encode_limit(limit: Limit) -> pb.LimitDefinition:
    if not isinstance(limit, Limit):
        raise TypeError(f"limits must be a list of Limit, and has {limit!r}")
    concurrency = count("concurrency", limit.concurrency, 0)
    return pb.LimitDefinition(name=limit.name, concurrency=concurrency, rate_limit=encode_rate(limit.rate_limit), per_key=limit.per_key)
