#!/usr/bin/env python3
"""make.py NOKV: writes the archive of this directory with that program. README.md says what it holds."""

import contextlib
import importlib
import json
import random
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")
packed = importlib.import_module("packed.make")


def record_moment(name: str) -> None:
    base.record(base.Redis(6380), f"redis/{name}.txt")
    time.sleep(1)
    Path(f"redis/{name}.time").write_text(str(int(time.time() * 1000)))
    time.sleep(3)


def stopped_master() -> None:
    Path("redis").mkdir()
    base.start(6380, "redis", "--workdir", "redis/db", "--nokv-backup", "redis/backup")
    base.start(6381, "redis", "--workdir", "replica", "--replicaof", base.HOST, 6380)
    redis = base.Redis(6380)
    while "state=online" not in redis("INFO replication"):
        time.sleep(0.1)
    time.sleep(2)
    base.fill(redis)
    redis(f"SET kept {random.Random(0).randbytes(8000).hex()}")
    record_moment("first")
    base.change(redis)
    redis(f"PEXPIREAT kept {base.FAR_MS}")
    record_moment("second")
    packed.stop(base.running.pop(0))
    info = dict(line.split(":", 1) for line in base.Redis(6381)("INFO replication").split() if ":" in line)
    Path("redis/psync.txt").write_text(f"PSYNC {info['master_replid']} {int(info['slave_repl_offset']) + 1}")


def check_formats() -> None:
    changes, bases = (
        [json.loads(file.read_bytes().partition(b"\n")[0]) for file in Path("redis/backup").rglob(pattern)]
        for pattern in ("*.log", "*.base")
    )
    assert {file["format"] for file in changes} == {1, 2}
    assert bases[0]["header"]["host"]
    assert bases[0]["header"]["previous_file"] is not None
    assert Path("redis/backup/WRITER").exists()
    assert Path("redis/db/BACKUP-WRITER").exists()
    # It would be loaded if the database opened empty.
    assert not Path("redis/db/dump.rdb").exists()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            stopped_master()
        finally:
            base.kill_all()
        check_formats()
        base.pack("redis", HERE)
