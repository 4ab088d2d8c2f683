"""Celery's producer (run as a program) and worker (`celery -A celery_app worker`)."""

import os

import protocol
from celery import Celery

url = f"redis://127.0.0.1:{os.environ['PORT']}/0"
app = Celery("celery_app", broker=url, backend=url)
app.conf.update(
    # A message stays in `unacked` until its task has run, and returns to the queue after the visibility timeout.
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    worker_prefetch_multiplier=1,
    broker_transport_options={
        "visibility_timeout": 5,
        "unacked_restore_interval": 1,
        "unacked_restore_throttle": 1,
        "unacked_mutex_expire": 5,
    },
    broker_connection_retry_on_startup=True,
    broker_connection_max_retries=None,
    result_backend_always_retry=True,
)
job = app.task(name="job")(protocol.job)

if __name__ == "__main__":
    protocol.produce(job.delay)
