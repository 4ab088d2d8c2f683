"""Jobs by RQ: `work` works on them, otherwise they are enqueued."""

import os
import sys

from redis import Redis
from rq import Queue, SimpleWorker

import jobs

connection = Redis(port=int(os.environ["PORT"]))
queue = Queue(connection=connection)
if sys.argv[1:] == ["work"]:
    SimpleWorker([queue], connection=connection).work()
else:
    for number in range(int(os.environ["JOBS"])):
        queue.enqueue(jobs.work, number)
