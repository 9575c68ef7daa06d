"""Starts the flow "review" for each order and prints its end, as in: python review.py order-42

It needs the rights record and read-flows.
"""

import os
import sys

import countersign

client = countersign.Client(os.getenv("COUNTERSIGN_URL", "http://127.0.0.1:7411"), token=os.environ["COUNTERSIGN_TOKEN"])
for order in sys.argv[1:]:
    client.start_flow("review", {"id": order, "cents": 3500}, id=order)
    try:
        print(order, client.wait_for_flow("review", order))
    except countersign.FlowError as error:
        print(order, error.type, *error.error_names)
