"""Works on the jobs "send-invoice", one at a time. Run it with the packages of requirements.txt."""
import contextlib, datetime, json, logging, os, sys, threading, time, uuid
import grpc

sys.path.append(os.path.join(os.path.dirname(__file__), "../../proto"))  # where countersign/v1/store.proto is
pb, rpc = grpc.protos_and_services("countersign/v1/store.proto")
OPTIONS = [("grpc.keepalive_time_ms", 5000), ("grpc.max_reconnect_backoff_ms", 1000)]
store = rpc.StoreStub(grpc.insecure_channel(os.getenv("COUNTERSIGN_ADDRESS", "127.0.0.1:7411"), OPTIONS))
AUTH = [("authorization", "Bearer " + os.environ["COUNTERSIGN_TOKEN"])]
WORKER, LEASE = f"python-{uuid.uuid4()}", 60  # a new name for each start, and seconds
attended_since, attended_until, cancelled = 0, 0, set()

def send_invoice(job, stop):  # Your code. If it takes long, it must return as soon as stop is set.
    order = json.loads(job.payload)["order"]
    event = {"type": "invoice-sent", "source": f"order-{order}", "content": job.payload}
    call("AppendEvents", events=[event], effect_receipt={"occurrence": job.id, "effect": "invoice"})

def call(method, attempts=sys.maxsize, **fields):  # Repeats, so never append without a receipt.
    request = getattr(pb, method + "Request")(**fields)
    for _ in range(attempts):
        try:
            return getattr(store, method)(request, metadata=AUTH, timeout=30)
        except grpc.RpcError as error:
            verdict = dict(error.trailing_metadata() or ())
            if verdict.get("countersign-type") == "lease_lost":
                return None  # the job was cancelled, or another worker has it
            if verdict.get("countersign-type") in ("too_late", "signal_closed"):
                return None  # the flow no longer waits for the signal
            if verdict.get("countersign-kind") in ("refused", "conflict"):
                raise
            logging.warning("%s: %s", method, error.details())
            time.sleep(0.5)

def attend():  # If this process dies, other workers get its job five seconds later.
    global attended_since, attended_until
    while True:
        sent = time.monotonic()
        request = pb.AttendRequest(worker=WORKER, sent_at=datetime.datetime.now(datetime.timezone.utc))
        try:
            for message in store.Attend(request, metadata=AUTH, timeout=3600):  # before the clocks drift apart
                if time.monotonic() > attended_until:  # jobs from before this gap may have gone to others
                    attended_since = time.monotonic()
                attended_until = sent + message.age.ToMilliseconds() / 1000 + 4
                cancelled.update(job.id for job in message.cancelled)
        except grpc.RpcError as error:
            logging.warning("Attend: %s", error.details())
        attended_until = min(attended_until, time.monotonic() + 3)
        time.sleep(0.5)

def keep_lease(job, stop, granted):  # Stops the handler before another worker can get the job.
    renewed = granted
    while not stop.wait(0.1):
        now = time.monotonic()
        if job.id in cancelled or granted < attended_since or now > min(attended_until, renewed + LEASE - 1):
            stop.set()
        elif now > renewed + LEASE / 3:
            with contextlib.suppress(grpc.RpcError):  # the next turn tries again
                request = pb.RenewOccurrenceLeaseRequest(lease=job.lease, length={"seconds": LEASE})
                store.RenewOccurrenceLease(request, metadata=AUTH, timeout=0.5)
                renewed = now

def work(trigger, handle):
    threading.Thread(target=attend, daemon=True).start()
    while True:
        while (asked := time.monotonic()) > attended_until:
            time.sleep(0.1)
        claim = call("ClaimOccurrences", attempts=1, worker=WORKER, lease={"seconds": LEASE}, wait={"seconds": 20},
                     triggers=[trigger], definitions={trigger: {"concurrency": 32}})
        for job in claim.jobs if claim else ():
            stop, granted = threading.Event(), asked + claim.waited.ToMilliseconds() / 1000
            threading.Thread(target=keep_lease, args=(job, stop, granted), daemon=True).start()
            try:
                handle(job, stop)
                call("ReleaseOccurrence" if stop.is_set() else "CompleteOccurrence", lease=job.lease)
            except Exception as error:
                call("FailOccurrence", lease=job.lease, error=repr(error))
            stop.set()

def main():
    call("RegisterEventTypes", types=[{"id": "invoice-sent", "schema": "true"}])  # needs the right "register"
    work("send-invoice", send_invoice)

if __name__ == "__main__":
    main()
