"""Record and work on the jobs of a countersign store."""

from ._client import AsyncClient, Client, Recorded, RecordOptions
from ._errors import ConflictError, CountersignError, FlowError, RefusedError, RetryableError, UnknownOutcomeError
from ._job import Job, Limit, Never, NotYet, RateLimit, Throttled
from ._sql import InsertOptions, insert_flow, insert_flow_async, insert_job, insert_job_async
from ._worker import Worker

__all__ = [
    "AsyncClient",
    "Client",
    "ConflictError",
    "CountersignError",
    "FlowError",
    "InsertOptions",
    "Job",
    "Limit",
    "Never",
    "NotYet",
    "RateLimit",
    "RecordOptions",
    "Recorded",
    "RefusedError",
    "RetryableError",
    "Throttled",
    "UnknownOutcomeError",
    "Worker",
    "insert_flow",
    "insert_flow_async",
    "insert_job",
    "insert_job_async",
]
