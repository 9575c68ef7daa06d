"""Records a job "send-invoice" for each order, as in: python producer.py 42 43"""

import os
import sys

import countersign

client = countersign.Client(os.getenv("COUNTERSIGN_URL", "http://127.0.0.1:7411"), token=os.environ["COUNTERSIGN_TOKEN"])
for order in sys.argv[1:]:
    job = client.record("send-invoice", {"order": order}, id=f"order-{order}")  # an id from your data is the same after a crash
    print(f"order {order}:", "already recorded" if job.already_recorded else "recorded")
