#!/usr/bin/env python3
"""make.py NOKV: writes the archive of this directory with that program. README.md says what it holds."""

import contextlib
import importlib
import json
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")
packed = importlib.import_module("packed.make")
record_moment = importlib.import_module("v0_7.make").record_moment


def master_with_a_lagging_replica() -> None:
    Path("redis").mkdir()
    base.start(6380, "redis", "--workdir", "redis/db", "--nokv-backup", "redis/backup")
    base.start(6381, "redis", "--workdir", "redis/replica", "--replicaof", base.HOST, 6380)
    master, replica = base.Redis(6380), base.Redis(6381)
    while "state=online" not in master("INFO replication"):
        time.sleep(0.1)
    time.sleep(2)
    base.fill(master)
    master("SETRANGE m:long 30000 patched")
    record_moment("first")

    replica("CONFIG SET replica-read-only no")
    replica("SET local write")
    info = dict(line.split(":", 1) for line in replica("INFO replication").split() if ":" in line)
    Path("redis/psync.txt").write_text(f"PSYNC {info['master_replid']} {int(info['slave_repl_offset']) + 1}")
    packed.stop(base.running.pop())

    base.change(master)
    record_moment("second")
    packed.stop(base.running.pop())


def check_formats() -> None:
    changes = [json.loads(file.read_bytes().partition(b"\n")[0]) for file in Path("redis/backup").rglob("*.log")]
    assert any(file["header"]["author"] for file in changes)
    assert b"marks_handover" in Path("redis/backup/WRITER").read_bytes()
    assert Path("redis/db/RESERVE").exists()
    assert Path("redis/db/replica.backlog").exists()
    # It would be loaded if the database opened empty.
    assert not Path("redis/db/dump.rdb").exists()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            master_with_a_lagging_replica()
        finally:
            base.kill_all()
        check_formats()
        base.pack("redis", HERE)
