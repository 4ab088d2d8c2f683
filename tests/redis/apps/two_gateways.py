#!/usr/bin/env python3
"""Runs unmodified applications through two gateways of a cluster: two_gateways.py NOKV [socketio] [backlog]

socketio  every socket.io server sees the clients of all
backlog   BullMQ works off four times the split size while leaders are killed, and lists all workers
"""

import contextlib
import os
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from resp import Failure, TextClient
from servers import Cluster, Process, dependencies, unwind_on_sigterm, wait_for

SPLIT_MIB = 2
JOB_BYTES = 2048
JOBS = 4 * (SPLIT_MIB << 20) // JOB_BYTES
PREFIX = "bull:backlog:"
TIMEOUT_SECONDS = 600


def node(cluster: Cluster, script: str, *args: object) -> Process:
    env = {**os.environ, "NODE_PATH": str(dependencies() / "node_modules")}
    command = ["node", Path(__file__).resolve().with_name(script), *args]
    return Process(cluster.stack, command, cluster.folder / "app.log", env)


def finish(app: Process) -> str:
    status, output = app.child.wait(TIMEOUT_SECONDS), app.log.read_text(errors="replace").strip()
    if status:
        raise Failure(output[-3000:])
    return output


def socketio(cluster: Cluster, ports: list[int]) -> str:
    return finish(node(cluster, "socketio_sockets.js", *ports))


def await_jobs(app: Process, port: int, count: int) -> None:
    with TextClient(port, 60) as client:

        def are_done() -> bool:
            app.check_running()
            return int(str(client.call("ZCARD", PREFIX + "completed"))) >= count

        wait_for(are_done, f"{count} jobs", TIMEOUT_SECONDS)


def backlog(cluster: Cluster, ports: list[int]) -> str:
    cluster.admin("set", "split-size", f"{SPLIT_MIB}MiB")
    finish(node(cluster, "bullmq_backlog.js", "fill", JOBS, JOB_BYTES, *ports))
    app = node(cluster, "bullmq_backlog.js", "work", JOBS, JOB_BYTES, *ports)
    # The leaders of the queue, of the control region, and of the queue again.
    for nth, key in enumerate([PREFIX + "wait", None, PREFIX + "wait"], 1):
        await_jobs(app, ports[0], nth * JOBS // 5)
        leader = cluster.leader(key)
        leader.kill()
        leader.start()
    return f"{finish(app)}; 3 leaders killed"


APPS: dict[str, Callable[[Cluster, list[int]], str]] = {"socketio": socketio, "backlog": backlog}


def main() -> None:
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(APPS):
        raise SystemExit(__doc__)
    unwind_on_sigterm()
    for name in sys.argv[2:] or APPS:
        with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
            cluster = Cluster(stack, os.path.abspath(sys.argv[1]), Path(folder))
            cluster.wait_healthy()
            ports = [cluster.gateway(f"gateway{nth}").port for nth in (1, 2)]
            print(f"{name}: {APPS[name](cluster, ports)}", flush=True)


if __name__ == "__main__":
    main()
