#!/usr/bin/env python3
"""Measures the servers' CPU time for each job of a queue on a cluster: queue_cost.py NOKV

Sixteen workers at two gateways run scripts like those of BullMQ: first on a queue in one region, then after its backlog
has passed the split size, and then after splits by hand inside its keys.
"""

import contextlib
import os
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from resp import Failure, TextClient
from servers import Cluster, RedisServer, unwind_on_sigterm

WORKERS = 16
JOBS_PER_WORKER = 150
PREFIX = "bull:mail:"
TAKE = """local id = redis.call('RPOPLPUSH', KEYS[1], KEYS[2])
redis.call('SET', ARGV[1] .. id .. ':lock', 'token', 'PX', 30000)
redis.call('HINCRBY', ARGV[1] .. id, 'attempts', 1)
redis.call('XADD', KEYS[3], '*', 'event', 'active', 'job', id)
return id"""
FINISH = """redis.call('DEL', ARGV[1] .. ARGV[2] .. ':lock')
redis.call('LREM', KEYS[1], -1, ARGV[2])
redis.call('ZADD', KEYS[2], ARGV[2], ARGV[2])
redis.call('HSET', ARGV[1] .. ARGV[2], 'result', 'done')
return redis.call('XADD', KEYS[3], '*', 'event', 'completed', 'job', ARGV[2])"""
ADD = """for id = ARGV[2], ARGV[3] do
  redis.call('HSET', ARGV[1] .. id, 'data', ARGV[4 + id - ARGV[2]])
  redis.call('LPUSH', KEYS[1], id)
end"""


def keys(*names: str) -> list[str]:
    return [PREFIX + name for name in names]


def work(port: int) -> None:
    with TextClient(port) as client:
        for _ in range(JOBS_PER_WORKER):
            job = client.call("EVAL", TAKE, 3, *keys("wait", "active", "events"), PREFIX)
            client.call("EVAL", FINISH, 3, *keys("active", "completed", "events"), PREFIX, job)


def measure(cluster: Cluster, gateways: list[RedisServer]) -> float:
    """Returns the milliseconds of CPU time for each job. Any error of a worker ends the run."""
    servers = [*cluster.nodes.values(), *gateways]
    before = sum(server.cpu_seconds() for server in servers)
    with ThreadPoolExecutor(WORKERS) as pool:
        list(pool.map(work, [gateways[nth % len(gateways)].port for nth in range(WORKERS)]))
    return (sum(server.cpu_seconds() for server in servers) - before) * 1000 / (WORKERS * JOBS_PER_WORKER)


def main() -> None:
    if len(sys.argv) != 2:
        raise SystemExit(__doc__)
    unwind_on_sigterm()
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        cluster = Cluster(stack, os.path.abspath(sys.argv[1]), Path(folder))
        cluster.wait_healthy()
        gateways = [cluster.gateway(f"gateway{nth}") for nth in (1, 2)]
        client, jobs = stack.enter_context(TextClient(gateways[0].port)), 3 * WORKERS * JOBS_PER_WORKER
        for first in range(1, jobs, 100):
            data = [os.urandom(500).hex() for _ in range(100)]
            client.call("EVAL", ADD, 1, *keys("wait"), PREFIX, first, first + 99, *data)
        whole = measure(cluster, gateways)
        print(f"one region: {whole:.2f} ms for each job", flush=True)

        def compare(name: str) -> None:
            time.sleep(10)  # for the scheduler
            cost, regions = measure(cluster, gateways), len(cluster.admin("regions")["regions"]) - 1
            print(f"{name}: {cost:.2f} ms, {cost / whole:.2f} times as much; regions: {regions}", flush=True)

        cluster.admin("set", "split-size", "2MiB")
        compare("past the split size")
        for key in keys("5", "a", "w"):
            cluster.admin("split", key)
        compare("split by hand")
        if client.call("ZCARD", *keys("completed")) != jobs:
            raise Failure("not all jobs were completed")


if __name__ == "__main__":
    main()
