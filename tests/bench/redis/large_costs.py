#!/usr/bin/env python3
"""CPU time of commands on three nodes: with 100,000 keys, and after gigabytes have been loaded.

It takes the flags of large_cluster.py, and needs valkey-benchmark.
"""

import contextlib
import subprocess

from large_cluster import Run, arguments
from run import program
from servers import cpu_seconds, settle, unwind_on_sigterm

SMALL_KEYS = 100_000
CLIENTS = 50
OLD_KEY = "k:__rand_int__"
NEW_PAIR = [f"{OLD_KEY}:small", "v" * 100]


def report(run: Run, keys: int) -> None:
    """Prints the microseconds of all processes for one command, on random ones of `keys`."""
    processes = [run.gateway, *run.cluster.nodes.values()]
    workloads = [
        ("GET", 160_000, 16, ["GET", OLD_KEY]),
        ("SET of a new key", 160_000, 16, ["SET", *NEW_PAIR]),
        ("MSET of 4", 20_000, 1, ["MSET", *NEW_PAIR * 4]),
        ("overwrite", 80_000, 16, ["SET", OLD_KEY, "v" * run.args.value]),
    ]
    for name, requests, depth, words in workloads:
        settle(processes, 2, 120)
        before = cpu_seconds(processes)
        flags = ["-p", run.gateway.port, "-c", CLIENTS, "-P", depth, "-n", requests, "-r", keys, "-q"]
        subprocess.run([program("valkey-benchmark"), *map(str, flags), *words], check=True, capture_output=True)
        run.say(f"{keys} keys, {name}: {(cpu_seconds(processes) - before) / requests * 1e6:.0f} µs")


def main() -> None:
    unwind_on_sigterm()
    with contextlib.ExitStack() as stack:
        run = Run(stack, arguments())
        run.loader.write(range(SMALL_KEYS))
        report(run, SMALL_KEYS)
        with run.phase(f"load {run.keys} keys"):
            run.load()
        report(run, run.keys)


if __name__ == "__main__":
    main()
