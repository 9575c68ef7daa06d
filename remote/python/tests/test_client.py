import asyncio
import dataclasses
import enum
import json
import math
import pickle
import socket
import subprocess
import sys
import threading
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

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
    assert server.client.record(kind, 1).id != server.client.record(kind, 1).id


def test_options_reach_the_store(server: Server, kind: str) -> None:
    due = datetime(2100, 1, 1, tzinfo=timezone(timedelta(hours=2)))
    server.client.record(kind, 1, id="a", run_at=due, priority=-3, order_key="o", unique_key="u", limit_key=7, tenant="eu")
    job = server.job(kind, "a", tenant="eu")
    assert job.not_before
    assert (job.not_before.to_datetime(), job.priority, job.order_key, job.unique_key, job.limit_key) == (due, -3, "o", "u", "7")

    countersign.Client(server.url, token=TOKEN, tenant="eu").record(kind, 2, id="b", unique_key="u", replace=True, delay=timedelta(hours=1))
    assert server.job(kind, "a", tenant="eu").state == "cancelled"
    job = server.job(kind, "b", tenant="eu")
    assert job.not_before and job.recorded_at
    assert job.not_before.to_seconds() - job.recorded_at.to_seconds() == pytest.approx(3600)


class Colour(enum.Enum):
    RED = "red"


@dataclasses.dataclass
class Order:
    at: datetime
    rest: tuple[object, ...]


def test_payloads_of_usual_types(server: Server, kind: str) -> None:
    rest = (date(2030, 1, 2), UUID(int=1), Decimal("0.10"), Colour.RED, 2**63 - 1, "grüß 🙂", None)
    server.client.record(kind, Order(datetime(2030, 1, 2, 3, tzinfo=UTC), rest), id="a")
    assert json.loads(server.job(kind, "a").payload) == {
        "at": "2030-01-02T03:00:00+00:00",
        "rest": ["2030-01-02", str(UUID(int=1)), "0.10", "red", 2**63 - 1, "grüß 🙂", None],
    }
    with pytest.raises(countersign.RefusedError, match="number"):  # other languages would read another one
        server.client.record(kind, 2**64 + 1)


NAIVE = datetime(2030, 1, 1)  # noqa: DTZ001


@pytest.mark.parametrize(
    ("payload", "options", "message"),
    [
        (math.nan, {}, "can't be stored as JSON"),
        ("\ud800", {}, "surrogates"),
        ({1, 2}, {}, "the type set"),
        ([NAIVE], {}, "no time zone"),
        (1, {"run_at": NAIVE}, "run_at has no time zone"),
        (1, {"run_at": 5}, "must be a datetime"),
        (1, {"run_at": datetime.now(UTC), "delay": 1}, "not both"),
        (1, {"delay": "5m"}, "a timedelta or a number of seconds"),
        (1, {"delay": -1}, "delay must be between"),
        (1, {"delay": math.nan}, "delay must be between"),
        (1, {"id": 1.5}, "id must be a str"),
        (1, {"priority": 2**40}, "priority must be between"),
        (1, {"dealy": 1}, "unknown option 'dealy'"),
    ],
)
def test_bad_input_is_refused_before_a_call(proxy: Proxy, payload: object, options: dict[str, Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        countersign.Client(proxy.url).record("kind", payload, **options)
    assert not proxy.calls


@pytest.mark.parametrize("url", ["", "127.0.0.1:7411", "postgres://127.0.0.1/shop", "http://user:secret@127.0.0.1", "http://127.0.0.1:x"])
def test_a_bad_url_is_refused(url: str) -> None:
    with pytest.raises(ValueError, match=r"URL|Port") as refusal:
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
    with pytest.raises(countersign.UnknownOutcomeError, match="check the URL"):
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


@pytest.mark.parametrize("http2", [False, True])
def test_the_async_client_can_be_cancelled(server: Server, kind: str, http2: bool) -> None:
    async def main() -> None:
        async with countersign.AsyncClient(server.url, token=TOKEN, http2=http2) as client:
            await client.start_flow(kind, None, id="a")
            with pytest.raises(TimeoutError) as timeout:
                await asyncio.wait_for(client.wait_for_flow(kind, "a"), 0.05)
            assert isinstance(timeout.value.__cause__, asyncio.CancelledError)

    asyncio.run(main())


@pytest.mark.parametrize("http2", [False, True])
def test_the_generated_client_has_streams(server: Server, kind: str, http2: bool) -> None:
    client = countersign.Client(server.url, token=TOKEN, http2=http2)
    job = client.record(kind, 1, tenant=kind)
    snapshots = client.store.observe_occurrences(pb.ObserveOccurrencesRequest(scope=pb.Scope(event_store="default", namespace=kind)))
    assert [found.id for found in next(snapshots).occurrences] == [job.id]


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


def test_tls_and_a_restart(tmp_path: Path, kind: str) -> None:
    certificate, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    leaf = ["-addext", "basicConstraints=critical,CA:FALSE", "-out", str(certificate), "-keyout", str(key)]
    subprocess.run([*command.split(), *leaf], check=True, capture_output=True)
    arguments = [str(tmp_path / "shop.db"), "-tls-cert", str(certificate), "-tls-key", str(key)]
    with serve(tmp_path, *arguments, ca_file=certificate) as server:
        with pytest.raises(countersign.RetryableError, match="certificate"):
            countersign.Client(server.url, token=TOKEN, retry_for=0).record(kind, 1)
        client = countersign.Client(server.url, token=TOKEN, ca_file=certificate, retry_for=0)
        client.record(kind, 1)
    with serve(tmp_path, *arguments, "-listen", server.url.removeprefix("https://")):
        client.record(kind, 2)  # its idle connection is dead
        worker = countersign.Worker(server.url, token=TOKEN, ca_file=certificate)
        worked = threading.Event()
        worker.job(kind)(lambda _: worked.set())
        with working(worker):
            assert worked.wait(HANG)
