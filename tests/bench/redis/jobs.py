#!/usr/bin/env python3
"""Ranks whole jobs of a server by their CPU time, as a ratio to Valkey's. Prints a Markdown table, the worst first."""

import argparse
import contextlib
import itertools
import os
import random
import resource
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import tsv
from resp import Client
from servers import RedisServer, cpu_seconds, settle, unwind_on_sigterm, wait_for

SIZES = (20_000, 200_000)
KEYS_PER_CONNECTION = 50
IDLE_SECONDS = 3


class Run:
    """One job on one side. `seconds` is the CPU time of its measured part."""

    def __init__(self, stack: contextlib.ExitStack, command: Callable[[Path], list[object]], size: int) -> None:
        self.stack, self.command, self.size = stack, command, size
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.servers: list[RedisServer] = []
        self.seconds = 0.0

    def start(self, name: str, *options: object) -> Client:
        (self.folder / name).mkdir(exist_ok=True)
        command = [*self.command(self.folder / name), *options]
        self.servers.append(RedisServer(self.stack, command, self.folder / f"{name}.log"))
        return self.stack.enter_context(Client(self.servers[-1].port))

    def fill(self, client: Client, *options: object) -> Client:
        """Writes strings of 100 bytes in random order."""
        noise = random.Random(1)
        numbers = iter(noise.sample(range(self.size), self.size))
        while batch := list(itertools.islice(numbers, 1000)):
            client.pipeline([["SET", f"user:{n:09}", noise.randbytes(50).hex(), *options] for n in batch])
        return client

    @contextlib.contextmanager
    def measured(self, first_server: int = 0) -> Iterator[None]:
        """Counts the servers from `first_server` on, with the background work that follows."""
        settle(self.servers, 0.1, 30)
        before = cpu_seconds(self.servers[first_server:])
        yield
        settle(self.servers, 0.1, 30)
        self.seconds = cpu_seconds(self.servers[first_server:]) - before


def pipe(run: Run) -> None:
    client = run.start("db")
    with run.measured():
        run.fill(client)


def load_dump(run: Run) -> None:
    run.fill(run.start("source")).must("SAVE")
    (run.folder / "db").mkdir()
    (run.folder / "source/dump.rdb").rename(run.folder / "db/dump.rdb")
    with run.measured(first_server=1):
        assert run.start("db").must("DBSIZE") == run.size


def full_sync(run: Run) -> None:
    run.fill(run.start("master", "--repl-diskless-sync-delay", 0))
    replica = run.start("replica")
    with run.measured(first_server=1):
        replica.must("REPLICAOF", "127.0.0.1", run.servers[0].port)
        wait_for(lambda: replica.info("replication")["master_link_status"] == "up" or None, "the full sync")


def scan(run: Run) -> None:
    client, cursor = run.fill(run.start("db")), b"0"
    with run.measured():
        while (cursor := client.must("SCAN", cursor, "COUNT", 1000)[0]) != b"0":
            pass


def flush(run: Run) -> None:
    client = run.fill(run.start("db"))
    with run.measured():
        client.must("FLUSHALL")


def expire(run: Run) -> None:
    client = run.start("db")
    with run.measured():
        run.fill(client, "PX", 1000)
        wait_for(lambda: int(client.info("stats")["expired_keys"]) == run.size or None, "the expiry")


def idle_connections(run: Run) -> None:
    run.start("db")
    for _ in range(run.size // KEYS_PER_CONNECTION):
        run.stack.enter_context(Client(run.servers[0].port)).must("PING")
    with run.measured():
        time.sleep(IDLE_SECONDS)


JOBS = {job.__name__: job for job in (pipe, load_dump, full_sync, scan, flush, expire, idle_connections)}


@dataclass(frozen=True)
class Row:
    job: str
    ours_us: float
    peer_us: float
    # Our cost of a key at the larger size, over that at the smaller one.
    growth: float

    @property
    def ratio(self) -> float:
        return self.ours_us / self.peer_us


def micros_per_key(job: str, command: Callable[[Path], list[object]], size: int) -> float:
    with contextlib.ExitStack() as stack:
        run = Run(stack, command, size)
        JOBS[job](run)
        return run.seconds / size * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", metavar="NOKV", type=os.path.abspath, help="an optimized nokv")
    parser.add_argument("jobs", metavar="JOB", nargs="*", help="default: all of " + " ".join(JOBS))
    parser.add_argument("--peer", metavar="PROGRAM", default="valkey-server", help="valkey-server or redis-server")
    parser.add_argument("--tsv", metavar="FILE", type=Path, help="also write the mean and the worst job, in µs a key")
    args = parser.parse_intermixed_args()
    if unknown := set(args.jobs) - set(JOBS):
        parser.error(f"unknown jobs: {' '.join(sorted(unknown))}")
    unwind_on_sigterm()
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    def ours(folder: Path) -> list[object]:
        return [args.nokv, "redis", "--dir", folder]

    def peer(folder: Path) -> list[object]:
        return [args.peer, "--bind", "127.0.0.1", "--save", "", "--dir", folder]

    rows = []
    for job in args.jobs or JOBS:
        small, large = (micros_per_key(job, ours, size) for size in SIZES)
        rows.append(Row(job, large, micros_per_key(job, peer, SIZES[-1]), large / small))
    rows.sort(key=lambda row: row.ratio, reverse=True)

    print("| job | NoKV, µs a key | Valkey, µs a key | ratio | growth |\n|---|---:|---:|---:|---:|")
    for row in rows:
        print(f"| {row.job} | {row.ours_us:.2f} | {row.peer_us:.2f} | {row.ratio:.1f} | {row.growth:.1f} |")
    print(f"\ngeometric mean of {len(rows)} ratios: {statistics.geometric_mean(row.ratio for row in rows):.2f}")
    if args.tsv:
        costs = {"nokv": [row.ours_us for row in rows], "valkey": [row.peer_us for row in rows]}
        figures = {name: {"mean": statistics.geometric_mean(us), "worst": us[0]} for name, us in costs.items()}
        tsv.save(args.tsv, figures)


if __name__ == "__main__":
    main()
