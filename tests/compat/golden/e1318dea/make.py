#!/usr/bin/env python3
"""make.py NOKV: writes the archives of this directory with that program. README.md says what they hold."""

import contextlib
import importlib
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")
packed = importlib.import_module("packed.make")
# Too large to pack, small enough for Redis to keep their order, and not in the order of their names.
NAMES = [f"{n * 37 % 100:02}-{'x' * 30}" for n in range(100)]
ORDERED = ["HGETALL ordered:hash", "HKEYS ordered:expiring", "SMEMBERS ordered:set"]
# A cluster flushes fewer keys than 4,096 one by one.
FLUSHED_KEYS = 4200


def fill(redis) -> None:
    # A gateway uses the optimized format only once it has heard from the others.
    packed.wait_for(lambda: [redis(line) for line in ("HSET probe b 1 a 1", "HKEYS probe", "DEL probe")][1] == "[b a]")
    base.fill(redis)
    pairs = " ".join(f"{name} {n}" for n, name in enumerate(NAMES))
    for line in [
        f"HSET ordered:hash {pairs}",
        f"HSET ordered:expiring {pairs}",
        f"PEXPIREAT ordered:expiring {base.FAR_MS}",
        f"SADD ordered:set {' '.join(NAMES)}",
        "HSET volatile:hash a 1 b 2",
        f"HPEXPIREAT volatile:hash {base.FAR_MS} FIELDS 1 a",
        "SELECT 2",
        f"HSET flushed:hash {pairs}",
        f"SET flushed:expiring v PXAT {base.FAR_MS}",
        *(f"MSET {base.words(prefix + '{} v', FLUSHED_KEYS // 6)}" for prefix in "abkquz"),
        "SELECT 0",
    ]:
        redis(line)


def change(redis) -> None:
    base.change(redis)
    for line in [
        f"HDEL ordered:hash {NAMES[3]} {NAMES[50]}",
        f"HSET ordered:hash {NAMES[3]} again {NAMES[4]} changed",
        f"SREM ordered:set {NAMES[0]}",
        "SADD ordered:set 0-last",
        "SELECT 2",
        "DBSIZE",
        "FLUSHDB",
        "SET a7 after-the-flush",
        "HSET flushed:hash only field",
        "SELECT 0",
    ]:
        redis(line)


def record(redis, path: str) -> None:
    base.record(redis, path)
    lines = [*ORDERED, "HPEXPIRETIME volatile:hash FIELDS 1 a"]
    for scan in "SCAN", "SSCAN set:large", "HSCAN hash:large", "ZSCAN zset:large":
        cursor = redis(f"{scan} 0 COUNT 20")[1:].split()[0]
        lines.append(f"{scan} {cursor} COUNT 1000")
    for db in 7, 2, 1, 0:
        redis(f"SELECT {db}")
        # The count includes expired keys until they are deleted.
        packed.wait_for(lambda: redis("DBSIZE") == f":{len(redis('KEYS *')[1:-1].split())}")
        lines += [f"SELECT {db}", "DBSIZE"]
    with Path(path).open("a") as out:
        for line in lines:
            print(line, redis(line), sep="\t", file=out)


def directory() -> None:
    Path("redis").mkdir()
    base.start(6380, "redis", "--workdir", "redis/db")
    fill(base.Redis(6380))
    # The first part is in tables after this, and the rest only in the log.
    packed.stop(base.running.pop())
    base.start(6380, "redis", "--workdir", "redis/db", "--sync", "always")
    redis = base.Redis(6380)
    change(redis)
    record(redis, "redis/expected.txt")
    base.kill_all()


def cluster() -> None:
    at = base.start_cluster("cluster-7")
    packed.wait_for(lambda: "cluster version 7" in base.nokv("cluster", "status", at))
    redis = base.Redis(6380)
    # The first count makes the regions keep counters.
    redis("DBSIZE")
    fill(redis)
    change(redis)
    record(redis, "cluster-7/expected.txt")
    base.kill_all()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            directory()
            cluster()
        finally:
            base.kill_all()
        for name in "redis", "cluster-7":
            base.pack(name, HERE)
