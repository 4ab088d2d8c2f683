#!/usr/bin/env python3
"""make.py NOKV: writes the archive of this directory with that program. README.md says what it holds."""

import contextlib
import importlib
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")


def two_histories() -> None:
    Path("format-1").mkdir()
    for name, write in ("first", base.fill), ("second", base.change):
        base.start(6380, "redis", "--workdir", "db", "--nokv-backup", "format-1/backup")
        time.sleep(2)
        redis = base.Redis(6380)
        write(redis)
        base.record(redis, f"format-1/{name}.txt")
        time.sleep(1)
        Path(f"format-1/{name}.time").write_text(str(int(time.time() * 1000)))
        if name == "second":
            time.sleep(0.1)
            redis("FLUSHALL")
        time.sleep(3)
        base.kill_all()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            two_histories()
        finally:
            base.kill_all()
        base.pack("format-1", HERE)
