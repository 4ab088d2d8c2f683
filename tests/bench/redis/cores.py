#!/usr/bin/env python3
"""Measures GETs and SETs per second of NoKV and Kvrocks, for each number of threads.

All servers of one table run in turns. The clients need cores too, so leave them about half of the machine.
"""

import argparse
import contextlib
import csv
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from beyond_memory import print_table, server_command
from disk_load import Writer, settle
from memory_cap import MemoryCap
from run import program
from servers import RedisServer, unwind_on_sigterm

HOT_KEYS, VALUE_BYTES = 2000, 1000
CORES = os.cpu_count() or 1
SETTINGS = {"NoKV": "--io-threads", "Kvrocks": "--workers"}


def start(args: argparse.Namespace, stack: contextlib.ExitStack, cap: MemoryCap, name: str, count: int) -> RedisServer:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nokv-bench-")))
    command = [*server_command(name, args, cap, folder / "db"), SETTINGS[name], count]
    server = RedisServer(stack, cap.wrap(command), folder / "log")
    Writer(server.port, VALUE_BYTES).write(range(args.keys), 1)
    settle([server])
    return server


def rate(args: argparse.Namespace, server: RedisServer, command: list[str], keys: int, clients: int) -> float:
    requests = args.requests if clients > 1 else args.requests // 10 + 1
    threads = ["--threads", CORES // 2] if CORES >= 4 and clients > 1 else []
    flags = ["-h", "127.0.0.1", "-p", server.port, "-c", clients, "-n", requests, "-r", keys, "--csv", *threads]
    output = subprocess.check_output([args.benchmark, *map(str, flags), *command], text=True, stderr=subprocess.DEVNULL)
    server.check_running()
    return float(next(csv.DictReader(output.splitlines()))["rps"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", metavar="NOKV", type=program, help="an optimized nokv")
    parser.add_argument("--kvrocks", metavar="PROGRAM", type=program, default="kvrocks")
    parser.add_argument("--benchmark", metavar="PROGRAM", type=program, default="valkey-benchmark")
    counts = [count for count in (1, 2, 4, 8, 16) if count <= max(2, CORES // 2)]
    parser.add_argument("--threads", type=int, nargs="+", default=counts, help="%(default)s")
    parser.add_argument("--cap", type=int, default=128, help="MiB of memory for each server (%(default)s)")
    parser.add_argument("--keys", type=int, default=500_000, help="values of 1,000 bytes (%(default)s)")
    parser.add_argument("--clients", type=int, default=25 * CORES, help="%(default)s")
    parser.add_argument("--requests", type=int, default=15_000 * CORES, help="in each round (%(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="after one to warm up (%(default)s)")
    args = parser.parse_args()
    if min(*args.threads, args.cap, args.keys, args.clients, args.requests, args.rounds) < 1:
        parser.error("all numbers must be positive")
    unwind_on_sigterm()
    get = ["GET", "k:__rand_int__"]
    workloads = {
        "Cold `GET`": (get, args.keys, args.clients),
        "Hot `GET`": (get, HOT_KEYS, args.clients),
        "Hot `GET`, one client": (get, HOT_KEYS, 1),
        "Hot `SET`": (["SET", "k:__rand_int__", "v" * 100], HOT_KEYS, args.clients),
    }
    with contextlib.ExitStack() as stack:
        cap = MemoryCap(stack, args.cap)
        servers = {f"{name}, {n}": start(args, stack, cap, name, n) for name in SETTINGS for n in args.threads}
        columns: dict[str, dict[str, float]] = {name: {} for name in servers}
        for row, load in workloads.items():
            rounds = [{name: rate(args, of, *load) for name, of in servers.items()} for _ in range(args.rounds + 1)]
            for name, column in columns.items():
                column[row] = statistics.median(rates[name] for rates in rounds[1:])
    print_table(f"Commands per second by threads, on {CORES} cores, with {cap}", columns)


if __name__ == "__main__":
    main()
