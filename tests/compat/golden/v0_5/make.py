#!/usr/bin/env python3
"""make.py NOKV: writes the archive of this directory with that program. README.md says what it holds."""

import contextlib
import importlib
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")
packed = importlib.import_module("packed.make")
previous = importlib.import_module("e1318dea.make")


def directory() -> None:
    Path("redis").mkdir()
    server = 6380, "redis", "--workdir", "redis/db", "--sync", "always", "--io-threads", "2"
    base.start(*server)
    previous.fill(redis := base.Redis(6380))
    redis(f"SET separated {'at-the-flush,' * 60}")
    packed.stop(base.running.pop())
    base.start(*server)
    previous.change(redis := base.Redis(6380))
    redis(f"SET compressed {'on-an-io-thread,' * 1000}")
    previous.record(redis, "redis/expected.txt")
    with Path("redis/expected.txt").open("a") as out:
        out.writelines(f"GET {key}\t{redis(f'GET {key}')}\n" for key in ("separated", "compressed"))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            directory()
        finally:
            base.kill_all()
        base.pack("redis", HERE)
