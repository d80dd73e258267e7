"""The Celery application of test_celery.py. Only the broker's address is specific to the test."""

import os
import signal

from celery import Celery

app = Celery("celery_tasks", broker=os.environ.get("CELERY_BROKER_URL"), backend="rpc://")
app.conf.task_acks_late = True
app.conf.broker_transport_options = {"confirm_publish": True}


@app.task
def add(first, second):
    return first + second


@app.task(bind=True, ignore_result=True)
def record(self, path, number, hangs):
    """Notes the start and the end of a run. With `hangs`, the first delivery never ends."""
    with open(path, "a", buffering=1) as runs:
        runs.write(f"started {number} {self.request.hostname}\n")
        while hangs and not self.request.delivery_info["redelivered"]:
            signal.pause()
        runs.write(f"done {number} {self.request.hostname}\n")
