"""Record and work on the jobs of a countersign store."""

from . import testing
from ._batches import PartlyRecordedError
from ._client import AsyncClient, Client
from ._errors import ConflictError, CountersignError, FlowError, RefusedError, RetryableError, UnknownOutcomeError
from ._job import UNLIMITED, Discard, Interrupted, Job, Limit, Never, NotYet, RateLimit, Snooze, Throttled
from ._record import JobOptions, NewJob, Recorded, RecordOptions
from ._sql import InsertOptions, insert_flow, insert_flow_async, insert_job, insert_job_async
from ._status import FlowState, JobStatus
from ._worker import Worker

__all__ = [  # noqa: RUF022
    "AsyncClient", "Client", "FlowState", "JobOptions", "JobStatus", "NewJob", "Recorded", "RecordOptions",
    "ConflictError", "CountersignError", "FlowError", "PartlyRecordedError", "RefusedError", "RetryableError", "UnknownOutcomeError",
    "Discard", "Interrupted", "Job", "Limit", "Never", "NotYet", "RateLimit", "Snooze", "Throttled", "UNLIMITED", "Worker",
    "InsertOptions", "insert_flow", "insert_flow_async", "insert_job", "insert_job_async",
    "testing",
]  # fmt: skip
