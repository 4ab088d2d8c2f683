#!/usr/bin/env python3
"""Has a real Redis write a large dump, imports and serves it under a memory cap, and compares every key.

Redis needs about twice the dump's size in memory, and TMPDIR four times on a disk. Exits with 1 if a process dies or
a key differs.
"""

import argparse
import itertools
import os
import random
import shutil
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "redis/move"))

import dataset
from dataset import DATABASES, DAY_MS, Command, Contents
from memory_cap import MIB, MemoryCap, heap_mib, sampling
from resp import Client, Error, Failure
from servers import Process, RedisServer, Servers, wait_for

KINDS = ["hash", "list", "set", "zset", "stream"]
# Collections with this prefix are read in pages. Each has this share of the dump.
LARGE, LARGE_SHARE = b"large:", 0.04
LARGE_ELEMENT_BYTES = 80
PAGE = 500
TIMEOUT_SECONDS = 1800


def add(kind: str, key: object, first: int, values: Sequence[bytes]) -> list[Command]:
    """Adds elements to a collection. Every tenth hash field expires."""
    pairs = [word for pair in enumerate(values, first) for word in pair]
    if kind == "hash":
        fields = [field for field in range(first, first + len(values)) if field % 10 == 0]
        expire: Command = ["HPEXPIRE", key, DAY_MS + first, "FIELDS", len(fields), *fields]
        return [["HSET", key, *pairs], *([expire] if fields else [])]
    if kind == "stream":
        return [["XADD", key, "*", "value", value] for value in values]
    return [["ZADD", key, *pairs] if kind == "zset" else ["RPUSH" if kind == "list" else "SADD", key, *values]]


def fill(client: Client, size: int, seed: int) -> None:
    """Stores at least `size` random bytes, so that the dump is no smaller."""
    rng, stored = random.Random(seed), 0

    def values(count: int, length: int) -> list[bytes]:
        nonlocal stored
        stored += count * length
        return [rng.randbytes(length) for _ in range(count)]

    # Consumer groups, HyperLogLogs, bitmaps, integer encodings and a function library.
    dataset.fill(client, keys=2000, elements=300, seed=seed)
    client.must("SET", "long", *values(1, min(4 * MIB, size // 100)))
    for kind, db in zip(KINDS, itertools.cycle(DATABASES)):
        client.must("SELECT", db)
        for first in range(0, int(size * LARGE_SHARE / LARGE_ELEMENT_BYTES), PAGE):
            dataset.run(client, add(kind, LARGE + kind.encode(), first, values(PAGE, LARGE_ELEMENT_BYTES)))
    numbers = itertools.count()
    while stored < size:
        commands: list[Command] = [["SELECT", rng.choice(DATABASES)]]
        for number in itertools.islice(numbers, 200):
            kind = rng.choice(KINDS) if number % 3 == 0 else "string"
            key = f"{kind}:{number}"
            if kind == "string":
                [length] = rng.choices([20, 300, 2000, 6000, 50_000], [25, 35, 30, 9, 1])
                commands.append(["SET", key, *values(1, length)])
            else:
                count = 200 if rng.randrange(100) == 0 else rng.randint(1, 10)
                commands += add(kind, key, number, values(count, rng.choice([10, 60, 400])))
            if number % 4 == 0:
                commands.append(["PEXPIRE", key, DAY_MS + rng.randrange(DAY_MS)])
        dataset.run(client, commands)
    # Redis deletes the keys and fields that `dataset.fill` gave a short life.
    time.sleep(dataset.BRIEF_MS / 1000 + 1)


def replies(client: Client, commands: Sequence[Command]) -> list[Any]:
    found = client.pipeline(commands)
    for command, reply in zip(commands, found, strict=True):
        if isinstance(reply, Error):
            raise Failure(f"{command[:3]}: {reply.text!r}")
    return found


def scan(client: Client, *command: object) -> Iterator[list[bytes]]:
    cursor = None
    while cursor != b"0":
        cursor, page = client.must(*command, cursor or 0, "COUNT", PAGE)
        if page:
            yield page


def field_expiries(key: bytes, pairs: Sequence[bytes]) -> Command:
    return ["HPEXPIRETIME", key, "FIELDS", len(pairs) // 2, *pairs[::2]]


def read_large(client: Client, key: bytes, kind: bytes) -> Any:
    """The length and the elements of a collection."""
    found: list[Any] = []
    if kind == b"hash":
        for page in scan(client, "HSCAN", key):
            found += zip(page[::2], page[1::2], client.must(*field_expiries(key, page)), strict=True)
        return client.must("HLEN", key), set(found)
    if kind == b"set":
        return client.must("SCARD", key), set(itertools.chain(*scan(client, "SSCAN", key)))
    if kind == b"zset":
        # The scores are distinct, and not negative.
        options = ["+inf", "WITHSCORES", "LIMIT", 0, PAGE]
        while page := client.must("ZRANGEBYSCORE", key, b"(" + found[-1] if found else 0, *options):
            found += page
        return client.must("ZCARD", key), dataset.normalized(client, key, kind, found)
    if kind == b"list":
        while page := client.must("LRANGE", key, len(found), len(found) + PAGE - 1):
            found += page
        return client.must("LLEN", key), found
    while page := client.must("XRANGE", key, b"(" + found[-1][0] if found else "-", "+", "COUNT", PAGE):
        found += page
    return client.must("XLEN", key), found


def read(client: Client, db: int, keys: Sequence[bytes]) -> Contents:
    """The type, expiry time and value of these keys."""
    heads = replies(client, [[name, key] for key in keys for name in ("TYPE", "PEXPIRETIME")])
    kinds = {key: kind.text for key, kind in zip(keys, heads[::2], strict=True)}
    small = [key for key in keys if not key.startswith(LARGE)]
    values = dict(zip(small, replies(client, [dataset.read_command(key, kinds[key]) for key in small]), strict=True))
    hashes = [key for key in small if kinds[key] == b"hash"]
    expiries = dict(zip(hashes, replies(client, [field_expiries(key, values[key]) for key in hashes]), strict=True))

    def value(key: bytes) -> Any:
        if key.startswith(LARGE):
            return read_large(client, key, kinds[key])
        if key in expiries:
            return sorted(zip(values[key][::2], values[key][1::2], expiries[key], strict=True))
        return dataset.normalized(client, key, kinds[key], values[key])

    return {(db, key): (kinds[key], expiry, value(key)) for key, expiry in zip(keys, heads[1::2], strict=True)}


def compare(source: Client, copy: Client) -> int:
    """Compares all databases and functions, and returns the number of keys."""
    total, both = 0, (source, copy)
    for db in range(16):
        for client in both:
            client.must("SELECT", db)
        expected, found = (set(itertools.chain(*scan(client, "SCAN"))) for client in both)
        if expected != found:
            raise Failure(f"database {db}: missing {list(expected - found)[:3]}, extra {list(found - expected)[:3]}")
        if (count := copy.must("DBSIZE")) != len(expected):
            raise Failure(f"database {db}: DBSIZE is {count}, not {len(expected)}")
        # In key order, NoKV reads each block once.
        keys = sorted(expected)
        for first in range(0, len(keys), PAGE):
            dataset.compare(f"database {db}", *(read(client, db, keys[first : first + PAGE]) for client in both))
        total += len(keys)
    if dataset.functions(source) != dataset.functions(copy):
        raise Failure("the function libraries differ")
    return total


def run(args: argparse.Namespace, servers: Servers, cap: MemoryCap) -> Iterator[str]:
    """Yields the result of each step."""

    def new_log(name: str) -> Path:
        (servers.folder / name).mkdir()
        return servers.folder / name / "log"

    def start(name: str, command: Sequence[object]) -> RedisServer:
        return RedisServer(servers, command, new_log(name), wait=False)

    def connect(server: RedisServer) -> Client:
        wait_for(server.answers, f"{server.folder.name} to answer", TIMEOUT_SECONDS)
        return servers.enter_context(Client(server.port, timeout=TIMEOUT_SECONDS))

    redis = start("redis", [args.redis, "--bind", "127.0.0.1", "--save", ""])
    source, dump, db = connect(redis), redis.folder / "dump.rdb", servers.folder / "db"
    fill(source, args.megabytes * 10**6, args.seed)
    source.must("SAVE")
    with dump.open("rb") as file:
        # Cached pages would stay charged to the cgroup of Redis.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    yield f"Redis {source.info('server')['redis_version']} wrote a dump of {dump.stat().st_size / 1e6:,.0f} MB"

    if args.by == "import":
        command = cap.wrap([servers.nokv, "import", "--workdir", db, "--format", "rdb", dump])
        importer = Process(servers, command, new_log("import"))
        with sampling(lambda: heap_mib(importer.child.pid)) as heap:
            if importer.child.wait():
                importer.check_running()
        yield f"`nokv import` loaded it, with a peak heap of {max(heap):.0f} MiB"
    else:
        db.mkdir()
        dump.rename(db / dump.name)
    nokv = start("nokv", cap.wrap([servers.nokv, "redis", "--workdir", db, *cap.fallback_flags()]))
    with sampling(lambda: heap_mib(nokv.child.pid)) as heap:
        copy = connect(nokv)
        heap.append(heap_mib(nokv.child.pid))
        yield f"`nokv redis` started, with a peak heap of {max(heap):.0f} MiB"
        yield f"all {compare(source, copy):,} keys are equal, with a peak heap of {max(heap):.0f} MiB"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("nokv", metavar="NOKV", help="an optimized nokv")
    parser.add_argument("--redis", metavar="PROGRAM", default="redis-server", help="Redis 7.4 or later")
    parser.add_argument("--megabytes", metavar="N", type=int, default=1000, help="minimum size of the dump")
    parser.add_argument("--cap", metavar="N", type=int, default=256, help="MiB of memory for NoKV")
    parser.add_argument(
        "--by", choices=["start", "import"], default="start", help="load at the first start, or with `nokv import`"
    )
    parser.add_argument("--seed", metavar="N", type=int, default=1, help="of the data")
    args = parser.parse_args()
    args.nokv, args.redis = (
        os.path.abspath(shutil.which(name) or parser.error(f"program not found: {name}"))
        for name in (args.nokv, args.redis)
    )
    if min(args.megabytes, args.cap) <= 0:
        parser.error("--megabytes and --cap must be positive")
    with Servers(args.nokv) as servers:
        cap, start = MemoryCap(servers, args.cap), time.monotonic()
        print(f"NoKV runs with {cap}.\n\n| step | seconds |\n|---|---:|", flush=True)
        try:
            for step in run(args, servers, cap):
                print(f"| {step} | {time.monotonic() - start:.1f} |", flush=True)
                start = time.monotonic()
        except (Failure, OSError) as error:
            print(f"\nFAILED: {cap.explain(error)}")
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
