"""A worker behind a proxy that keeps its claims open."""

import threading
from pathlib import Path

from support import HANG, TOKEN, Proxy, Server, eventually, serve, working

from countersign import Worker
from countersign.v1 import store_pb as pb


def test_the_claim_of_a_stopped_worker_takes_no_job(server: Server, proxy: Proxy, kind: str, tmp_path: Path) -> None:
    claims: list[pb.ClaimOccurrencesRequest] = []

    def note(method: str, body: bytes) -> bytes:
        if method == "ClaimOccurrences":
            claims.append(pb.ClaimOccurrencesRequest.from_binary(body))
        return body

    proxy.rewrite = note
    proxy.passes_streams = True
    worker = Worker(proxy.url, token=TOKEN)
    worker.job(kind)(lambda _: None)
    with serve(tmp_path, server.database) as other:
        proxy.targets["ClaimOccurrences"] = other.url
        with working(worker):
            eventually(lambda: claims)
        server.client.record(kind, 1, id="a")
        assert other.client.store.claim_occurrences(claims[-1]).unattended  # a copy of the claim that is still open
        assert server.job(kind, "a").epoch == 0


def test_a_worker_goes_on_if_its_row_is_lost(server: Server, proxy: Proxy, kind: str) -> None:
    marks: list[bool] = []
    stops: list[bool] = []
    is_idle = threading.Event()

    def rewrite(method: str, body: bytes) -> bytes:
        if method == "ListLeases":
            stops.append(bool(pb.ListLeasesRequest.from_binary(body).stopped_process))
        if method != "ClaimOccurrences":
            return body
        marks.append(bool(pb.ClaimOccurrencesRequest.from_binary(body).process))
        if marks.count(False) > 1:
            is_idle.set()
        fault = pb.ClaimOccurrencesRequest(process="another").to_binary()
        return body + fault if marks[-1] else body

    proxy.rewrite = rewrite
    proxy.passes_streams = True
    worker = Worker(proxy.url, token=TOKEN)
    worker.job(kind)(lambda _: None)
    server.client.record(kind, 1, id="a")
    with working(worker):
        assert server.ended(kind, "a").state == "completed"
        assert is_idle.wait(HANG)
    assert marks[0]
    assert stops[-1]
