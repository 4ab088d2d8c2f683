#!/usr/bin/env python3
"""Measures the cost of data that is much larger than memory, and prints a Markdown table.

The data goes to TMPDIR, which must be on a disk. Exits with 1 if a server dies or a command fails.
"""

import argparse
import contextlib
import functools
import itertools
import random
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from subprocess import SubprocessError

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import tsv
import workloads
from disk_load import KEY, KEY_BYTES, Writer, disk_bytes, drop_page_cache, json_values, random_keys, settle, usage
from measure import Target, measure
from memory_cap import MIB, MemoryCap, heap_mib, sampling
from resp import Failure, ReplyError, TextClient
from run import program
from servers import Cluster, RedisServer, unwind_on_sigterm

Rows = Iterator[tuple[str, float]]


def server_command(name: str, args: argparse.Namespace, cap: MemoryCap, db: Path) -> list[object]:
    if name == "NoKV":
        return [args.nokv, "redis", "--workdir", db, *cap.fallback_flags()]
    # Kvrocks ignores the cgroup's limit, and by default archives its WAL for replicas.
    return [
        *(args.kvrocks, "--bind", "127.0.0.1", "--dir", db, "--pidfile", db / "pid"),
        *("--rocksdb.block_cache_size", cap.mib // 5, "--rocksdb.compression", "lz4"),
        *("--rocksdb.write_buffer_size", cap.mib // 16, "--rocksdb.max_write_buffer_number", 3),
        *("--rocksdb.wal_ttl_seconds", 0, "--rocksdb.wal_size_limit_mb", 0),
    ]


def embedded(name: str, args: argparse.Namespace, stack: contextlib.ExitStack, cap: MemoryCap, folder: Path) -> Rows:
    db = folder / "db"
    server = RedisServer(stack, cap.wrap(server_command(name, args, cap, db)), folder / f"{name}.log")
    target = Target(name, server.port, [server])
    writer = Writer(server.port, args.value, json_values() if args.json else random.randbytes)
    heap = stack.enter_context(sampling(lambda: heap_mib(server.child.pid)))

    def read(keys: int) -> None:
        load = workloads.Load(args.benchmark, clients=32, pipeline=1, keys=keys, members=0, seconds=0)
        workloads.benchmark(target, load, workloads.COMMANDS["get"], args.reads, 1, keys)

    longest_ms, tenth = 0.0, max(1, args.keys // 10)
    for part, numbers in ("a tenth of the data", range(tenth)), ("all data", range(tenth, args.keys)):
        ordered = random.Random(3).sample(numbers, len(numbers)) if args.random_order else numbers
        longest_ms = max(longest_ms, measure(target, functools.partial(writer.write, ordered, 1)).bystander_ms)
        settle([server])
        # Fills the caches.
        read(numbers.stop)
        yield f"peak heap with {part}, MiB", max(heap)
    order = "random" if args.random_order else "key"
    yield f"load in {order} order: bytes written for one stored", usage(server).written_bytes / live_bytes(args)
    yield "longest `GET` of a hot key during the load, ms", longest_ms

    if cap.error:
        drop_page_cache(db)
    before = usage(server)
    read(args.keys)
    cost = usage(server) - before
    yield "cold `GET`: CPU time, µs", cost.cpu_seconds * 1e6 / args.reads
    yield "cold `GET`: KiB read", cost.read_bytes / 1024 / args.reads

    # Garbage collection starts only after the data has turned over.
    writer.write(itertools.islice(random_keys(args.keys, seed=2), args.keys), 4)
    settle([server])
    if cap.error:
        drop_page_cache(db)
    before = usage(server)
    writer.write(itertools.islice(random_keys(args.keys, seed=1), args.overwrites), 4)
    settle([server])
    cost = usage(server) - before
    yield "overwrite of a cold key: CPU time, µs", cost.cpu_seconds * 1e6 / args.overwrites
    yield "overwrite of a cold key: KiB written", cost.written_bytes / 1024 / args.overwrites
    yield "disk use after the overwrites, MiB", disk_bytes(db) / MIB

    yield from crash(name, args, server, db)
    yield "peak heap of the whole run, MiB", max(heap)


def crash(name: str, args: argparse.Namespace, server: RedisServer, db: Path) -> Rows:
    server.kill()
    drop_page_cache(db)
    server.start()
    server.wait_ready()
    with TextClient(server.port, workloads.TIMEOUT_SECONDS) as client:
        count = client.call("DBSIZE")
        yield "MiB read after `kill -9`, until `DBSIZE` answers", usage(server).read_bytes / MIB
        # The hot key is one more. Kvrocks counts only on `DBSIZE SCAN`.
        if name == "NoKV" and count != args.keys + 1:
            raise Failure(f"DBSIZE is {count} after the restart, not {args.keys + 1}")
        for number in range(0, args.keys, args.keys // 1000 + 1):
            if client.call("STRLEN", (KEY % number).decode()) != args.value:
                raise Failure(f"key {number} is missing after the restart")


def cluster(_: str, args: argparse.Namespace, stack: contextlib.ExitStack, cap: MemoryCap, folder: Path) -> Rows:
    def capped(command: Sequence[object]) -> list[object]:
        return cap.wrap([*command, "--history", f"{args.history}s", *cap.fallback_flags()])

    servers = Cluster(stack, args.nokv, folder, capped)
    servers.wait_healthy()
    nodes, writer = list(servers.nodes.values()), Writer(servers.gateway("gateway").port, args.value)
    heap = stack.enter_context(sampling(lambda: max(heap_mib(node.child.pid) for node in nodes)))

    def wait_for_gc() -> None:
        time.sleep(args.history + args.gc_seconds)
        settle(nodes)

    def space_amplification() -> float:
        history_bytes: int = writer.count_within(args.history) * (KEY_BYTES + args.value)
        return max(disk_bytes(folder / f"node{store}") for store in servers.nodes) / (live_bytes(args) + history_bytes)

    writer.write(range(args.keys), 8)
    wait_for_gc()
    yield "disk use after the load, to live data", space_amplification()

    before = {node: usage(node) for node in nodes}
    writer.write(itertools.islice(random_keys(args.keys, seed=1), args.overwrites), 1)
    wait_for_gc()
    written = max((usage(node) - old).written_bytes for node, old in before.items())
    yield f"MiB that a node writes for {args.overwrites:,} `SET`s, GC included", written / MIB

    deadline = time.monotonic() + args.seconds
    with sampling(space_amplification, 0.2) as ratios:
        numbers = itertools.takewhile(lambda _: time.monotonic() < deadline, random_keys(args.keys, seed=2))
        work = writer.write(numbers, 4)
    for node in nodes:
        node.check_running()
    yield "most disk use under scattered overwrites, to live data and history", max(ratios)
    yield f"overwrites in those {args.seconds} s, to the number of keys", work.operations / args.keys
    yield "peak heap of a node, MiB", max(heap)


def live_bytes(args: argparse.Namespace) -> int:
    return int(args.keys * (KEY_BYTES + args.value))


def cell(value: float | None) -> str:
    return "-" if value is None else f"{value:,.{2 if value < 10 else 0}f}"


def print_table(title: str, columns: Mapping[str, Mapping[str, float]]) -> None:
    if len(columns) == 2:
        ours, theirs = columns.values()
        columns = {**columns, "ratio": {row: ours[row] / theirs[row] for row in ours if theirs.get(row)}}
    print(f"| {title} | {' | '.join(columns)} |\n|---|{'---:|' * len(columns)}")
    for row in max(columns.values(), key=len):
        print(f"| {row} | {' | '.join(cell(column.get(row)) for column in columns.values())} |")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", metavar="NOKV", type=program, help="an optimized nokv")
    forms = parser.add_subparsers(required=True)
    one = forms.add_parser("embedded", help="the embedded server, then Kvrocks")
    one.set_defaults(rows=embedded)
    one.add_argument("--only", choices=["nokv", "kvrocks"], help="run one of the two servers")
    one.add_argument("--json", action="store_true", help="store JSON text instead of incompressible values")
    one.add_argument("--random-order", action="store_true", help="load in random order instead of key order")
    one.add_argument("--kvrocks", metavar="PROGRAM", default="kvrocks")
    one.add_argument("--benchmark", metavar="PROGRAM", type=program, default="valkey-benchmark")
    three = forms.add_parser("cluster", help="three nodes, and a gateway without a cap")
    three.set_defaults(rows=cluster, only="nokv")
    for form in one, three:
        form.add_argument("--tsv", metavar="FILE", type=Path, help="also write the figures to this file")
    for flag, defaults, text in [
        ("cap", {one: 128, three: 768}, "MiB of memory for each server"),
        ("keys", {one: 800_000, three: 1_000_000}, "strings that are loaded"),
        ("value", {one: 800, three: 1024}, "bytes of a value"),
        ("overwrites", {one: 1_200_000, three: 2000}, "SETs of random keys whose cost is measured"),
        ("reads", {one: 60_000}, "GETs of random keys in each warm-up and measurement"),
        ("history", {three: 8}, "GC lifetime in seconds"),
        ("gc-seconds", {three: 25}, "time after the GC lifetime in which GC and its compactions must start"),
        ("seconds", {three: 75}, "length of the scattered overwrites"),
    ]:
        for form, default in defaults.items():
            form.add_argument(f"--{flag}", metavar="N", type=int, default=default, help=f"{text} (%(default)s)")
    args = parser.parse_args()
    if args.keys < 10 or any(type(value) is int and value <= 0 for value in vars(args).values()):
        parser.error("all numbers must be positive, and --keys at least 10")
    if args.only != "nokv":
        try:
            args.kvrocks = program(args.kvrocks)
        except argparse.ArgumentTypeError as error:
            parser.error(f"{error}; use --kvrocks or --only nokv")
    return args


def main() -> int:
    args, start, failures = arguments(), time.monotonic(), []
    unwind_on_sigterm()
    # Bounds the time that the reader of the hot key waits for the interpreter lock.
    sys.setswitchinterval(0.001)
    names = [name for name in ("NoKV", "Kvrocks") if args.only in (None, name.lower())]
    columns: dict[str, dict[str, float]] = {name: {} for name in names}
    for name, column in columns.items():
        with contextlib.ExitStack() as stack:
            cap = MemoryCap(stack, args.cap)
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nokv-bench-")))
            try:
                for row, value in args.rows(name, args, stack, cap, folder):
                    column[row] = value
                    print(f"{time.monotonic() - start:4.0f} s  {name}: {row}: {cell(value)}", file=sys.stderr)
            except (Failure, ReplyError, OSError, SubprocessError) as error:
                failures.append(f"{name} FAILED: {cap.explain(error)}")
    print(f"{args.keys:,} keys with values of {args.value:,} bytes; {cap}.\n")
    print_table(f"{live_bytes(args) / MIB:,.0f} MiB of data", columns)
    if args.tsv:
        tsv.save(args.tsv, columns)
    for failure in failures:
        print(f"\n{failure}")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
