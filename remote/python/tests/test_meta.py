"""The metadata of jobs."""

import contextlib
import queue
import sqlite3
from collections.abc import Mapping

import pytest
from support import HANG, TOKEN, Server, working

from countersign import Job, Never, NewJob, Worker, insert_job, testing

REQUEST = "r-7 &=+\0\udcffü"


def test_meta_follows_the_jobs_of_a_handler(server: Server, kind: str, caplog: pytest.LogCaptureFixture) -> None:
    worker = Worker(server.url, token=TOKEN)
    seen: queue.Queue[tuple[str, Mapping[str, str]]] = queue.Queue()
    follow_up = kind + "next"

    @worker.job(kind)
    def handle(job: Job) -> None:
        seen.put(("first", job.meta))
        server.client.record(follow_up, "inherited")
        server.client.record(follow_up, "changed", meta={"user": "", "part": 2})
        server.client.record(follow_up, "unique", unique_key="digest")
        server.client.record_all(follow_up, [NewJob("batch", meta={"own": "a"})], meta={"shared": "b"})
        with contextlib.closing(sqlite3.connect(server.database, timeout=HANG)) as connection, connection:
            insert_job(connection, follow_up, "inserted")
        raise Never("refused")

    worker.job(follow_up)(lambda job: seen.put((job.payload, job.meta)))
    given = {"request": REQUEST, "user": "42"}
    server.client.record(kind, 1, meta=given, data_subject="ann")
    server.client.record(follow_up, "of another caller")
    with working(worker):
        assert dict(seen.get(timeout=HANG) for _ in range(7)) == {
            "first": given,
            "inherited": given,
            "changed": {"request": REQUEST, "part": "2"},
            "unique": {},
            "batch": {**given, "own": "a", "shared": "b"},
            "inserted": given,
            "of another caller": {},
        }
    assert "meta request=r-7" in caplog.text


def test_a_value_that_does_not_fit_is_left_out(caplog: pytest.LogCaptureFixture) -> None:
    with contextlib.closing(sqlite3.connect(":memory:")) as connection:
        testing.create_table(connection)
        insert_job(connection, "mail", 1, meta={"long": "ü" * 127, "a": "ü" * 126, "b": "12", "c": "1"})
        assert testing.inserted_jobs(connection)[0].meta == {"a": "ü" * 126, "b": "12"}
    assert [record.args for record in caplog.records] == [("long", 256), ("c", 256)]


@pytest.mark.parametrize("meta", ["request=1", {1: "a"}, {"a": 1.5}])
def test_meta_of_another_type_is_refused(meta: Mapping[str, str]) -> None:
    with pytest.raises(TypeError, match="meta"):
        testing.make_job(meta=meta)
