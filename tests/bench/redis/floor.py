#!/usr/bin/env python3
"""CPU time of GET and SET on three nodes, at a follower's gateway, beside the least that three replicas must do.

All servers run at once and take turns, so that a noisy moment affects them alike. Needs valkey-benchmark.
"""

import argparse
import contextlib
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from measure import Target
from run import program
from servers import Cluster, Process, cpu_seconds, free_port, settle, unwind_on_sigterm

KEYS = 100_000
COMMANDS = {"GET": ["GET", "k:__rand_int__"], "SET": ["SET", "k:__rand_int__", "v" * 100]}
# The title, the clients, the commands in a pipeline, and the commands of one turn.
LOADS = [("one client", 1, 1, 600), ("50 clients", 50, 1, 16_000), ("50 clients, pipelines of 16", 50, 16, 64_000)]


def microseconds(target: Target, words: list[str], clients: int, depth: int, count: int, *flags: str) -> float:
    """Sends `count` commands, and returns the CPU time of all processes for each."""
    sizes = ["-p", target.port, "-c", clients, "-P", depth, "-n", count, "-r", KEYS]
    before = cpu_seconds(target.processes)
    subprocess.run([program("valkey-benchmark"), *map(str, sizes), *flags, *words], check=True, capture_output=True)
    return (cpu_seconds(target.processes) - before) / count * 1e6


def start(stack: contextlib.ExitStack, floor: str, programs: list[str]) -> list[Target]:
    root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nokv-bench-")))
    port = free_port()
    model = Process(stack, [floor, root, "--port", port], root / "floor.out")
    model.find("(ready)")
    targets = [Target("floor", port, [model])]
    for number, nokv in enumerate(programs):
        folder = root / str(number)
        folder.mkdir()
        cluster = Cluster(stack, nokv, folder, has_gateways=True)
        targets.append(Target(Path(nokv).name, cluster.follower_port(), list(cluster.nodes.values())))

    for target in targets:
        microseconds(target, COMMANDS["SET"], 8, 100, KEYS, "--sequential")
        settle(target.processes, 1, 60)
    return targets


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("floor", metavar="FLOOR", type=program, help="the built example `floor`")
    parser.add_argument("programs", metavar="NOKV", nargs="+", type=program, help="an optimized nokv")
    parser.add_argument("--turns", type=int, default=9, help="of each server in each row (%(default)s)")
    args = parser.parse_args()
    unwind_on_sigterm()

    with contextlib.ExitStack() as stack:
        targets = start(stack, args.floor, args.programs)
        print("Median CPU µs for a command, and the median ratio to the floor:", *(target.name for target in targets))
        for name, words in COMMANDS.items():
            for title, *sizes in LOADS:
                turns = [[microseconds(target, words, *sizes) for target in targets] for _ in range(args.turns)]
                cells = [
                    f"{statistics.median(turn[at] for turn in turns):8.1f}"
                    f" ({statistics.median(turn[at] / turn[0] for turn in turns):.1f})"
                    for at in range(len(targets))
                ]
                print(f"{name}, {title:30}", *cells, flush=True)


if __name__ == "__main__":
    main()
