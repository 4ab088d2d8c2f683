#!/usr/bin/env python3
"""Measures how the CPU time of Redis commands grows at ten times the size, and after ten times the churn.

Prints a Markdown table. Exits with 1 if a cost grows more than Redis documents, unless the manual lists it.
"""

import argparse
import contextlib
import itertools
import os
import random
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from expiry import pipeline
from families import FAMILIES, Family, Probe
from resp import Failure, ReplyError, TextClient, encode
from servers import Cluster, Process, RedisServer, cpu_seconds, settle, unwind_on_sigterm

PIPELINE = 200
# A probe ends after so many calls, or after so much CPU time and at least three calls.
CALLS = 200
PROBE_SECONDS = 0.1
# The largest ratio that counts as constant or logarithmic, and as linear. An LSM tree's shape varies by this much.
FLAT_MAX = 3
LINEAR_MAX = 30


@dataclass
class Cost:
    """CPU time in microseconds."""

    first: float
    mean: float


def commands(template: str, size: int, i: int = 0, **more: int) -> list[bytes]:
    text = template.format(n=size, i=i, j=i + size, down=999_999_999 - i, **more)
    return [encode(command.split()) for command in text.split(";") if command]


class Database:
    """A new server or cluster with the data of one family."""

    def __init__(self, client: TextClient, processes: Sequence[Process], family: Family, size: int) -> None:
        self.client, self.processes, self.family, self.size = client, processes, family, size
        self.churned = 0
        self.calls = itertools.count()
        self.random = random.Random(1)
        self.repeat(family.setup, [0])
        self.repeat(family.fill, range(size))

    def repeat(self, template: str, numbers: Iterable[int]) -> None:
        each = (command for i in numbers for command in commands(template, self.size, i))
        while batch := list(itertools.islice(each, PIPELINE)):
            pipeline(self.client, batch)

    def churn(self, rounds: int) -> None:
        self.repeat(self.family.churn, range(rounds))
        self.churned = rounds

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.processes)

    def settle(self) -> None:
        settle(self.processes, 0.05, 5)

    def call(self, probe: Probe) -> None:
        rank = self.random.randrange(self.size)
        for command in commands(probe.commands, self.size, next(self.calls), k=rank, r=self.churned + rank):
            pipeline(self.client, [command])

    def cost(self, probe: Probe) -> Cost:
        self.settle()
        start = self.cpu_seconds()
        self.call(probe)
        warm, calls = self.cpu_seconds(), 0
        while calls < 3 or (calls < CALLS and self.cpu_seconds() - warm < PROBE_SECONDS):
            self.call(probe)
            calls += 1
        return Cost((warm - start) * 1e6, (self.cpu_seconds() - warm) / calls * 1e6)


@contextlib.contextmanager
def database(nokv: str, is_cluster: bool, family: Family, size: int) -> Iterator[Database]:
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        nodes: list[Process] = []
        if is_cluster:
            cluster = Cluster(stack, nokv, folder)
            server, nodes = cluster.gateway("gateway"), list(cluster.nodes.values())
            cluster.wait_healthy()
        else:
            server = RedisServer(stack, [nokv, "redis", "--workdir", folder / "db"], folder / "server.log")
        yield Database(stack.enter_context(TextClient(server.port)), [server, *nodes], family, size)


def measure(args: argparse.Namespace, family: Family, size_factor: int, churn_factor: int) -> list[Cost]:
    with database(args.nokv, args.cluster, family, max(args.size // family.divisor, 1) * size_factor) as data:
        data.churn(args.churn // family.divisor * churn_factor)
        return [data.cost(probe) for probe in family.probes]


def title(probe: Probe) -> str:
    keywords = (" ".join(filter(str.isupper, command.split())) for command in probe.commands.split(";"))
    return ", ".join(f"`{words}`" for words in keywords)


def row(name: str, probe: Probe, costs: Sequence[Cost]) -> tuple[str, bool]:
    """The line of the table, and whether the cost grows too much."""
    small, large, used, worn = costs
    by_size, by_churn = large.mean / small.mean, worn.mean / used.mean
    size_max = LINEAR_MAX if probe.redis.startswith("N") or probe.is_listed else FLAT_MAX
    grows = by_size > size_max or by_churn > FLAT_MAX
    note = "**grows**" if grows else "listed in the manual" if probe.is_listed and by_size > FLAT_MAX else ""
    cells = [name, title(probe), f"O({probe.redis})", f"{small.mean:.0f}", f"{by_size:.1f}", f"{by_churn:.1f}"]
    return f"| {' | '.join(cells)} | {max(large.first, worn.first) / 1000:.1f} | {note} |", grows


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", type=os.path.abspath, help="the program")
    parser.add_argument("families", nargs="*", help=f"all by default: {', '.join(FAMILIES)}")
    parser.add_argument("--size", type=int, default=5000, help="the smaller number of keys or elements")
    parser.add_argument("--churn", type=int, default=5000, help="the smaller number of removals and insertions")
    parser.add_argument("--cluster", action="store_true", help="measure three nodes and a gateway")
    args = parser.parse_args()
    if unknown := set(args.families) - set(FAMILIES):
        parser.error(f"no such family: {', '.join(sorted(unknown))}")
    unwind_on_sigterm()
    print("| family | commands | Redis | CPU µs | 10× size | 10× churn | first call at 10×, ms | |")
    print("|---|---|---|--:|--:|--:|--:|---|")
    failed = False
    for name in args.families or FAMILIES:
        family = FAMILIES[name]
        try:
            runs = [measure(args, family, *factors) for factors in ((1, 0), (10, 0), (1, 1), (1, 10))]
        except ReplyError as error:
            print(f"| {name} | | | | | | | **failed**: {error} |", flush=True)
            failed = True
            continue
        for probe, *costs in zip(family.probes, *runs, strict=True):
            line, grows = row(name, probe, costs)
            print(line, flush=True)
            failed |= grows
    return int(failed)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(str(failure))
