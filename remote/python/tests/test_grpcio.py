"""The server also serves clients that are generated for grpcio, and their protobuf does not clash with this package's."""

import subprocess
import sys

from support import HANG, ROOT, TOKEN, Server

PROGRAM = """
import itertools, sys, countersign, grpc
from grpc_status import rpc_status
address, token, kind, protos = sys.argv[1:]
sys.path.append(protos)
pb, rpc = grpc.protos_and_services("store.proto")
auth = [("authorization", "Bearer " + token)]

# The servers of grpc-go and grpcio close such a connection after its third ping.
pings = [("grpc.keepalive_time_ms", 100), ("grpc.http2.max_pings_without_data", 0), ("grpc.keepalive_permit_without_calls", 1)]
store = rpc.StoreStub(grpc.insecure_channel(address, [*pings, ("grpc.enable_http_proxy", 0)]))
countersign.Client("http://" + address, token=token).record(kind, 1, id="a")
try:
    store.RecordOccurrence(pb.RecordOccurrenceRequest(trigger=kind, idempotency_id="a", payload="2"), metadata=auth)
except grpc.RpcError as error:
    detail = pb.Error()
    rpc_status.from_call(error).details[0].Unpack(detail)
    print(error.code().name, detail.kind, detail.type, detail.id_conflict.idempotency_id)
print(len(list(itertools.islice(store.Attend(pb.AttendRequest(worker=kind), metadata=auth), 4))), "heartbeats")
"""


def test_grpcio_reads_errors_and_may_ping(server: Server, kind: str) -> None:
    arguments = [server.url.removeprefix("http://"), TOKEN, kind, str(ROOT / "remote/proto/countersign/v1")]
    printed = subprocess.check_output([sys.executable, "-c", PROGRAM, *arguments], text=True, timeout=HANG)
    assert printed == "ALREADY_EXISTS refused id_conflict a\n4 heartbeats\n"
