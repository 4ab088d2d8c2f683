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
# The words, and the requests of each client in one round.
COMMANDS = {
    "set": (["SET", KEY, VALUE], 100),
    "get": (["GET", KEY], 200),
    "script": (["EVAL", "return redis.call('INCR', KEYS[1])", "1", f"{KEY}:n"], 100),
    "mset": (["MSET", *[KEY, VALUE] * 4], 20),
    "mget": (["MGET", *[KEY] * 4], 50),
    "dbsize": (["DBSIZE"], 1),
}
# Regions that a command has woken hibernate within this time, which is also the period of full heartbeats.
CALM_SECONDS = 3.2


class Subject:
    """A cluster with three replicas, and separate gateways."""

    def __init__(self, stack: contextlib.ExitStack, nokv: str, args: argparse.Namespace) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nokv-bench-")))
        self.cluster = Cluster(stack, nokv, folder, nodes=args.nodes)
        self.cluster.admin("set", "replicas", "3")
        self.gateways = [self.cluster.gateway(f"gateway{n}") for n in range(args.gateways or args.nodes)]
        self.clients: int = args.clients
        with ThreadPoolExecutor(32) as pool:
            for level in range(1, args.regions.bit_length()):
                keys = [f"k{part * KEYS >> level:012}" for part in range(1, 1 << level, 2)]
                list(pool.map(lambda key: self.cluster.admin("split", key), keys))
        before = None
        while before != (
            places := [(one["stores"], one["leader"]) for one in self.cluster.admin("regions")["regions"]]
        ):
            before = places
            time.sleep(CALM_SECONDS)

    def cpu(self) -> list[float]:
        processes = [*self.cluster.nodes.values(), *self.gateways]
        # Linux's clock of a process's CPU time is exact, unlike the ticks in /proc.
        return [time.clock_gettime(~process.child.pid << 3 | 2) for process in processes]

    def measure(self, name: str) -> tuple[float, float]:
        """Microseconds for one command: of all processes, and of the busiest node."""
        words, per_client = COMMANDS[name]
        is_single = per_client == 1
        gateways = self.gateways[:1] if is_single else self.gateways
        clients = 1 if is_single else self.clients
        requests = per_client * clients * len(gateways)
        pause = CALM_SECONDS if is_single else 0

        def send(port: int) -> None:
            flags = ["-p", port, "-n", per_client * clients, "-c", clients, "-r", KEYS, "-q"]
            subprocess.run([program("redis-benchmark"), *map(str, flags), *words], check=True, capture_output=True)

        first = self.cpu()
        time.sleep(pause)
        second = self.cpu()
        with ThreadPoolExecutor(len(gateways)) as pool:
            list(pool.map(send, [gateway.port for gateway in gateways]))
        time.sleep(pause)
        spent = [(c - b - (b - a)) * 1e6 / requests for a, b, c in zip(first, second, self.cpu(), strict=True)]
        return sum(spent), max(spent[: len(self.cluster.nodes)])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", nargs="+", type=program)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--gateways", type=int, help="default: one for each node")
    parser.add_argument("--clients", type=int, default=130, help="of each gateway")
    parser.add_argument("--regions", type=int, default=64, choices=[1 << bits for bits in range(12)])
    parser.add_argument("--commands", nargs="+", choices=COMMANDS, default=["set", "get", "script"])
    args = parser.parse_args()
    unwind_on_sigterm()
    with contextlib.ExitStack() as stack:
        subjects = [Subject(stack, nokv, args) for nokv in args.nokv]
        for name in args.commands:
            _warm_up, *rounds = ([subject.measure(name) for subject in subjects] for _ in range(4))
            for nokv, results in zip(args.nokv, zip(*rounds, strict=True), strict=True):
                total, busiest = (statistics.median(column) for column in zip(*results, strict=True))
                print(f"{name:7}{total:9.0f} µs in all, {busiest:7.0f} at the busiest node  {nokv}", flush=True)


if __name__ == "__main__":
    main()
