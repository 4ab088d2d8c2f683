#!/usr/bin/env python3
"""make.py NOKV: writes the archives of this directory with that program. README.md says what they hold."""

import contextlib
import importlib
import shutil
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")
packed = importlib.import_module("packed.make")
previous = importlib.import_module("e1318dea.make")


def cluster() -> None:
    at = base.start_cluster("cluster-8")
    packed.wait_for(lambda: "cluster version 8" in base.nokv("cluster", "status", at))
    redis = base.Redis(6380)
    redis("DBSIZE")
    previous.fill(redis)
    redis(f"SET compressed {'compressible,' * 1000}")
    Path("encrypted-backups").mkdir()
    backup = "cluster", "backup", "encrypted-backups/backups", "--encryption-key", HERE / "test-only.key", at
    base.nokv(*backup)
    previous.change(redis)
    base.record(redis, "cluster-8/expected.txt")
    with Path("cluster-8/expected.txt").open("a") as out:
        for line in "SELECT 2", "DBSIZE", "SELECT 0", "GET compressed", *previous.ORDERED:
            print(line, redis(line), sep="\t", file=out)
    shutil.copy("cluster-8/expected.txt", "encrypted-backups")
    base.nokv(*backup)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            cluster()
        finally:
            base.kill_all()
        for name in "cluster-8", "encrypted-backups":
            base.pack(name, HERE)
