#!/usr/bin/env python3
"""Measures NoKV's Redis server beside Valkey, in alternating runs of what applications send.

ROWS:
  table                the default: transactions, scripts, 16 regions, BullMQ, leaderboard, SUNIONSTORE, cold reads
  embedded             all command workloads on an embedded server; neither side syncs each write
  cluster              the same on three nodes, at a follower's gateway, against one Valkey that syncs every write
  embedded:get,set     selected workloads; likewise cluster:multi,bullmq
  cold                 cold GETs on a slow disk; needs the example cold_reads
"""

import argparse
import contextlib
import itertools
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import tsv
import workloads
from measure import Sample, Target, summarize
from report import Table
from resp import Failure, ReplyError
from servers import Cluster, RedisServer, unwind_on_sigterm


@dataclass
class Group:
    """Workloads that share a table. Consecutive groups with the same form and regions share their servers."""

    form: str
    names: Sequence[str]
    regions: int = 1
    pipeline: int = 1


TABLE = [
    Group("cluster", ["set", "multi", "script", "bullmq", "leaderboard"]),
    Group("cluster", ["mget", "mset"], regions=16),
    Group("cluster", ["get", "set"], regions=16, pipeline=16),
    Group("embedded", ["sunionstore"]),
]


def program(name: str) -> str:
    path = shutil.which(name)
    if path is None:
        raise argparse.ArgumentTypeError(f"program not found: {name}")
    return os.path.abspath(path)


def arguments() -> tuple[argparse.Namespace, list[Group]]:
    known = [*workloads.COMMANDS, *workloads.SCENARIOS]
    parser = argparse.ArgumentParser(
        description=__doc__, epilog="workloads: " + " ".join(known), formatter_class=argparse.RawTextHelpFormatter
    )
    add = parser.add_argument
    add("nokv", metavar="NOKV", type=program, help="an optimized nokv")
    add("rows", metavar="ROWS", nargs="*", default=["table"])
    add("--before", metavar="NOKV", type=program, help="a second nokv to compare with")
    add("--peer", metavar="PROGRAM", type=program, default="valkey-server", help="valkey-server or redis-server")
    add("--benchmark", metavar="PROGRAM", type=program, help="valkey-benchmark 9 (default: beside the peer)")
    add("--cold-reads", metavar="PROGRAM", type=program, help="default: examples/cold_reads beside NOKV")
    add("--config", metavar="FILE", type=os.path.abspath, help="database options of the embedded server")
    add("--tsv", metavar="FILE", type=Path, help="also write the rates, named FORM/REGIONS/PIPELINE WORKLOAD")
    add("--seconds", type=float, default=1.0, help="length of a run (%(default)s)")
    for name, default, text in [
        ("regions", 1, "regions over which the strings are split; `table` sets its own"),
        ("pipeline", 1, "commands in a pipeline; `table` sets its own"),
        ("clients", 50, "connections, or concurrent jobs"),
        ("keys", 100_000, "strings that are loaded first"),
        ("members", 1_000_000, "size of the union"),
        ("rounds", 1, "runs of each workload on each server"),
    ]:
        add(f"--{name}", metavar="N", type=int, default=default, help=f"{text} (%(default)s)")
    args = parser.parse_intermixed_args()
    for name in "seconds", "regions", "pipeline", "clients", "keys", "members", "rounds":
        if getattr(args, name) <= 0:
            parser.error(f"--{name} must be positive")
    beside_peer = Path(args.peer).with_name("valkey-benchmark")
    args.benchmark = args.benchmark or shutil.which(beside_peer) or shutil.which("valkey-benchmark")
    if args.benchmark is None:
        parser.error("valkey-benchmark not found: use --benchmark")

    groups = []
    for row in args.rows:
        form, _, selected = row.partition(":")
        names = selected.split(",") if selected else list(workloads.COMMANDS)
        if row == "table":
            groups += TABLE
        elif form in ("embedded", "cluster") and set(names) <= set(known):
            groups.append(Group(form, names, args.regions if form == "cluster" else 1, args.pipeline))
        elif row != "cold":
            parser.error(f"unknown rows: {row}")
    return args, groups


def start_targets(
    stack: contextlib.ExitStack, args: argparse.Namespace, form: str, regions: int, load: workloads.Load
) -> list[Target]:
    """Starts and fills each NoKV and the peer."""
    root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nokv-bench-")))
    targets = []
    for name, nokv in [("nokv", args.nokv)] + ([("before", args.before)] if args.before else []):
        folder = root / name
        folder.mkdir()
        if form == "embedded":
            config = ["--config", args.config] if args.config else []
            server = RedisServer(stack, [nokv, "redis", "--workdir", folder / "db", *config], folder / "server.log")
            targets.append(Target(name, server.port, [server]))
            workloads.fill(targets[-1], load)
            continue
        cluster = Cluster(stack, nokv, folder, has_gateways=True)
        targets.append(Target(name, cluster.follower_port(), list(cluster.nodes.values())))
        workloads.fill(targets[-1], load)
        for region in range(1, regions):
            cluster.admin("split", f"k:{region * load.keys // regions:012}")
        cluster.wait_healthy()
        # The cluster raises its version and places its leaders in the background.
        time.sleep(3)

    sync = "always" if form == "cluster" else "everysec"
    options = f"--bind 127.0.0.1 --appendonly yes --appendfsync {sync} --auto-aof-rewrite-percentage 0".split()
    server = RedisServer(stack, [args.peer, *options, "--save", "", "--dir", root], root / "peer.log")
    targets.append(Target(Path(args.peer).name.removesuffix("-server"), server.port, [server]))
    workloads.fill(targets[-1], load)
    return targets


def run_group(group: Group, targets: Sequence[Target], load: workloads.Load, rounds: int) -> Table:
    regions = f", regions: {group.regions}" if group.form == "cluster" else ""
    title = f"{group.form}{regions}, clients: {load.clients}, pipeline: {load.pipeline}"
    table = Table(title, [target.name for target in targets])
    for name in group.names:
        rows: dict[str, dict[str, list[Sample]]] = {}
        for number in range(rounds):
            # A server's background work slows the next run, so the order alternates.
            for target in reversed(targets) if number % 2 else targets:
                for row, sample in workloads.run(name, target, load).items():
                    rows.setdefault(row, {}).setdefault(target.name, []).append(sample)
        for row, samples in rows.items():
            table.add(row, [summarize(samples[target.name]) for target in targets])
    table.finish()
    return table


def add_rates(rates: tsv.Figures, group: Group, table: Table) -> None:
    for row, samples in table.rows.items():
        name = f"{group.form}/{group.regions}/{group.pipeline} {row}"
        for server, sample in zip(table.servers, samples, strict=True):
            rates.setdefault(server, {})[name] = sample.per_second


def main() -> int:
    args, groups = arguments()
    unwind_on_sigterm()
    load = workloads.Load(args.benchmark, args.clients, 1, args.keys, args.members, args.seconds)
    rates: tsv.Figures = {}
    for (form, regions), sharing in itertools.groupby(groups, lambda group: (group.form, group.regions)):
        with contextlib.ExitStack() as stack:
            targets = start_targets(stack, args, form, regions, load)
            for group in sharing:
                table = run_group(group, targets, replace(load, pipeline=group.pipeline), args.rounds)
                add_rates(rates, group, table)
    if args.tsv:
        tsv.save(args.tsv, rates)
    if {"table", "cold"} & set(args.rows):
        example = args.cold_reads or Path(args.nokv).parent / "examples" / "cold_reads"
        if not os.path.exists(example):
            print(f"\ncold reads: NOT run, {example} does not exist", file=sys.stderr)
            return 3
        print("\n" + workloads.output_of([example, 2 * args.seconds]), end="")
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failure, ReplyError, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"run.py: {error}")
