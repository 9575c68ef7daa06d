"""Who has asked for a job with a unique key."""

from support import TOKEN, Server, working

from countersign import Worker
from countersign.v1 import store_pb as pb


def test_a_job_with_a_unique_key_stores_its_asker(server: Server, kind: str) -> None:
    def handle(_: object) -> None:
        server.client.record(kind + "next", 1, unique_key="7")

    worker = Worker(server.url, token=TOKEN)
    worker.job(kind)(handle)
    server.client.record(kind, 1, id="a", data_subject="ada")
    with working(worker):
        server.job(kind, "a", lambda job: job.state == "completed")
    claim = pb.ClaimOccurrencesRequest(scope=pb.Scope(event_store="default", namespace="default"), worker="w", triggers=[kind + "next"])
    job = server.client.store.claim_occurrences(claim).jobs[0]
    assert job.label == "countersign.label:000000000000ebe1e8aab7c4091bf400/"
