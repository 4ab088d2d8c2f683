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


def one_history() -> None:
    Path("redis").mkdir()
    for name, write in ("first", base.fill), ("second", base.change):
        base.start(6380, "redis", "--workdir", "redis/db", "--nokv-backup", "redis/backup")
        time.sleep(2)
        write(redis := base.Redis(6380))
        for file in name, "expected":
            base.record(redis, f"redis/{file}.txt")
        redis("SAVE")
        time.sleep(1)
        Path(f"redis/{name}.time").write_text(str(int(time.time() * 1000)))
        time.sleep(6)
        base.kill_all()
    # It would be loaded if the database opened empty.
    Path("redis/db/dump.rdb").unlink()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            one_history()
        finally:
            base.kill_all()
        base.pack("redis", HERE)
