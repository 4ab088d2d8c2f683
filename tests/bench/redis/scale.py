#!/usr/bin/env python3
"""CPU time of Redis commands on clusters with many regions or nodes. Several programs run side by side, in turns."""

import argparse
import contextlib
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from run import program
from servers import Cluster, unwind_on_sigterm

KEYS = 1 << 16
KEY, VALUE = "k__rand_int__", "v" * 100
# The words, the requests of one round, and the clients.
COMMANDS = {
    "set": (["SET", KEY, VALUE], 10_000, 50),
    "get": (["GET", KEY], 20_000, 50),
    "mset": (["MSET", *[KEY, VALUE] * 4], 4000, 50),
    "mget": (["MGET", *[KEY] * 4], 10_000, 50),
    "dbsize": (["DBSIZE"], 1, 1),
}
# Regions that a command has woken hibernate within this time, which is also the period of full heartbeats.
CALM_SECONDS = 3.2


class Subject:
    """A cluster with three replicas, and one gateway."""

    def __init__(self, stack: contextlib.ExitStack, nokv: str, nodes: int, regions: int) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nokv-bench-")))
        self.cluster = Cluster(stack, nokv, folder, nodes=nodes)
        self.cluster.admin("set", "replicas", "3")
        self.gateway = self.cluster.gateway("gateway")
        with ThreadPoolExecutor(32) as pool:
            for level in range(1, regions.bit_length()):
                keys = [f"k{part * KEYS >> level:012}" for part in range(1, 1 << level, 2)]
                list(pool.map(lambda key: self.cluster.admin("split", key), keys))
        before = None
        while before != (
            places := [(one["stores"], one["leader"]) for one in self.cluster.admin("regions")["regions"]]
        ):
            before = places
            time.sleep(CALM_SECONDS)

    def cpu(self) -> list[float]:
        processes = [*self.cluster.nodes.values(), self.gateway]
        # Linux's clock of a process's CPU time is exact, unlike the ticks in /proc.
        return [time.clock_gettime(~process.child.pid << 3 | 2) for process in processes]

    def measure(self, name: str) -> tuple[float, float]:
        """Microseconds for one command: of all processes, and of the busiest node."""
        words, requests, clients = COMMANDS[name]
        pause = CALM_SECONDS if requests == 1 else 0
        first = self.cpu()
        time.sleep(pause)
        second = self.cpu()
        flags = ["-p", self.gateway.port, "-n", requests, "-c", clients, "-r", KEYS, "-q"]
        subprocess.run([program("redis-benchmark"), *map(str, flags), *words], check=True, capture_output=True)
        time.sleep(pause)
        spent = [(c - b - (b - a)) * 1e6 / requests for a, b, c in zip(first, second, self.cpu(), strict=True)]
        return sum(spent), max(spent[:-1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", nargs="+", type=program)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--regions", type=int, default=64, choices=[1 << bits for bits in range(12)])
    parser.add_argument("--commands", nargs="+", choices=COMMANDS, default=["set", "get", "mset", "mget"])
    args = parser.parse_args()
    unwind_on_sigterm()
    with contextlib.ExitStack() as stack:
        subjects = [Subject(stack, nokv, args.nodes, args.regions) for nokv in args.nokv]
        for name in args.commands:
            _warm_up, *rounds = ([subject.measure(name) for subject in subjects] for _ in range(4))
            for nokv, results in zip(args.nokv, zip(*rounds, strict=True), strict=True):
                total, busiest = (statistics.median(column) for column in zip(*results, strict=True))
                print(f"{name:7}{total:9.0f} µs in all, {busiest:7.0f} at the busiest node  {nokv}", flush=True)


if __name__ == "__main__":
    main()
