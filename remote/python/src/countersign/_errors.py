"""The errors of calls."""

from connectrpc.errors import ConnectError
from pyqwest import ConnectTimeout

from .v1 import store_pb as pb


class CountersignError(Exception):
    """A call has failed. `type` is a name such as "id_conflict", or empty. `detail` is the server's message with all its fields."""

    def __init__(self, message: str, detail: pb.Error | None = None) -> None:
        super().__init__(message)
        self.detail = detail or pb.Error()
        self.type = self.detail.type


class RefusedError(CountersignError):
    """Nothing was written, and the same request would be refused again."""


class ConflictError(CountersignError):
    """Nothing was written. Read again, decide again, and send a new request."""


class RetryableError(CountersignError):
    """Nothing was written. You can send the same request later."""


class UnknownOutcomeError(CountersignError):
    """The request may have been written. If you repeat it, use the same id."""


class FlowError(CountersignError):
    """A flow has ended without a result. `type` is "failed" or "cancelled", and `error_names` has the names of its declared errors."""

    error_names: tuple[str, ...] = ()


_KINDS = {"refused": RefusedError, "conflict": ConflictError, "retryable": RetryableError}


def translate(error: ConnectError, url: str) -> CountersignError:
    """Only the server's detail says what has happened. A code says nothing, because connectrpc also makes one of a proxy's status."""
    for item in error.details:
        if (detail := item.value(pb.Error)) is not None:
            return _KINDS.get(detail.kind, UnknownOutcomeError)(detail.message or error.message, detail)
    if type(error.__cause__) in (ConnectionError, ConnectTimeout):  # a subclass, such as a reset, can come after the request
        return RetryableError(f"could not connect to {url}: {error.__cause__}")
    if error.__cause__ is None:
        return UnknownOutcomeError(f"{url} has not answered as a countersign server ({error.message}): check the URL and any proxy")
    return UnknownOutcomeError(f"no answer from {url}: {error.message}")
