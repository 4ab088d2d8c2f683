#!/usr/bin/env python3
"""Measures latency, CPU time and disk traffic at a fixed request rate, and prints a Markdown table.

The data goes to TMPDIR, which must be on a disk. Exits with 1 if a server dies or a command fails.
"""

import argparse
import contextlib
import itertools
import multiprocessing
import os
import random
import shlex
import statistics
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import SubprocessError

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import open_loop
import tsv
from beyond_memory import Rows, cell, live_bytes, print_table, server_command
from disk_load import Writer, disk_bytes, random_keys, settle, usage
from measure import Target
from memory_cap import MIB, MemoryCap, sampling
from resp import Client, Failure, ReplyError
from run import program
from servers import Cluster, RedisServer, unwind_on_sigterm

FORMS = ["embedded", "cluster"]
PEERS = {"kvrocks": "kvrocks", "valkey": "valkey-server"}
QUANTILES = {"p50": 0.5, "p99": 0.99, "p99.9": 0.999, "longest": 1.0}


@dataclass
class Column:
    """A server under test, with the figures of its runs."""

    name: str
    kind: str
    binary: str
    runs: list[dict[str, float]] = field(default_factory=list)

    def medians(self) -> dict[str, float]:
        rows = self.runs[0] if self.runs else {}
        return {row: statistics.median(run[row] for run in self.runs) for row in rows}


@dataclass
class Reading:
    """The counters of all server processes, and the size of the largest data directory."""

    at: float
    cpu_seconds: float
    written_mib: float
    disk_mib: float

    def write_rate_since(self, old: "Reading") -> float:
        return (self.written_mib - old.written_mib) / (self.at - old.at)


def read_counters(target: Target, folder: Path) -> Reading:
    usages = [usage(process) for process in target.processes]
    return Reading(
        at=time.monotonic(),
        cpu_seconds=sum(used.cpu_seconds for used in usages),
        written_mib=sum(used.written_bytes for used in usages) / MIB,
        disk_mib=max(disk_bytes(db) for db in folder.iterdir() if db.is_dir()) / MIB,
    )


def start(
    column: Column, args: argparse.Namespace, stack: contextlib.ExitStack, cap: MemoryCap, folder: Path
) -> Target:
    def node_command(command: Sequence[object]) -> list[object]:
        return cap.wrap([*command, "--history", f"{args.history}s", *cap.fallback_flags(), *args.flags])

    if column.kind == "cluster":
        cluster = Cluster(stack, column.binary, folder, node_command)
        cluster.wait_healthy()
        gateway = cluster.gateway("gateway")
        return Target(column.name, gateway.port, [gateway, *cluster.nodes.values()])
    db = folder / "db"
    if column.kind == "embedded":
        command = cap.wrap(server_command("NoKV", argparse.Namespace(nokv=column.binary), cap, db) + args.flags)
    elif column.kind == "kvrocks":
        command = cap.wrap(server_command("Kvrocks", argparse.Namespace(kvrocks=column.binary), cap, db))
    else:
        db.mkdir()
        command = [column.binary, "--bind", "127.0.0.1", "--dir", db, "--appendonly", "yes", "--save", ""]
    server = RedisServer(stack, command, folder / "server.log")
    return Target(column.name, server.port, [server])


def prepare(target: Target, args: argparse.Namespace) -> None:
    with Client(target.port) as client:
        client.must("SET", open_loop.HOT_KEY, open_loop.HOT_VALUE)
    writer = Writer(target.port, args.value)
    writer.write(random.Random(3).sample(range(args.keys), args.keys), 1)
    # Garbage collection starts only after the data has turned over.
    writer.write(itertools.islice(random_keys(args.keys, seed=2), args.keys), 1)
    settle(target.processes)
    os.sync()


def cost_rows(each_second: Sequence[Reading], last: Reading) -> Rows:
    first = each_second[0]
    yield "CPU, cores", (last.cpu_seconds - first.cpu_seconds) / (last.at - first.at)
    mean = last.write_rate_since(first)
    yield "written, MiB/s", mean
    # The interval before `last` is shorter than a second, and would overstate a burst.
    peak = max((new.write_rate_since(old) for old, new in itertools.pairwise(each_second)), default=mean)
    yield "written in the busiest second, to the mean", peak / mean if mean else 0
    sizes = [reading.disk_mib for reading in (*each_second, last)]
    yield "disk use: mean, MiB", statistics.mean(sizes)
    yield "disk use: peak, MiB", max(sizes)
    yield "disk use: final, MiB", last.disk_mib


def measure(target: Target, args: argparse.Namespace, folder: Path) -> Rows:
    load = open_loop.Load(args.seconds, args.keys, args.value, args.gets, args.sets)
    # In its own process, the client never waits for the sampler to release the interpreter lock.
    with multiprocessing.Pool(1) as pool, sampling(lambda: read_counters(target, folder), 1) as readings:
        client = pool.apply_async(open_loop.latencies, (target.port, load))
        classes = client.get(args.seconds + 2 * open_loop.DRAIN_SECONDS_MAX)
    last = read_counters(target, folder)
    for name, latencies in classes.items():
        latencies.sort()
        for label, quantile in QUANTILES.items():
            yield f"{name}: {label}, ms", 1000 * latencies[round(quantile * (len(latencies) - 1))]
    yield from cost_rows(readings, last)


def columns_of(args: argparse.Namespace) -> list[Column]:
    columns = []
    for kind in dict.fromkeys(args.servers.split(",")):
        if kind in PEERS:
            columns.append(Column(kind.title(), kind, program(getattr(args, kind))))
        elif kind in FORMS:
            for number, binary in enumerate(args.nokv, 1):
                columns.append(Column(f"{number}: {Path(binary).name}, {kind}", kind, binary))
        else:
            raise argparse.ArgumentTypeError(f"unknown server {kind!r}; choose from {', '.join([*FORMS, *PEERS])}")
    return columns


def arguments() -> tuple[argparse.Namespace, list[Column]]:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("nokv", metavar="NOKV", nargs="+", type=program, help="optimized builds of nokv")
    add("--servers", metavar="LIST", default="embedded,kvrocks,valkey", help="may include cluster (%(default)s)")
    add("--flags", type=shlex.split, default="", help="more flags for the embedded server or the nodes")
    add("--tsv", metavar="FILE", type=Path, help="also write the medians to this file, by server and column number")
    for kind, binary in PEERS.items():
        add(f"--{kind}", metavar="PROGRAM", default=binary)
    for flag, default, text in [
        ("runs", 1, "runs of each server, in turns"),
        ("cap", 128, "MiB of memory for each server, except Valkey and the gateway"),
        ("keys", 400_000, "strings that are loaded"),
        ("value", 1000, "bytes of a value"),
        ("seconds", 45, "length of the measurement"),
        ("sets", 4000, "SETs per second"),
        ("gets", 1000, "GETs per second of the hot key, and as many of random keys"),
        ("history", 20, "GC lifetime of the cluster in seconds"),
    ]:
        add(f"--{flag}", metavar="N", type=int, default=default, help=f"{text} (%(default)s)")
    args = parser.parse_intermixed_args()
    if any(type(value) is int and value <= 0 for value in vars(args).values()):
        parser.error("all numbers must be positive")
    try:
        return args, columns_of(args)
    except argparse.ArgumentTypeError as error:
        parser.error(str(error))


def main() -> int:
    args, columns = arguments()
    unwind_on_sigterm()
    failures = []
    for run, column in itertools.product(range(1, args.runs + 1), columns):
        with contextlib.ExitStack() as stack:
            cap = MemoryCap(stack, args.cap)
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nokv-bench-")))
            try:
                target = start(column, args, stack, cap, folder)
                prepare(target, args)
                rows = dict(measure(target, args, folder))
            except (Failure, ReplyError, OSError, SubprocessError) as error:
                failures.append(f"{column.name} FAILED in run {run}: {cap.explain(error)}")
                continue
        column.runs.append(rows)
        for row, value in rows.items():
            print(f"run {run}  {column.name}: {row}: {cell(value)}", file=sys.stderr)
    print(f"{args.sets:,} `SET`s and {2 * args.gets:,} `GET`s a second for {args.seconds} s; median of {args.runs}.")
    print(f"{args.keys:,} keys with values of {args.value:,} bytes; {cap}. Valkey and gateways have no cap.\n")
    print_table(f"{live_bytes(args) / MIB:,.0f} MiB of data", {column.name: column.medians() for column in columns})
    if args.tsv:
        tsv.save(args.tsv, {f"{column.kind} {number}": column.medians() for number, column in enumerate(columns, 1)})
    for failure in failures:
        print(f"\n{failure}")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
