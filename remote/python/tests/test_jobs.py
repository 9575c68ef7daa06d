"""Reading and cancelling a job, recording many, and replacing one."""

import asyncio
import contextlib
import sqlite3
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest
from support import TOKEN, WORK_TOKEN, Proxy, Server

import countersign
from countersign import NewJob, RecordOptions
from countersign.v1 import store_pb as pb


@contextlib.contextmanager
def refused(error_type: str) -> Iterator[None]:
    with pytest.raises(countersign.RefusedError) as refusal:
        yield
    assert refusal.value.type == error_type


def test_a_job_is_read_and_cancelled_by_either_id(server: Server, kind: str) -> None:
    client = server.client
    recorded = client.record(kind, {"order": 42}, id=42, delay=3600, tenant="eu")
    job = client.read(kind, 42, tenant="eu")
    assert job == client.read(kind, recorded.id, tenant="eu")
    assert (job.id, job.idempotency_id, job.kind, job.tenant) == (recorded.id, "42", kind, "eu")
    assert (job.state, job.payload, job.attempt, job.ended_at) == ("waiting", {"order": 42}, 0, None)
    assert job.recorded_at and job.due_at == job.recorded_at + timedelta(hours=1)

    for other_kind, id, tenant in [(kind, "43", "eu"), (kind, "42", "us"), ("other", recorded.id, "eu")]:
        with refused("unknown_occurrence"):
            client.cancel(other_kind, id, tenant=tenant)
    worker = countersign.Client(server.url, token=WORK_TOKEN, tenant="eu")
    with refused("denied"):
        worker.cancel(kind, 42)
    assert worker.read(kind, 42).state == "waiting"

    client.cancel(kind, recorded.id, reason="it was paid", tenant="eu")
    client.cancel(kind, 42, reason="again", tenant="eu")
    job = client.read(kind, 42, tenant="eu")
    assert (job.state, job.cancel_reason) == ("cancelled", "it was paid")


def test_a_completed_job_is_not_reported_as_cancelled(server: Server, kind: str) -> None:
    server.client.record(kind, 1, id="a")
    [job] = server.client.store.claim_occurrences(pb.ClaimOccurrencesRequest(worker=kind, triggers=[kind])).jobs
    server.client.store.complete_occurrence(pb.CompleteOccurrenceRequest(lease=job.lease))
    with refused("finished"):
        server.client.cancel(kind, "a")


def test_lost_replies_change_nothing(server: Server, proxy: Proxy, kind: str) -> None:
    server.client.record(kind, 0)
    proxy.faults = {"RecordOccurrences": [0], "CancelOccurrence": [0]}

    async def record_and_cancel() -> countersign.JobStatus:
        client = countersign.AsyncClient(proxy.url, token=TOKEN)
        first, second = await client.record_all(kind, [1, 2])
        assert not first.already_recorded
        await client.cancel(kind, second.idempotency_id)
        return await client.read(kind, second.id)

    job = asyncio.run(record_and_cancel())
    assert (job.payload, job.state) == (2, "cancelled")
    assert (proxy.calls.count("RecordOccurrences"), proxy.calls.count("CancelOccurrence")) == (2, 2)


def test_many_jobs_share_options_and_can_have_their_own(server: Server, kind: str) -> None:
    due = datetime(2100, 1, 1, tzinfo=UTC)
    items = (item for item in [{"n": 0}, NewJob({"n": 1}, id="own", priority=2, run_at=due)])
    recorded = server.client.record_all(kind, items, priority=1, delay=60, order_key="o", tenant="eu")
    first, second = (server.job(kind, job.idempotency_id, tenant="eu") for job in recorded)
    assert (first.id, first.payload, first.priority, first.order_key) == (recorded[0].id, '{"n":0}', 1, "o")
    assert (second.idempotency_id, second.priority, second.order_key) == ("own", 2, "o")
    assert second.not_before and second.not_before.to_datetime() == due
    assert server.client.record_all(kind, []) == []


def test_a_batch_is_recorded_whole_or_not_at_all(server: Server, kind: str) -> None:
    server.client.record(kind, 1, id="taken")
    with refused("id_conflict"):
        server.client.record_all(kind, [NewJob(1, id="a"), NewJob(2, id="taken")])
    for bad in (object(), "x" * (1 << 20)):
        with pytest.raises((TypeError, ValueError)) as error:
            server.client.record_all(kind, [NewJob(1, id="a"), *range(1000), bad])
        assert error.value.__notes__ == ["in the job at index 1001"]
    assert not server.find(kind, "a")


def test_more_than_a_batch_is_divided(server: Server, proxy: Proxy, kind: str) -> None:
    server.client.record(kind, 1, id="taken")
    client = countersign.Client(proxy.url, token=TOKEN)
    assert len(client.record_all(kind, ["x" * 1_000_000] * 13)) == 13
    assert proxy.calls == ["RecordOccurrences"] * 2
    with pytest.raises(countersign.PartlyRecordedError) as error:
        client.record_all(kind, [*range(1000), NewJob(2, id="taken")])
    assert isinstance(error.value.__cause__, countersign.RefusedError)
    assert len(error.value.recorded) == 1000
    assert client.read(kind, error.value.recorded[-1].id).payload == 999


def test_mistakes_that_would_lose_jobs_are_refused(server: Server, kind: str) -> None:
    for shared in (RecordOptions(id="a"), RecordOptions(unique_key="u")):
        with pytest.raises(ValueError, match="all jobs would share"):
            server.client.record_all(kind, [1, 1], **shared)
    for payloads in ("text", {"order": 1}):
        with pytest.raises(TypeError, match="must be a list"):
            server.client.record_all(kind, payloads)
    with pytest.raises(TypeError, match="share a queue"):
        NewJob(1, tenant="eu")


def test_replace_debounces(server: Server, kind: str) -> None:
    client = server.client
    first, second = (client.record(kind, n, unique_key="u", replace=True, delay=600 + 3000 * n, max_delay=900) for n in range(2))
    replaced, job = client.read(kind, first.id), client.read(kind, second.id)
    assert (replaced.state, job.state, job.payload) == ("cancelled", "waiting", 1)
    assert replaced.recorded_at and job.due_at == replaced.recorded_at + timedelta(seconds=900)

    for options in (RecordOptions(replace=True), RecordOptions(unique_key="u", replace=True, until_ended=True), RecordOptions(max_delay=1)):
        with pytest.raises(ValueError, match="replace"):
            client.record(kind, 1, **options)
    with contextlib.closing(sqlite3.connect(":memory:")) as db, pytest.raises(TypeError, match="no column for replace"):
        countersign.insert_job(db, kind, 1, unique_key="u", replace=True)  # type: ignore[call-arg]
