#!/usr/bin/env python3
"""make.py NOKV: writes the archives of this directory with that program. README.md says what they hold."""

import contextlib
import importlib
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")
ORDERED = ["HGETALL hash:small", "HKEYS packed:hash", "SMEMBERS packed:integers", "SMEMBERS packed:set"]


def wait_for(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


def stop(process):
    process.terminate()
    assert process.wait() == 0


def fill(redis):
    # A gateway packs collections only once it has heard from the others.
    wait_for(lambda: [redis(line) for line in ("HSET probe b 1 a 1", "HKEYS probe", "DEL probe")][1] == "[b a]")
    base.fill(redis)
    for line in [
        # This row is in the value log.
        f"HSET packed:hash {base.words('field{0} value{0}', 512)}",
        f"SADD packed:integers {base.words('-{}1', 512)}",
        "SADD packed:set z 10 a 9",
        "RPUSH packed:list a c d",
        "LINSERT packed:list BEFORE c b",
        "HSET grown a 1",
        f"PEXPIREAT grown {base.FAR_MS}",
        f"HSET grown b {'x' * 3000}",
        f"ZADD shrunk {base.words('{0} member{0}', 200)}",
        f"PEXPIREAT shrunk {base.FAR_MS}",
        "ZREMRANGEBYRANK shrunk 3 -1",
        "ZADD shrunk -1 first",
        "SELECT 1",
        f"SET chunked:text {'0123456789' * 2000}",
        f"PEXPIREAT chunked:text {base.FAR_MS}",
        "SETRANGE chunked:text 2046 across",
        # Most of its chunks are missing, and the last one is short.
        "SETRANGE chunked:old 40000 end",
        "SETRANGE chunked:old 4095 middle",
        "RENAME chunked:old chunked:sparse",
        "SELECT 0",
    ]:
        redis(line)


def change(redis):
    base.change(redis)
    redis("HDEL packed:hash field7")
    redis("SADD packed:set b")
    for line in ["SELECT 1", "APPEND chunked:text more", "SELECT 0"]:
        redis(line)


def busy_queues(redis):
    """An embedded server leaves stale rows at both ends of the list and before the stream, for up to five seconds."""
    redis(f"RPUSH stale:list {base.words('item{}', 400)}")
    redis("XGROUP CREATE stale:stream workers 0 MKSTREAM")
    for n in range(1, 321):
        redis(f"XADD stale:stream {n}-1 reading {n}")
    # No sweep comes between the removals of one transaction.
    redis("MULTI")
    for n in range(1, 16):
        redis("LPOP stale:list 20")
        redis(f"XTRIM stale:stream MAXLEN {320 - 20 * n}")
    redis("RPOP stale:list 5")
    redis("EXEC")
    for name in "ann", "bob":
        redis(f"XREADGROUP GROUP workers {name} COUNT 2 STREAMS stale:stream >")


def stale_records(path):
    """How often the log has put the record of a collection with stale rows, or deleted it."""
    return sum(log.read_bytes().count(b"stale\0\0\0\0") for log in Path(path).rglob("*.wal"))


def record(redis, path):
    base.record(redis, path)
    with open(path, "a") as out:
        for line in ["SELECT 0", *ORDERED]:
            print(line, redis(line), sep="\t", file=out)


def directory():
    os.mkdir("redis")
    base.start(6380, "redis", "--workdir", "redis/db")
    fill(base.Redis(6380))
    # The first part is in tables after this, and the rest only in the log.
    stop(base.running.pop())
    base.start(6380, "redis", "--workdir", "redis/db", "--sync", "always")
    redis = base.Redis(6380)
    change(redis)
    busy_queues(redis)
    record(redis, "redis/expected.txt")
    base.expire_while_down(redis)
    base.kill_all()
    assert stale_records("redis/db") == 2, "a sweep came before the kill: run this again"


def cluster():
    at, backups = base.start_cluster("cluster-6"), Path("backup-format-3/backups")
    backups.mkdir(parents=True)
    follower = subprocess.Popen([base.NOKV, "cluster", "backup", backups, at, "--follow"])
    base.running.append(follower)
    wait_for(lambda: any(backups.glob("changes/*.feed")))
    redis = base.Redis(6380)
    fill(redis)
    record(redis, "backup-format-3/expected-2.txt")
    base.nokv("cluster", "backup", backups, at)
    change(redis)
    record(redis, "backup-format-3/expected-3.txt")
    record(redis, "cluster-6/expected.txt")
    base.expire_while_down(redis)
    stop(follower)
    base.kill_all()
    for pattern, number in ("*.manifest", 3), ("changes/*.feed", 2):
        assert number in [json.loads(path.read_bytes().split(b"\n")[0])["format"] for path in backups.glob(pattern)]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            directory()
            cluster()
        finally:
            base.kill_all()
        for name in ("redis", "cluster-6", "backup-format-3"):
            base.pack(name, HERE)
