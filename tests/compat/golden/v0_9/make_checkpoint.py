#!/usr/bin/env python3
"""make_checkpoint.py NOKV WEED: writes the archive `s3-checkpoint` with those programs."""

import contextlib
import importlib
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")
packed = importlib.import_module("packed.make")
s3 = importlib.import_module("adea1254.make")
release = importlib.import_module("v0_9.make")


def checkpoint() -> None:
    Path("s3-checkpoint").mkdir()
    base.start(6380, "redis", "--workdir", "db")
    release.fill_and_record("s3-checkpoint/expected.txt")
    packed.stop(base.running.pop())
    base.nokv("checkpoint", "--workdir", "db", "s3://bucket/s3-checkpoint/objects")
    s3.download("s3-checkpoint/objects")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work), s3.s3_server():
        try:
            checkpoint()
        finally:
            base.kill_all()
        base.pack("s3-checkpoint", HERE)
