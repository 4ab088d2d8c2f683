#!/usr/bin/env python3
"""Rolling restarts of three nodes under load, as docs/operate.md describes them, with a slow snapshot rate.

Every round stops each node with SIGTERM, starts it from its directory, and runs `nokv cluster status --wait`. One node
per round, in turn, misses so much data that it needs a snapshot. Redis clients write all the time. The run fails if a
write fails or is lost, or if no snapshot was needed. It prints the longest pause that any client saw.
"""

import argparse
import contextlib
import os
import re
import shutil
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from resp import Client, Failure
from servers import Process, RedisServer, admin, free_port, unwind_on_sigterm

NODES = (1, 2, 3)
# One writer for each region. The ballast goes into the first.
PREFIXES = ("a", "h", "p", "w")
BALLAST_VALUE_BYTES = 100_000
BALLAST_KEYS = 100


class Writer(threading.Thread):
    """Increments one key. Each reply must be the next number, so a lost or repeated write shows."""

    def __init__(self, port: int, key: str) -> None:
        super().__init__(daemon=True)
        self.redis, self.key = Client(port), key.encode()
        self.count, self.longest = 0, 0.0
        self.failure: str | None = None
        self.must_stop = False

    def run(self) -> None:
        while not self.must_stop:
            begun = time.monotonic()
            try:
                reply = self.redis.call("INCR", self.key)
            except OSError as error:
                reply = error
            self.longest = max(self.longest, time.monotonic() - begun)
            if reply != self.count + 1:
                self.failure = f"write {self.count + 1} of {self.key!r}: {reply!r}"
                return
            self.count += 1
            time.sleep(0.005)


class Cluster(contextlib.ExitStack):
    """Nodes that serve metrics, and restart from their directories alone."""

    def __init__(self, nokv: str, folder: Path, snapshot_rate: int) -> None:
        super().__init__()
        self.nokv, self.folder, self.snapshot_rate = nokv, folder, snapshot_rate
        self.address = {n: f"127.0.0.1:{free_port()}" for n in NODES}
        self.metrics = {n: f"127.0.0.1:{free_port()}" for n in NODES}
        self.all = ",".join(self.address.values())
        self.running: dict[int, Process] = {}

    def start(self, n: int, *flags: str) -> None:
        usual = ["--metrics-addr", self.metrics[n], "--snapshot-rate", str(self.snapshot_rate)]
        # With so large a reserve, no node retains its log on disk for one that is down.
        usual += ["--reserve-bytes", str(shutil.disk_usage(self.folder).free // 3)]
        command = [self.nokv, "serve", "--workdir", self.folder / f"n{n}", *usual, *flags]
        self.running[n] = Process(self, command, self.folder / f"n{n}.log")

    def stop(self, n: int) -> None:
        if code := self.running.pop(n).stop():
            sys.exit(f"node {n} exited with code {code}")

    def admin(self, *args: str) -> None:
        admin(self.nokv, self.all, *args, "--timeout", "10m")

    def form(self) -> RedisServer:
        for n in NODES:
            peers = [f"--peer={other}={self.address[other]}" for other in NODES if other != n]
            self.start(n, "--store-id", str(n), "--addr", self.address[n], *peers)
        self.admin("init")
        for prefix in PREFIXES[1:]:
            self.admin("split", prefix)
        self.admin("status", "--wait")
        return RedisServer(self, [self.nokv, "redis", "--pd-addr", self.all], self.folder / "redis.log")

    def snapshot_bytes(self, n: int) -> int:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.metrics[n]}/metrics", timeout=30) as answer:
            found = re.search(rb"^nokv_snapshot_received_bytes_total (\d+)", answer.read(), re.MULTILINE)
        return int(found[1]) if found else 0


def campaign(cluster: Cluster, rounds: int, missed_bytes: int) -> None:
    gateway = cluster.form()
    ballast = Client(gateway.port)
    writers = [Writer(gateway.port, f"{prefix}:count") for prefix in PREFIXES]
    for writer in writers:
        writer.start()
    longest, snapshots = 0.0, 0
    for number in range(rounds):
        for n in NODES:
            cluster.stop(n)
            if n == NODES[number % len(NODES)]:
                for i in range(missed_bytes // BALLAST_VALUE_BYTES):
                    ballast.must("SET", b"b:%d" % (i % BALLAST_KEYS), os.urandom(BALLAST_VALUE_BYTES))
                # The leader keeps its log for a follower until it has missed several heartbeats.
                time.sleep(4)
            cluster.start(n)
            begun = time.monotonic()
            cluster.admin("status", "--wait")
            waited, received = time.monotonic() - begun, cluster.snapshot_bytes(n)
            pause = max(writer.longest for writer in writers)
            for writer in writers:
                writer.longest = 0.0
                if writer.failure:
                    sys.exit(f"a write failed: {writer.failure}")
            longest, snapshots = max(longest, pause), snapshots + (received > 0)
            said = f"waited {waited:5.1f} s, snapshots {received >> 20:4} MiB, longest pause {pause * 1000:5.0f} ms"
            print(f"round {number + 1:2}, node {n}: {said}", flush=True)
    for writer in writers:
        writer.must_stop = True
        writer.join()
        if writer.failure:
            sys.exit(f"a write failed: {writer.failure}")
        longest = max(longest, writer.longest)
    if snapshots == 0:
        sys.exit("no node needed a snapshot: raise --missed-bytes")
    writes = sum(writer.count for writer in writers)
    print(f"{rounds} rolling restarts, {snapshots} nodes caught up by snapshot, {writes} writes, none failed or lost")
    print(f"longest pause: {longest * 1000:.0f} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", help="the program, built with the feature cluster")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--snapshot-rate", type=int, default=8 << 20, help="bytes per second")
    parser.add_argument("--missed-bytes", type=int, default=40_000_000, help="what one node misses in each round")
    args = parser.parse_args()
    folder = Path(tempfile.mkdtemp(prefix="nokv-restarts-"))
    cluster = Cluster(str(Path(args.nokv).resolve()), folder, args.snapshot_rate)
    print(f"logs and data are in {folder}, which stays after a failure", flush=True)
    unwind_on_sigterm()
    try:
        with cluster:
            campaign(cluster, args.rounds, args.missed_bytes)
    except Failure as failure:
        sys.exit(str(failure))
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
