#!/usr/bin/env python3
"""make_packed.py NOKV: writes large-packed.tar.gz with that program. README.md says what it holds."""

import contextlib
import importlib
import shutil
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")
NAME = "large-packed"
NUMBERS = [(n * 389 % 1009 - 500) * 1001 for n in range(500)]
EXPIRE = f"PEXPIREAT # {base.FAR_MS + 5000}"
# How to fill and read a key, and the first writes. Each write has a key with an expiry and one without.
TYPES = {
    "hash": (
        "HSET",
        [f"f{n} 1" for n in NUMBERS],
        "HGETALL",
        ["HSET # a 1", "HINCRBY # f-111111 1", "HDEL # f-111111"],
    ),
    "set": ("SADD", [f"{n:x>20}" for n in NUMBERS[:120]], "SMEMBERS", ["SADD # a", f"SREM # {NUMBERS[1]:x>20}"]),
    "integers": ("SADD", [str(n) for n in NUMBERS], "SMEMBERS", ["SADD # 7", "SREM # -111111"]),
}


def directory() -> None:
    Path("nokv.toml").write_text('wal_segment_bytes = "256KiB"\n')
    base.start(6380, "redis", "--workdir", "db", "--sync", "always", "--config", "nokv.toml")
    redis = base.Redis(6380)
    reads, writes = [], []
    for kind, (add, elements, read, changes) in TYPES.items():
        for nth, change in enumerate([*changes, EXPIRE]):
            for key in f"{kind}:{nth}", f"{kind}:{nth}:expiring":
                redis(f"{add} {key} {' '.join(elements)}")
                reads += [f"{read} {key}", f"PEXPIRETIME {key}"]
                writes.append(change.replace("#", key))
            redis(f"PEXPIREAT {key} {base.FAR_MS}")
    base.kill_all()
    shutil.copytree("db", f"{NAME}/db")
    base.start(6380, "redis", "--workdir", "db")
    redis = base.Redis(6380)
    for name, commands in ("before", reads), ("writes", writes), ("after", reads):
        Path(NAME, f"{name}.txt").write_text("".join(f"{command}\t{redis(command)}\n" for command in commands))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            directory()
        finally:
            base.kill_all()
        base.pack(NAME, HERE)
