import asyncio
import contextlib
import gc
import json
import math
import pickle
import re
import socket
import sqlite3
import subprocess
import sys
import threading
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import pydantic
import pytest
from support import HANG, TOKEN, Proxy, Server, serve, working

import countersign
from countersign.v1 import store_pb as pb


def test_an_id_makes_a_job_unique(server: Server, kind: str) -> None:
    first = server.client.record(kind, {"order": 42}, id=42)
    assert first == countersign.Recorded(server.job(kind, "42").id, "42", already_recorded=False)
    assert server.client.record(kind, {"order": 42}, id="42").already_recorded
    with pytest.raises(countersign.RefusedError) as refusal:
        server.client.record(kind, {"order": 43}, id=42)
    assert refusal.value.type == "id_conflict"
    assert pickle.loads(pickle.dumps(refusal.value)).type == "id_conflict"


def test_random_ids_have_the_form_that_retention_deletes(server: Server, kind: str) -> None:
    first, second = (server.client.record(kind, 1).idempotency_id for _ in range(2))
    assert first != second
    assert re.fullmatch("[A-Z2-7]{26}", first)


def test_options_reach_the_store(server: Server, kind: str) -> None:
    due = datetime(2100, 1, 1, tzinfo=timezone(timedelta(hours=2)))
    server.client.record(kind, 1, id="a", run_at=due, priority=-3, order_key="o", unique_key="u", limit_key=7, tenant="eu")
    job = server.job(kind, "a", tenant="eu")
    assert job.not_before
    assert (job.not_before.to_datetime(), job.priority, job.order_key, job.unique_key, job.limit_key) == (due, -3, "o", "u", "7")

    countersign.Client(server.url, token=TOKEN, tenant="eu").record(kind, 2, id="b", delay=timedelta(hours=1))
    job = server.job(kind, "b", tenant="eu")
    assert job.not_before and job.recorded_at
    assert job.not_before.to_seconds() - job.recorded_at.to_seconds() == pytest.approx(3600)


def test_until_ended_keeps_the_key_of_a_running_job(server: Server, kind: str) -> None:
    options: countersign.RecordOptions = {"unique_key": "u", "until_ended": True}
    first = server.client.record(kind, 1, **options)
    assert server.client.store.claim_occurrences(pb.ClaimOccurrencesRequest(worker=kind, triggers=[kind])).jobs
    second = server.client.record(kind, 2, **options)
    assert (second.id, second.already_recorded) == (first.id, True)
    assert server.client.store.get_occurrence(pb.GetOccurrenceRequest(id=second.id)).state == "claimed"
    server.client.store.cancel_occurrence(pb.CancelOccurrenceRequest(id=second.id))
    assert not server.client.record(kind, 3, **options).already_recorded


def test_until_ended_needs_a_unique_key_and_a_client(server: Server, kind: str) -> None:
    with pytest.raises(ValueError, match="until_ended needs a unique_key"):
        server.client.start_flow(kind, 1, until_ended=True)
    with contextlib.closing(sqlite3.connect(":memory:")) as db, pytest.raises(TypeError, match="no column for until_ended"):
        countersign.insert_job(db, kind, 1, unique_key="u", until_ended=True)  # type: ignore[call-arg]


def test_the_id_of_a_duplicate_start_names_the_other_flow(server: Server, kind: str) -> None:
    first, second = (server.client.start_flow(kind, 1, unique_key="u", until_ended=True) for _ in range(2))
    server.client.signal_flow(kind, second.id, "paid", 1, id="s")
    repeat = pb.SignalFlowRequest(flow=kind, flow_id=first.idempotency_id, signal="paid", signal_id="s", payload="1")
    assert server.client.store.signal_flow(repeat).already_sent


def test_payloads_are_stored_exactly(server: Server, kind: str) -> None:
    payload = [2**63 - 1, 2**64 + 1, -(7**300), 0.1, "grüß 🙂", None]
    server.client.record(kind, payload, id="a")
    assert json.loads(server.job(kind, "a").payload) == payload
    with pytest.raises(countersign.RefusedError, match="overflows"):
        server.client.record(kind, 2**1024)


@dataclass
class Line:
    price: Decimal


class Invoice(pydantic.BaseModel):
    note: pydantic.Json[list[int]]
    order_id: UUID = pydantic.Field(alias="orderId")
    lines: list[Line]


def test_a_payload_can_have_the_values_of_models(server: Server, kind: str) -> None:
    order = UUID(int=7)
    line = Line(Decimal("19.90"))
    invoice = Invoice.model_validate({"orderId": order, "lines": [line], "note": "[1]"})
    at = datetime(2030, 1, 31, 9, tzinfo=timezone(timedelta(hours=1)))
    server.client.record(kind, [order, at, at.date(), line, invoice], id="a")
    *plain, model = json.loads(server.job(kind, "a").payload)
    assert plain == [str(order), "2030-01-31T09:00:00+01:00", "2030-01-31", {"price": "19.90"}]
    assert Invoice.model_validate(model) == invoice


NAIVE = datetime(2030, 1, 1)  # noqa: DTZ001


@pytest.mark.parametrize(
    ("payload", "options", "message"),
    [
        (math.nan, {}, "not JSON compliant"),
        ("\ud800", {}, "surrogates"),
        ({1, 2}, {}, "type set"),
        ([b"bytes"], {}, "type bytes"),
        (Line, {}, "type type"),
        (1, {"run_at": NAIVE}, "with a time zone"),
        (1, {"run_at": 5}, "must be a datetime"),
        (1, {"delay": "5m"}, "a timedelta or a number"),
        (1, {"delay": -1}, "between 0 and"),
        (1, {"delay": math.nan}, "between 0 and"),
        (1, {"id": 1.5}, "id must be a str"),
        (1, {"priority": 2**40}, "priority must be an int between"),
        (1, {"dealy": 1}, "unknown option 'dealy'"),
    ],
)
def test_bad_input_is_refused_before_a_call(proxy: Proxy, payload: object, options: dict[str, Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        countersign.Client(proxy.url).record("kind", payload, **options)
    assert not proxy.calls


def test_a_name_of_the_wrong_type_is_not_taken_for_a_failure_of_the_network(proxy: Proxy) -> None:
    with pytest.raises(TypeError):
        countersign.Client(proxy.url).cancel_flow(42, "a")  # type: ignore[arg-type]


@pytest.mark.parametrize("url", ["", "127.0.0.1:7411", "postgres://127.0.0.1/shop", "http://user:secret@127.0.0.1", "http://127.0.0.1:x"])
def test_a_bad_url_is_refused(url: str) -> None:
    with pytest.raises(ValueError, match=r"URL|parse") as refusal:
        countersign.Client(url)
    assert "secret" not in str(refusal.value)


def test_a_wrong_token_is_refused_at_once(proxy: Proxy) -> None:
    with pytest.raises(countersign.RefusedError) as refusal:
        countersign.Client(proxy.url, token="wrong").record("kind", 1)
    assert (refusal.value.type, proxy.calls) == ("unauthenticated", ["RecordOccurrence"])


def test_repeats_make_one_job(server: Server, proxy: Proxy, kind: str) -> None:
    server.client.record(kind, 0, tenant="other")  # registers the kind
    proxy.faults["RecordOccurrence"] = [0, 401, 404, 200]
    recorded = countersign.Client(proxy.url, token=f"{TOKEN}\n").record(kind, 1)
    assert not recorded.already_recorded
    claimed = server.client.store.claim_occurrences(
        pb.ClaimOccurrencesRequest(worker=kind, triggers=[kind], definitions={kind: pb.Definition()}, max=9)
    )
    assert [job.id for job in claimed.jobs] == [recorded.id]


def test_an_unknown_outcome_is_not_hidden_by_a_later_refusal(proxy: Proxy) -> None:
    proxy.faults["RecordOccurrence"] = [502]
    with pytest.raises(countersign.UnknownOutcomeError, match="Bad Gateway"):
        countersign.Client(proxy.url, token="wrong").record("kind", 1)


def test_a_wrong_url_is_named(server: Server, proxy: Proxy) -> None:
    proxy.faults["RecordOccurrence"] = [-404]
    with pytest.raises(countersign.UnknownOutcomeError, match=r"no countersign server has answered.*Not Found"):
        countersign.Client(proxy.url, token=TOKEN, retry_for=0).record("kind", 1)
    with pytest.raises(countersign.RefusedError, match="/wrong/"):
        countersign.Client(server.url + "/wrong", token=TOKEN, retry_for=0).record("kind", 1)


def test_nothing_is_written_without_a_connection() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        with pytest.raises(countersign.RetryableError, match="could not connect"):
            countersign.Client(url, retry_for=0.1).record("kind", 1)
        with pytest.raises(countersign.RetryableError, match="could not connect"):
            asyncio.run(countersign.AsyncClient(url, retry_for=0.1).record("kind", 1))


def test_a_lost_reply_is_an_unknown_outcome(proxy: Proxy) -> None:
    proxy.faults["RecordOccurrence"] = [0, 0]
    with pytest.raises(countersign.UnknownOutcomeError):
        countersign.Client(proxy.url, retry_for=0).record("kind", 1)
    with pytest.raises(countersign.UnknownOutcomeError):
        asyncio.run(countersign.AsyncClient(proxy.url, retry_for=0).record("kind", 1))


def test_flows(server: Server, kind: str) -> None:
    """remote/examples/handover_test.go has the flows that end, because they need a Go worker."""
    started = server.client.start_flow(kind, {"order": 42})
    server.client.signal_flow(kind, started.idempotency_id, "paid", {"cents": 5}, id=1)
    repeat = pb.SignalFlowRequest(flow=kind, flow_id=started.idempotency_id, signal="paid", signal_id="1", payload="1")
    assert server.client.store.signal_flow(repeat).already_sent
    with pytest.raises(TimeoutError):
        server.client.wait_for_flow(kind, started.idempotency_id, timeout=0.05)
    with pytest.raises(countersign.RefusedError) as refusal:
        server.client.cancel_flow(kind, started.idempotency_id, tenant="eu")
    assert refusal.value.type == "unknown_flow"
    assert server.client.read_flow(kind, started.id) == countersign.FlowState(state="running", reason="")
    server.client.cancel_flow(kind, started.id, reason="withdrawn")
    cancelled = server.client.read_flow(kind, started.id)
    assert (cancelled.state, cancelled.reason) == ("cancelled", "flow: the flow was cancelled: withdrawn")


def test_the_async_client_can_be_cancelled(server: Server, kind: str) -> None:
    async def main() -> None:
        client = countersign.AsyncClient(server.url, token=TOKEN)
        await client.start_flow(kind, None, id="a")
        with pytest.raises(TimeoutError) as timeout:
            await asyncio.wait_for(client.wait_for_flow(kind, "a", timeout=HANG), 0.05)
        assert isinstance(timeout.value.__cause__, asyncio.CancelledError)

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # the socket of the stream is left to the collector
def test_the_generated_client_has_streams(server: Server, kind: str) -> None:
    client = server.client
    job = client.record(kind, 1, tenant=kind)
    snapshots = client.store.observe_occurrences(pb.ObserveOccurrencesRequest(scope=pb.Scope(event_store="default", namespace=kind)))
    assert [found.id for found in next(snapshots).occurrences] == [job.id]
    del snapshots
    gc.collect()


FORK = """
import asyncio, os, signal, sys, countersign
url, token, kind = sys.argv[1:]
client = countersign.Client(url, token=token)
other = countersign.AsyncClient(url, token=token)
client.record(kind, 1)
asyncio.run(other.record(kind, 1))
if os.fork() == 0:
    signal.alarm(60)
    client.record(kind, 1, id="child")
    try:
        asyncio.run(other.record(kind, 1))
    except RuntimeError as error:
        print(error, flush=True)
    os._exit(0)
os.wait()
client.record(kind, 1, id="parent")
"""


def test_a_forked_process_can_record_and_never_hangs(server: Server, kind: str) -> None:
    printed = subprocess.check_output([sys.executable, "-c", FORK, server.url, TOKEN, kind], text=True, timeout=2 * HANG)
    assert "only after the fork" in printed
    assert server.find(kind, "child") and server.find(kind, "parent")


def test_tls_and_a_restart(tmp_path: Path, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    leaf = ["-addext", "basicConstraints=critical,CA:FALSE", "-out", str(certificate), "-keyout", str(key)]
    subprocess.run([*command.split(), *leaf], check=True, capture_output=True)
    arguments = [str(tmp_path / "shop.db"), "-tls-cert", str(certificate), "-tls-key", str(key)]
    with serve(tmp_path, *arguments) as server:
        with pytest.raises(countersign.CountersignError, match="certificate"):
            countersign.Client(server.url, token=TOKEN, retry_for=0).record(kind, 1)
        monkeypatch.setenv("SSL_CERT_FILE", str(certificate))
        client = countersign.Client(server.url, token=TOKEN, retry_for=0)
        client.record(kind, 1)
    with serve(tmp_path, *arguments, "-listen", server.url.removeprefix("https://")):
        client.record(kind, 2)  # its idle connection is dead
        worker = countersign.Worker(server.url, token=TOKEN)
        worked = threading.Event()
        worker.job(kind)(lambda _: worked.set())
        with working(worker):
            assert worked.wait(HANG)
