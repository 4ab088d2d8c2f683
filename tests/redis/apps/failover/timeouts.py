#!/usr/bin/env python3
"""Checks that a request which redis-py has abandoned does not overwrite a later one: timeouts.py NOKV

Each of three nodes is partitioned from the others for 3, 7 and 13 s, while clients still reach its gateway. Workers set
fresh keys to "running" and then "done", or push unique jobs. After an exception, they retry at the next gateway.

The exit code is 1 if an acknowledged value reverts, an acknowledged push is missing, or the cluster does not recover.
Doubled pushes are only counted: a push can commit just before the partition drops its reply.

Needs root and the Python of `tests/redis/apps/deps.sh`. The exit code is 3 if the test cannot run on this machine.
"""

import itertools
import shutil
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[3] / "support/python"))

from network import ADDRESSES, HOSTS, Node, can_isolate, isolate
from resp import Failure
from servers import Servers, wait_for

try:
    import redis
except ImportError:
    print("not available: redis-py; use the Python of tests/redis/apps/deps.sh", file=sys.stderr)
    sys.exit(3)

PORT = 6380
PASSWORD = "SECRET"
# Below redis-py's timeout of 5 s, between that and the gateway's 10 s, and above both.
PARTITION_SECONDS = (3, 7, 13)
TASK_INTERVAL_SECONDS = 0.2
ARRIVALS_PER_SECOND = 2
RETRY_INTERVAL_SECONDS = 0.05
RECOVERY_SECONDS_MAX = 60
# TCP doubles its retransmission timeout, so a request can stay in a socket for as long again as the partition lasted.
SETTLE_SECONDS = max(PARTITION_SECONDS) + 2

Connect = Callable[[str], redis.Redis]
Task = Callable[["Worker", str], None]


def from_host(host: str) -> redis.Redis:
    """By default, this client retries a timed-out command at the same gateway, on a new connection."""
    return redis.Redis(host, PORT, password=PASSWORD)


def from_url(host: str) -> redis.Redis:
    """By default, this client raises at the first timeout."""
    return redis.Redis.from_url(f"redis://:{PASSWORD}@{host}:{PORT}")


class Session:
    """A client that moves to the next gateway after an exception."""

    def __init__(self, connect: Connect, host: str) -> None:
        self.connect, self.host, self.client = connect, host, connect(host)
        self.operations = 0
        self.exceptions: Counter[str] = Counter()

    def call(self, command: Callable[[redis.Redis], object]) -> Any:
        """Repeats `command` until a gateway acknowledges it."""
        deadline = time.monotonic() + RECOVERY_SECONDS_MAX
        while True:
            try:
                reply = command(self.client)
            except redis.RedisError as error:
                if time.monotonic() > deadline:
                    raise Failure(f"no gateway answered for {RECOVERY_SECONDS_MAX} s: {error!r}") from error
                self.exceptions[type(error).__name__] += 1
                self.client.close()
                self.host = HOSTS[(HOSTS.index(self.host) + 1) % len(HOSTS)]
                self.client = self.connect(self.host)
                time.sleep(RETRY_INTERVAL_SECONDS)
            else:
                self.operations += 1
                return reply


class Worker(threading.Thread):
    """Runs `task`, and repeats it while `goes_on` returns true. It owns the keys that start with its name."""

    def __init__(self, name: str, session: Session, task: Task, goes_on: Callable[[], bool]) -> None:
        super().__init__(name=name, daemon=True)
        self.session, self.task, self.goes_on = session, task, goes_on
        self.done: list[str] = []
        self.pushed: list[str] = []
        self.has_finished = False
        self.start()

    def run(self) -> None:
        for number in itertools.count():
            self.task(self, f"{self.name}:{number}")
            if not self.goes_on():
                break
        self.session.client.close()
        self.has_finished = True

    def update(self, key: str) -> None:
        self.session.call(lambda client: client.set(key, "running"))
        self.session.call(lambda client: client.set(key, "done"))
        self.done.append(key)

    def push(self, job: str) -> None:
        self.session.call(lambda client: client.rpush(self.name, job))
        self.pushed.append(job)

    def verify(self, reader: Session) -> Counter[str]:
        """Compares the database with what was acknowledged, and prints each loss."""
        values = reader.call(lambda client: client.mget(self.done)) if self.done else []
        copies = Counter(job.decode() for job in reader.call(lambda client: client.lrange(self.name, 0, -1)))
        reverted = [f"{key} is {value!r}" for key, value in zip(self.done, values, strict=True) if value != b"done"]
        missing = [f"{job} is missing" for job in self.pushed if not copies[job]]
        for loss in reverted + missing:
            print(loss, file=sys.stderr)
        return Counter(
            operations=self.session.operations,
            keys=len(self.done),
            reverted=len(reverted),
            pushes=len(self.pushed),
            doubled=sum(copies[job] > 1 for job in self.pushed),
            missing=len(missing),
        )


class Partition:
    """One partition of one node, with its own workers."""

    def __init__(self, node: Node, seconds: int) -> None:
        self.node, self.seconds, self.name = node, seconds, f"{node.name}:{seconds}s"
        self.workers: list[Worker] = []
        self.has_begun, self.has_ended = threading.Event(), threading.Event()

    def start_workers(self, group: str, host: str, goes_on: Callable[[], bool]) -> None:
        for connect, task in itertools.product((from_host, from_url), (Worker.update, Worker.push)):
            name = f"{self.name}:{group}:{connect.__name__}:{task.__name__}"
            self.workers.append(Worker(name, Session(connect, host), task, goes_on))

    def pace(self) -> bool:
        """Workers do not pause until the partition has begun, so that it catches them in a request."""
        return not self.has_ended.wait(TASK_INTERVAL_SECONDS if self.has_begun.is_set() else 0)

    def run(self) -> None:
        for host in HOSTS:
            self.start_workers(f"busy-at-{host}", host, self.pace)
        wait_for(lambda: all(w.session.operations for w in self.workers), "the first writes", RECOVERY_SECONDS_MAX)
        with self.node.partitioned():
            start = time.monotonic()
            self.has_begun.set()
            for nth in range(self.seconds * ARRIVALS_PER_SECOND):
                self.start_workers(f"arrives-at-{nth / ARRIVALS_PER_SECOND}s", self.node.host, lambda: False)
                time.sleep(max(0, start + (nth + 1) / ARRIVALS_PER_SECOND - time.monotonic()))
        self.has_ended.set()
        for worker in self.workers:
            worker.join()
            if not worker.has_finished:
                raise Failure(f"worker {worker.name} failed")


def report(name: str, counts: Counter[str]) -> None:
    print(
        f"{name}: {counts['operations']} operations; {counts['reverted']} of {counts['keys']} keys reverted; "
        f"{counts['doubled']} of {counts['pushes']} pushes doubled, {counts['missing']} missing",
        flush=True,
    )


def verify(partitions: list[Partition]) -> None:
    reader = Session(from_url, HOSTS[0])
    total: Counter[str] = Counter()
    exceptions: Counter[str] = Counter()
    for partition in partitions:
        counts: Counter[str] = Counter()
        for worker in partition.workers:
            counts += worker.verify(reader)
            exceptions += worker.session.exceptions
        report(partition.name, counts)
        total += counts
    print(f"exceptions of redis-py {redis.__version__}: {dict(exceptions)}")
    report("total", total)
    if total["reverted"] or total["missing"]:
        raise Failure("acknowledged writes were lost")
    if not exceptions:
        raise Failure("no worker left its gateway, so the partitions had no effect")


def test(servers: Servers) -> None:
    nodes = [Node(servers, host, f'[redis]\nrequirepass = "{PASSWORD}"\n') for host in HOSTS]
    servers.admin(ADDRESSES, "init")
    partitions = [Partition(node, seconds) for seconds in PARTITION_SECONDS for node in nodes]
    for partition in partitions:
        servers.admin(ADDRESSES, "status", "--wait")
        partition.run()
    time.sleep(SETTLE_SECONDS)
    for node in nodes:
        node.process.check_running()
    verify(partitions)


def main() -> int:
    if len(sys.argv) != 2:
        print(__doc__, file=sys.stderr)
        return 2
    programs = (str(Path(sys.argv[1]).absolute()), "ip", "nft", "unshare", "nsenter")
    absent = [name for name in programs if not shutil.which(name)]
    if redis.Redis().get_connection_kwargs().get("socket_timeout") is None:
        absent.append(f"a redis-py with a default timeout ({redis.__version__} has none)")
    if absent or not can_isolate():
        print(f"not available: {', '.join(absent) or 'network namespaces with nftables'}", file=sys.stderr)
        return 3
    isolate()
    with Servers(sys.argv[1]) as servers:
        try:
            test(servers)
        except Failure as failure:
            print(f"FAILED: {failure}", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
