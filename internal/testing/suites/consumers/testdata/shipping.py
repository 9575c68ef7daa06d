"""A Celery worker that knows nothing of countersign. It reports each task on the file descriptor 3."""

import os

from celery import Celery

app = Celery("shipping")  # CELERY_BROKER_URL has the broker's address


@app.task(name="ship")
def ship(order: dict[str, str]) -> None:
    os.write(3, f"{order['id']} {ship.request.id}\n".encode())
