"""Divides the jobs of `record_all` into the batches that a server records in one commit each."""

from collections.abc import Iterable, Mapping, Sequence

from ._errors import UnknownOutcomeError
from ._meta import check_meta
from ._record import NewJob, Recorded, RecordOptions, new_request
from .v1 import store_pb as pb

_MAX_JOBS = 1000
_MAX_BYTES = 12 << 20  # of the payloads together
_MAX_PAYLOAD_BYTES = 1 << 20


class PartlyRecordedError(UnknownOutcomeError):
    """`record_all` has failed after its first batch. `recorded` has the results of the first jobs, which are durable.

    `__cause__` is the error of the next batch, and says whether that may have been written. No later batch was sent.
    """

    recorded: Sequence[Recorded] = ()


def new_batches(kind: str, payloads: Iterable[object], shared: RecordOptions) -> list[pb.RecordOccurrencesRequest]:
    """Returns requests without a scope.

    It checks all jobs first, so that a bad value among them lets none be recorded.
    """
    if isinstance(payloads, str | bytes | Mapping):
        raise TypeError(f"payloads must be a list with one payload for each job, not a {type(payloads).__name__}")
    if shared.get("id") is not None or shared.get("unique_key") is not None:
        raise ValueError("all jobs would share the id or the unique_key: give each its own, as in NewJob(payload, id=...)")
    batches: list[pb.RecordOccurrencesRequest] = []
    batch_bytes = 0
    for index, item in enumerate(payloads):
        job = item if isinstance(item, NewJob) else NewJob(item)
        try:
            request = new_request(kind, job.payload, _merge(shared, job.options))
            size = _payload_bytes(request)
        except (TypeError, ValueError) as error:
            error.add_note(f"in the job at index {index}")
            raise
        if not batches or len(batches[-1].records) == _MAX_JOBS or batch_bytes + size > _MAX_BYTES:
            batches.append(pb.RecordOccurrencesRequest(cause=request.cause))
            batch_bytes = 0
        batches[-1].records.append(_to_record(request))
        batch_bytes += size
    return batches


def _merge(shared: RecordOptions, own: RecordOptions) -> RecordOptions:
    """A job's own time replaces that of the call, in whichever form either is given. Its metadata adds to the call's."""
    if own.get("delay") is not None or own.get("run_at") is not None:
        shared = {**shared, "delay": None, "run_at": None}
    return {**shared, **own, "meta": {**check_meta(shared.get("meta")), **check_meta(own.get("meta"))}}


def _payload_bytes(request: pb.RecordOccurrenceRequest) -> int:
    size = len(request.payload.encode())
    if size > _MAX_PAYLOAD_BYTES:
        raise ValueError(f"a payload can have at most {_MAX_PAYLOAD_BYTES} bytes, not {size}")
    return size


def _to_record(request: pb.RecordOccurrenceRequest) -> pb.Record:
    """The protocol gives the fields of a record the same numbers in both messages."""
    return pb.Record.from_binary(request.to_binary(), ignore_unknown_fields=True)
