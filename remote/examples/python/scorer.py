"""Works on the jobs "score-order" of the flow "review". It needs the rights work, define and signal-flows."""

import json
import threading

from worker import call, pb, work


def score_order(job: pb.Claimed, stop: threading.Event) -> None:
    order = json.loads(job.payload)
    score = {"risk": order["cents"] // 1000}  # your model
    # The job is completed after this call. If it runs again, the same id makes its signal a duplicate.
    call("SignalFlow", flow="review", flow_id=order["id"], signal="scored", signal_id=job.id, payload=json.dumps(score))


if __name__ == "__main__":
    work("score-order", score_order)
