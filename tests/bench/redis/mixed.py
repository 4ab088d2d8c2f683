#!/usr/bin/env python3
"""Sends NoKV and Kvrocks the same mix of sizes and types, and prints their costs once the data has turned over.

Memtables and files are small, so that a few minutes bring as many compactions as hours do with the defaults.
"""

import argparse
import contextlib
import json
import random
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from beyond_memory import print_table
from disk_load import disk_bytes, usage
from memory_cap import MIB, heap_mib
from resp import Client, Error, Failure
from run import program
from servers import RedisServer, unwind_on_sigterm

Command = tuple[object, ...]
BATCH, BATCHES_PER_SECOND = 100, 20
OPTIONS = """
mem_table_bytes = "2MiB"
table_bytes = "2MiB"
wal_segment_bytes = "2MiB"
level_base_bytes = "4MiB"
value_log_segment_bytes = "8MiB"
block_cache_bytes = "16MiB"
"""
ROCKSDB = {
    "write_buffer_size": 2,
    "target_file_size_base": 4,
    "max_bytes_for_level_base": 8 * MIB,
    "block_cache_size": 16,
    "compression": "lz4",
    "max_total_wal_size": 16,
    "wal_ttl_seconds": 0,
    "wal_size_limit_mb": 0,
}


class Mix:
    """Reads and overwrites of documents, expiring cache entries and hashes, and capped lists."""

    def __init__(self, keys: int) -> None:
        self.keys, self.rng = keys, random.Random(1)
        rows = [{"order": n, "customer": self.rng.randbytes(8).hex(), "state": "open"} for n in range(50_000)]
        self.corpus = json.dumps(rows)

    def text(self, size: int) -> str:
        start = self.rng.randrange(len(self.corpus) - size)
        return self.corpus[start : start + size]

    def document(self) -> str:
        """The median is about 500 bytes, and one in 20 exceeds 5 KB."""
        return self.text(min(30_000, 50 + int(self.rng.lognormvariate(6.1, 1.45))))

    def action(self) -> list[Command]:
        key, fresh = int(self.keys * self.rng.random() ** 2), self.rng.getrandbits(48)
        match self.rng.choices(["set", "get", "cache", "hash", "list"], [8, 6, 2, 2, 1])[0]:
            case "set":
                return [("SET", f"doc:{key}", self.document())]
            case "get":
                return [("GET", f"doc:{key}")]
            case "cache":
                return [("SETEX", f"page:{fresh}", 30, self.document())]
            case "hash":
                fields = [word for n in range(self.rng.randrange(1, 20)) for word in (n, self.text(150))]
                return [("HSET", f"cart:{fresh}", *fields), ("EXPIRE", f"cart:{fresh}", 30)]
            case _:
                return [("RPUSH", f"log:{key % 500}", self.text(250)), ("LTRIM", f"log:{key % 500}", -20, -1)]


def start(args: argparse.Namespace, stack: contextlib.ExitStack, folder: Path) -> dict[str, RedisServer]:
    (options := folder / "options.toml").write_text(OPTIONS)
    tuning = [word for name, value in ROCKSDB.items() for word in (f"--rocksdb.{name}", value)]
    places = ["--bind", "127.0.0.1", "--dir", folder / "Kvrocks", "--pidfile", folder / "pid"]
    commands = {
        "NoKV": [args.nokv, "redis", "--workdir", folder / "NoKV", "--nokv-options", options],
        "Kvrocks": [args.kvrocks, *places, *tuning],
    }
    return {name: RedisServer(stack, command, folder / f"{name}.log") for name, command in commands.items()}


def send(clients: list[Client], commands: list[Command]) -> int:
    ours, theirs = (client.pipeline(commands) for client in clients)
    if ours != theirs or any(isinstance(reply, Error) for reply in ours):
        raise Failure("a command failed, or the servers' replies differ")
    return len(commands)


def run_second(clients: list[Client], mix: Mix) -> int:
    count = 0
    for _ in range(BATCHES_PER_SECOND):
        end = time.monotonic() + 1 / BATCHES_PER_SECOND
        count += send(clients, [command for _ in range(BATCH) for command in mix.action()])
        time.sleep(max(0, end - time.monotonic()))
    return count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", metavar="NOKV", type=program, help="an optimized nokv")
    parser.add_argument("--kvrocks", metavar="PROGRAM", type=program, default="kvrocks")
    parser.add_argument("--keys", type=int, default=30_000, help="documents (%(default)s)")
    parser.add_argument("--seconds", type=int, default=90, help="of the warm-up, and of the measurement (%(default)s)")
    args = parser.parse_args()
    if min(args.keys, args.seconds) < 1:
        parser.error("all numbers must be positive")
    unwind_on_sigterm()
    with tempfile.TemporaryDirectory(prefix="nokv-bench-") as folder, contextlib.ExitStack() as stack:
        servers, mix = start(args, stack, Path(folder)), Mix(args.keys)
        clients = [stack.enter_context(Client(server.port)) for server in servers.values()]
        for first in range(0, args.keys, BATCH):
            send(clients, [("SET", f"doc:{first + n}", mix.document()) for n in range(BATCH)])
        for _ in range(args.seconds):
            run_second(clients, mix)
        before, count = {name: usage(server) for name, server in servers.items()}, 0
        columns: dict[str, dict[str, float]] = {name: {} for name in servers}
        for _ in range(args.seconds):
            count += run_second(clients, mix)
            for name, server in servers.items():
                cost, column = usage(server) - before[name], columns[name]
                column["CPU time per command, µs"] = cost.cpu_seconds * 1e6 / count
                column["KiB written per command"] = cost.written_bytes / 1024 / count
                disk, heap = disk_bytes(Path(folder, name)) / MIB, heap_mib(server.child.pid)
                for row, now in ("Peak disk use, MiB", disk), ("Peak heap, MiB", heap):
                    column[row] = max(now, column.get(row, 0))
    print_table(f"{count:,} commands", columns)


if __name__ == "__main__":
    main()
