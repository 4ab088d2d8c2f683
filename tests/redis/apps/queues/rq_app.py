"""RQ's producer (`produce`), worker (`work`) and recovery step (`recover`)."""

import os
import sys

import protocol
from redis import Redis
from rq import Queue, Retry, SimpleWorker

connection = Redis(host="127.0.0.1", port=int(os.environ["PORT"]))
queue = Queue(connection=connection)


def recover() -> int:
    """Requeues the jobs of workers that lost their connection, and returns their number. The workers must be idle.

    RQ's maintenance does the same, but only after a minute, or after 15 if a worker died with the maintenance lock.
    """
    started = queue.started_job_registry.get_job_ids(cleanup=False)
    ids = {*queue.intermediate_queue.get_job_ids(), *started, *queue.failed_job_registry.get_job_ids()}
    for job_id in ids:
        queue.intermediate_queue.remove(job_id)
        queue.failed_job_registry.remove(job_id)
        if job := queue.fetch_job(job_id):
            queue.enqueue_job(job)
    return len(ids)


match sys.argv[1]:
    case "produce":
        protocol.produce(lambda number: queue.enqueue(protocol.job, number, retry=Retry(max=100)))
    case "work":
        # With a single queue, RQ dequeues with BLMOVE, which keeps the job in Redis.
        SimpleWorker([queue], connection=connection).work(logging_level="WARNING")
    case "recover":
        print(recover())
