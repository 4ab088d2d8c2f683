"""The four job queues: how to run them, and where their keys lie.

Each program gets the gateway's port in PORT. A producer reads one job number per line, enqueues the job, and prints
`ok` or the error on one line. A job appends its number to the file DONE.
"""

import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent


@dataclass
class App:
    producer: Sequence[object]
    worker: Sequence[object]
    # The leaders of these keys' regions are killed. The first key is the queue.
    keys: tuple[str, str]
    # Further split keys of the layout `cut`, between keys that one script or MULTI uses together.
    cuts: Sequence[str]
    # Commands that count the jobs which the library will still run.
    backlog: Sequence[str]
    # For a library that dequeues with BRPOP: finds the job number in a message.
    popped_job: bytes | None = None
    # Requeues interrupted jobs and prints their number.
    recover: Sequence[object] | None = None


# Split keys of both layouts. BullMQ and RQ keep all keys under one prefix, and so in one region. Celery's queue and
# results lie apart from `unacked`, and Sidekiq's queue lies apart from its statistics.
SPLITS = ["c", "m", "r", "s"]

APPS = {
    "bullmq": App(
        producer=["node", HERE / "bullmq_app.js", "produce"],
        worker=["node", HERE / "bullmq_app.js", "work"],
        keys=("bull:jobs:wait", "bull:jobs:active"),
        cuts=["bull:jobs:3", "bull:jobs:m"],
        backlog=[
            "LLEN bull:jobs:wait",
            "LLEN bull:jobs:active",
            "ZCARD bull:jobs:delayed",
            "ZCARD bull:jobs:prioritized",
        ],
    ),
    "sidekiq": App(
        producer=["ruby", HERE / "sidekiq_app.rb"],
        worker=["sidekiq", "-c", 2, "-r", HERE / "sidekiq_app.rb"],
        keys=("queue:default", "queues"),
        cuts=["queue:", "queues"],
        backlog=["LLEN queue:default"],
        popped_job=rb'"args":\[(\d+)\]',
    ),
    "celery": App(
        producer=[sys.executable, HERE / "celery_app.py"],
        worker=[sys.executable, *"-m celery -A celery_app worker --pool solo --without-mingle".split()],
        keys=("celery", "unacked"),
        cuts=["celery-task-meta-8", "unacked_"],
        backlog=["LLEN celery", "HLEN unacked"],
        popped_job=rb'"argsrepr": ?"\((\d+),\)"',
    ),
    "rq": App(
        producer=[sys.executable, HERE / "rq_app.py", "produce"],
        worker=[sys.executable, HERE / "rq_app.py", "work"],
        keys=("rq:queue:default", "rq:job:"),
        cuts=["rq:job:8", "rq:queue:default:", "rq:w"],
        backlog=["LLEN rq:queue:default"],
        recover=[sys.executable, HERE / "rq_app.py", "recover"],
    ),
}
