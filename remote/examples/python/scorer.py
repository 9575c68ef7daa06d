"""Works on the jobs "score-order" of the flow "review". It needs the rights work, define and signal-flows."""

import os
from typing import TypedDict

import countersign

url = os.getenv("COUNTERSIGN_URL", "http://127.0.0.1:7411")
client = countersign.Client(url, token=os.environ["COUNTERSIGN_TOKEN"])
worker = countersign.Worker(url, token=os.environ["COUNTERSIGN_TOKEN"])


class Order(TypedDict):
    id: str
    cents: int


@worker.job("score-order")
def score_order(job: countersign.Job[Order]) -> None:
    score = {"risk": job.payload["cents"] // 1000}  # your model
    try:
        # The job is completed after this call. If it runs again, the same id makes its signal a duplicate.
        client.signal_flow("review", job.payload["id"], "scored", score, id=job.id)
    except countersign.RefusedError as error:
        if error.type not in ("too_late", "signal_closed"):  # after these, nobody waits for the score
            raise


if __name__ == "__main__":
    worker.run()
