#!/usr/bin/env python3
"""Ranks the shapes of all Redis commands by their CPU time, as a ratio to Valkey's, at a small and a large size.

Prints a Markdown table, the worst shape first. Exits with 1 if a command has no shape.
"""

import argparse
import contextlib
import hashlib
import itertools
import os
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import tsv
from resp import Client, Error, Failure
from servers import Cluster, Process, RedisServer, cpu_seconds, settle, unwind_on_sigterm
from shapes import GROUPS, LIBRARY, SCRIPT, UNMEASURED

SIZES = (20, 5000)
BYTES_PER_ELEMENT = 100
PIPELINE_MAX = 32
# A measurement ends after this much CPU time of the server, or five times as much elapsed time.
SECONDS = 0.02


class Refused(Failure):
    """The server lacks a command or an option."""


class Data:
    """The keys of one group and size on one server."""

    def __init__(self, processes: Sequence[Process], client: Client, group: str, size: int) -> None:
        self.processes, self.client, self.size = processes, client, size
        self.random = random.Random(1)
        self.calls = itertools.count(2 * size)
        self.keys = {name: f"{group}:{size}:{name}" for name in "abt"}
        self.constants = {
            "{text}": self.random.randbytes(size * BYTES_PER_ELEMENT // 2).hex().encode(),
            "{script}": SCRIPT.encode(),
            "{sha}": hashlib.sha1(SCRIPT.encode()).hexdigest().encode(),
        }

    def fill(self, setup: str, fill: str) -> None:
        self.run(self.commands(setup, 0))
        for first in range(0, self.size, 100):
            ranks = range(first, min(first + 100, self.size))
            self.run([command for k in ranks for command in self.commands(fill, k)])
        self.constants["{dump}"] = self.client.call("DUMP", self.keys["a"])

    def commands(self, template: str, k: int) -> list[list[object]]:
        byte = self.random.randrange(self.size * BYTES_PER_ELEMENT)
        values = dict(self.keys, n=self.size, k=k, j=k + self.size // 2, i=next(self.calls), byte=byte, bit=8 * byte)
        return [
            [self.constants.get(word) or word.format(**values) for word in command.split()]
            for command in template.split(";")
            if command
        ]

    def run(self, commands: Sequence[Sequence[object]]) -> None:
        for command, reply in zip(commands, self.client.pipeline(commands), strict=True):
            if isinstance(reply, Error):
                raise Refused(f"{command[0]}: {reply.text.decode()}")

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.processes)

    def repeat(self, shape: str, seconds: float) -> int:
        """Runs the shape in growing pipelines, and returns how often."""
        start, deadline = self.cpu_seconds(), time.monotonic() + 5 * seconds
        rounds = 0
        while rounds < 3 or (self.cpu_seconds() - start < seconds and time.monotonic() < deadline):
            # A pipeline of whole strings could fill both directions of the connection.
            depth = 1 if "{text}" in shape else min(rounds + 1, PIPELINE_MAX)
            ranks = [self.random.randrange(self.size) for _ in range(depth)]
            self.run([command for k in ranks for command in self.commands(shape, k)])
            rounds += depth
        return rounds

    def cost_us(self, shape: str) -> float:
        """The CPU time of all threads for one run of the shape, with the background work that follows."""
        self.client.must("DEL", self.keys["t"])
        self.repeat(shape, SECONDS / 4)
        start = self.cpu_seconds()
        rounds = self.repeat(shape, SECONDS)
        settle(self.processes, 0.01, 2)
        return (self.cpu_seconds() - start) / rounds * 1e6


@dataclass
class Row:
    shape: str
    size: int
    ours_us: float
    # None if the peer lacks the shape.
    peer_us: float | None

    @property
    def ratio(self) -> float:
        return self.ours_us / self.peer_us if self.peer_us else 0

    def __str__(self) -> str:
        peer = f"{self.peer_us:.1f} | {self.ratio:.1f}" if self.peer_us else "- | -"
        return f"| `{self.shape}` | {self.size} | {self.ours_us:.1f} | {peer} |"


def shapes_of(group: str) -> list[str]:
    return [line.strip() for line in GROUPS[group].shapes.splitlines()]


def commands_without_shape(client: Client) -> list[str]:
    shapes = (shape for group in GROUPS for shape in shapes_of(group))
    measured = {command.split()[0].lower() for shape in shapes for command in shape.split(";")}
    known = {name.decode().split("|")[0] for name in client.must("COMMAND", "LIST")}
    return sorted(name for name in known - measured - UNMEASURED if not name.startswith("nokv"))


def load(processes: Sequence[Process], client: Client, groups: Sequence[str]) -> dict[tuple[str, int], Data]:
    """Leaves out the groups that the server lacks."""
    client.must("SCRIPT", "LOAD", SCRIPT)
    client.must("FUNCTION", "LOAD", LIBRARY)
    loaded = {}
    for name in groups:
        group = GROUPS[name]
        for size in SIZES if group.setup or group.fill else SIZES[:1]:
            with contextlib.suppress(Refused):
                data = Data(processes, client, name, size)
                data.fill(group.setup, group.fill)
                loaded[name, size] = data
    return loaded


def measure(ours: Data, peer: Data | None, shape: str) -> Row:
    row = Row(shape, ours.size, ours.cost_us(shape), None)
    if peer:
        with contextlib.suppress(Refused):
            row.peer_us = peer.cost_us(shape)
    return row


def report(rows: list[Row]) -> None:
    print("| shape | size | NoKV, µs | Valkey, µs | ratio |\n|---|---:|---:|---:|---:|")
    print(*sorted(rows, key=lambda row: -row.ratio), sep="\n")
    if ratios := [row.ratio for row in rows if row.peer_us]:
        above = sum(ratio > 5 for ratio in ratios)
        print(f"\ngeometric mean of {len(ratios)} ratios: {statistics.geometric_mean(ratios):.2f}; above 5: {above}")


def summary(rows: list[Row]) -> tsv.Figures:
    """The geometric mean of the shapes that both servers have, and the shape with the highest ratio."""
    worst = max(rows, key=lambda row: row.ratio)
    ours, theirs = zip(*((row.ours_us, row.peer_us) for row in rows if row.peer_us), strict=True)
    return {
        "nokv": {"mean": statistics.geometric_mean(ours), "worst": worst.ours_us},
        "valkey": {"mean": statistics.geometric_mean(theirs), "worst": worst.peer_us or 0},
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", metavar="NOKV", type=os.path.abspath, help="an optimized nokv")
    parser.add_argument("groups", metavar="GROUP", nargs="*", help="default: all of " + " ".join(GROUPS))
    parser.add_argument("--peer", metavar="PROGRAM", default="valkey-server", help="valkey-server or redis-server")
    parser.add_argument("--cluster", action="store_true", help="measure three nodes, at a follower's gateway")
    parser.add_argument("--tsv", metavar="FILE", type=Path, help="also write the mean and the worst shape, in µs")
    args = parser.parse_intermixed_args()
    groups = args.groups or list(GROUPS)
    if unknown := set(groups) - set(GROUPS):
        parser.error(f"unknown groups: {' '.join(sorted(unknown))}")
    unwind_on_sigterm()

    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        if args.cluster:
            cluster = Cluster(stack, args.nokv, folder, has_gateways=True)
            port = cluster.follower_port()
            processes = list(cluster.nodes.values())
        else:
            server = RedisServer(stack, [args.nokv, "redis", "--workdir", folder / "db"], folder / "nokv.log")
            port = server.port
            processes = [server]
        options = "--bind 127.0.0.1 --appendonly yes --auto-aof-rewrite-percentage 0".split()
        valkey = RedisServer(stack, [args.peer, *options, "--save", "", "--dir", folder], folder / "peer.log")
        client = stack.enter_context(Client(port))
        if missing := commands_without_shape(client):
            raise SystemExit(f"commands without a shape: {' '.join(missing)}")

        ours = load(processes, client, groups)
        if lacking := set(groups) - {group for group, _ in ours}:
            raise SystemExit(f"NoKV refused the data of: {' '.join(sorted(lacking))}")
        peers = load([valkey], stack.enter_context(Client(valkey.port)), groups)
        # A checkpoint moves the data from the memtable to tables, where most of a server's data lies.
        if not args.cluster:
            client.must("NOKV-CHECKPOINT", folder / "checkpoint")

        rows = [measure(ours[key], peers.get(key), shape) for key in ours for shape in shapes_of(key[0])]

    report(rows)
    if args.tsv:
        tsv.save(args.tsv, summary(rows))


if __name__ == "__main__":
    main()
