#!/usr/bin/env python3
"""Measures a master and its replica with more data than memory, and prints a Markdown table.

The data goes to TMPDIR, which must be on a disk. Exits with 1 if a step fails or the copies differ.
"""

import argparse
import contextlib
import random
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from subprocess import SubprocessError

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import tsv
from beyond_memory import Rows, cell, live_bytes, print_table, server_command
from disk_load import KEY, PIPELINE, Writer, settle
from fixed_rate import Column, columns_of
from memory_cap import MIB, MemoryCap, heap_mib, sampling
from resp import Client, Failure, ReplyError, TextClient
from run import program
from servers import RedisServer, unwind_on_sigterm, wait_for


def start(column: Column, stack: contextlib.ExitStack, cap: MemoryCap, db: Path, *flags: str) -> RedisServer:
    name = "NoKV" if column.kind == "embedded" else "Kvrocks"
    command = server_command(name, argparse.Namespace(nokv=column.binary, kvrocks=column.binary), cap, db)
    if name == "Kvrocks":
        # A replica catches up from the WAL archive, which `server_command` turns off.
        command += ["--rocksdb.wal_ttl_seconds", 10800, "--rocksdb.wal_size_limit_mb", 16384]
    return RedisServer(stack, cap.wrap([*command, *flags]), db.with_suffix(".log"), wait=False)


def stop(server: RedisServer) -> None:
    if code := server.stop():
        raise Failure(f"{server.log.stem} exited with {code} after SIGTERM")


def full_syncs(master: RedisServer) -> float:
    """The count since the server started, or NaN if this build does not count."""
    with Client(master.port) as client:
        return float(client.info("stats").get("sync_full", "nan"))


def catch_up(master: RedisServer, replica: RedisServer, seconds: int) -> None:
    def is_current() -> bool:
        if not (master.answers() and replica.answers()):
            return False
        marker = b"%d" % time.monotonic_ns()
        with Client(master.port) as client:
            client.must("SET", "marker", marker)
        time.sleep(0.2)
        with contextlib.suppress(OSError), Client(replica.port, timeout=0.3) as client:
            return client.call("GET", "marker") == marker
        return False

    wait_for(is_current, "the replica to catch up", seconds)


@contextlib.contextmanager
def overwriting(master: RedisServer, args: argparse.Namespace) -> Iterator[list[int]]:
    """Sends the writes that are due, about once a millisecond. Yields the growing list of their running totals."""
    began = time.monotonic()
    total = 0

    def send_due() -> int:
        nonlocal total
        due = int((time.monotonic() - began) * args.sets) - total
        numbers = random.choices(range(args.keys), k=min(due, PIPELINE))
        replies = client.pipeline([("SET", KEY % number, random.randbytes(args.value)) for number in numbers])
        total += len(replies)
        return total

    with TextClient(master.port) as client, sampling(send_due, 0.001) as totals:
        yield totals


def write_costs(master: RedisServer, replica: RedisServer, totals: list[int], args: argparse.Namespace) -> Rows:
    began = time.monotonic()
    first = totals[-1]
    before = {server: server.cpu_seconds() for server in (master, replica)}
    time.sleep(args.seconds)
    # A replica that lags has not yet paid for all writes.
    catch_up(master, replica, args.timeout)
    writes = totals[-1] - first
    yield "writes per second", writes / (time.monotonic() - began)
    for server, old in before.items():
        yield f"{server.log.stem}: CPU time per write, µs", (server.cpu_seconds() - old) * 1e6 / max(writes, 1)


def restart_and_swap(master: RedisServer, replica: RedisServer, seconds: int) -> Rows:
    before = full_syncs(master)
    for server, earlier in (replica, before), (master, 0):
        stop(server)
        server.start()
        catch_up(master, replica, seconds)
        yield f"full syncs: restart of the {server.log.stem}", full_syncs(master) - earlier
    stop(master)
    with Client(replica.port) as client:
        client.must("REPLICAOF", "NO", "ONE")
    master.command += ["--replicaof", f"127.0.0.1 {replica.port}"]
    master.start()
    catch_up(replica, master, seconds)
    yield "full syncs: swap of roles", full_syncs(replica)


def compare(master: RedisServer, replica: RedisServer, keys: int) -> None:
    with Client(master.port) as one, Client(replica.port) as other:
        if one.must("DBSIZE") != other.must("DBSIZE"):
            raise Failure("DBSIZE differs")
        for first in range(0, keys, PIPELINE):
            names = [KEY % number for number in range(first, min(first + PIPELINE, keys))]
            for name, ours, theirs in zip(names, one.must("MGET", *names), other.must("MGET", *names), strict=True):
                if ours is None or ours != theirs:
                    raise Failure(f"{name.decode()} differs or is missing")


def measure(column: Column, args: argparse.Namespace, stack: contextlib.ExitStack, cap: MemoryCap, swap: bool) -> Rows:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nokv-bench-")))
    master = start(column, stack, cap, folder / "master")
    master.wait_ready()
    Writer(master.port, args.value).write(range(args.keys), 1)
    settle([master])
    with contextlib.ExitStack() as load:
        if not args.attach_first:
            totals = load.enter_context(overwriting(master, args))
        began = time.monotonic()
        spent_on_load = master.cpu_seconds()
        replica = start(column, stack, cap, folder / "replica", "--slaveof", f"127.0.0.1 {master.port}")
        heaps = load.enter_context(sampling(lambda: (heap_mib(master.child.pid), heap_mib(replica.child.pid))))
        catch_up(master, replica, args.timeout)
        yield "a new replica catches up, s", time.monotonic() - began
        if args.attach_first:
            settle([master, replica])
            yield "full sync: CPU time of both, s", master.cpu_seconds() - spent_on_load + replica.cpu_seconds()
            totals = load.enter_context(overwriting(master, args))
        yield from write_costs(master, replica, totals, args)
    yield "master: peak heap, MiB", max(heap for heap, _ in heaps)
    yield "replica: peak heap, MiB", max(heap for _, heap in heaps)
    yield "full syncs: new replica", full_syncs(master)
    if swap:
        yield from restart_and_swap(master, replica, args.timeout)
        compare(master, replica, args.keys)
        yield "equal keys", args.keys


def arguments() -> tuple[argparse.Namespace, list[Column]]:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("nokv", metavar="NOKV", nargs="+", type=program, help="optimized builds; only the first swaps roles")
    add("--servers", default="embedded,kvrocks", choices=["embedded", "kvrocks", "embedded,kvrocks"], metavar="LIST")
    add("--kvrocks", metavar="PROGRAM", default="kvrocks")
    add("--attach-first", action="store_true", help="sync the replica before the writes begin")
    add("--tsv", metavar="FILE", type=Path, help="also write the figures, by server and column number")
    for flag, default, text in [
        ("cap", 128, "MiB of memory for each server"),
        ("keys", 2_120_000, "strings that are loaded"),
        ("value", 1000, "bytes of a value"),
        ("sets", 3000, "SETs per second"),
        ("seconds", 20, "length of the CPU measurement"),
        ("timeout", 600, "seconds that a replica may take to catch up"),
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
    table: dict[str, dict[str, float]] = {column.name: {} for column in columns}
    failed = False
    for column in columns:
        swap = column is columns[0] and column.kind == "embedded"
        with contextlib.ExitStack() as stack:
            cap = MemoryCap(stack, args.cap)
            try:
                for row, value in measure(column, args, stack, cap, swap):
                    table[column.name][row] = value
                    print(f"{column.name}: {row}: {cell(value)}", file=sys.stderr)
            except (Failure, ReplyError, OSError, SubprocessError) as error:
                print(f"{column.name} FAILED: {cap.explain(error)}\n")
                failed = True
    print(f"{args.sets:,} `SET`s a second, from {'after' if args.attach_first else 'before'} the first sync; {cap}.\n")
    print_table(f"{live_bytes(args) / MIB:,.0f} MiB of data", table)
    if args.tsv:
        tsv.save(args.tsv, {f"{column.kind} {number}": table[column.name] for number, column in enumerate(columns, 1)})
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
