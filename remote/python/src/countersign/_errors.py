"""The errors of calls."""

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
