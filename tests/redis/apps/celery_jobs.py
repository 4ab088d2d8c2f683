"""Jobs by Celery: run as a program it enqueues them; `celery worker` works on them."""

import os

from celery import Celery

import jobs

url = f"redis://127.0.0.1:{os.environ['PORT']}/0"
app = Celery("celery_jobs", broker=url, backend=url)
app.conf.update(broker_connection_retry_on_startup=True, worker_prefetch_multiplier=1, task_acks_late=True)


@app.task
def job(number):
    return jobs.work(number)


if __name__ == "__main__":
    # By its module's name, as the worker knows it.
    from celery_jobs import job as task

    for number in range(int(os.environ["JOBS"])):
        task.delay(number)
