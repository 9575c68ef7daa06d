"""Works on the jobs "send-invoice". It needs the rights work, define and register."""

import json
import logging
import os
from typing import TypedDict

import countersign
from countersign.v1 import store_pb as pb

url = os.getenv("COUNTERSIGN_URL", "http://127.0.0.1:7411")
client = countersign.Client(url, token=os.environ["COUNTERSIGN_TOKEN"])
worker = countersign.Worker(url, token=os.environ["COUNTERSIGN_TOKEN"])


class Invoice(TypedDict):
    order: str


@worker.job("send-invoice")
def send_invoice(job: countersign.Job[Invoice]) -> None:
    event = pb.Event(type="invoice-sent", source=f"order-{job.payload['order']}", content=json.dumps(job.payload))
    # A job can run twice, but the receipt commits with the event, so the event is appended once.
    receipt = pb.EffectReceipt(occurrence=job.id, effect="invoice")
    client.store.append_events(pb.AppendEventsRequest(events=[event], effect_receipt=receipt))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    client.store.register_event_types(pb.RegisterEventTypesRequest(types=[pb.EventType(id="invoice-sent", schema="true")]))
    worker.run()
