#!/usr/bin/env python3
"""make.py NOKV: writes the archives of this directory with that program. README.md says what they hold."""

import contextlib
import importlib
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")
packed = importlib.import_module("packed.make")

WRITES = [
    "SETBIT sparse 8000000 1",
    "XADD idempotent 1-1 reading 1",
    "XCFGSET idempotent IDMP-DURATION 5000",
    "XADD idempotent IDMP producer request * reading 2",
]
QUESTIONS = ["STRLEN sparse", "BITPOS sparse 1", "BITCOUNT sparse", "XRANGE idempotent - +", "DBSIZE"]


def fill_and_record(path: str) -> None:
    redis = base.Redis(6380)
    base.fill(redis)
    base.change(redis)
    redis("SETRANGE m:long 30000 patched")
    base.record(redis, path)
    # After the record, which cannot describe these keys, and in a database that it does not list.
    for line in "SELECT 3", *WRITES:
        redis(line)
    with Path(path).open("a") as out:
        for line in "SELECT 3", *QUESTIONS, "SELECT 0":
            print(line, redis(line), sep="\t", file=out)


def switched_pair() -> None:
    Path("pair/dump").mkdir(parents=True)
    base.start(6380, "redis", "--workdir", "pair/replica")
    flags = "--replicaof", base.HOST, 6380, "--replica-announce-ip", base.HOST
    base.start(6381, "redis", "--workdir", "pair/master", *flags)
    old, new = base.Redis(6380), base.Redis(6381)
    packed.wait_for(lambda: "state=online" in old("INFO replication"))
    fill_and_record("pair/expected.txt")

    old("FAILOVER")
    packed.wait_for(lambda: "master_link_status:up" in old("INFO replication"))
    new("SAVE")
    while base.running:
        packed.stop(base.running.pop(0))
    # It would be loaded if the database opened empty.
    shutil.move("pair/master/dump.rdb", "pair/dump")


def marked_directories() -> None:
    Path("marks").mkdir()
    for key in "lost", "kept":
        base.nokv("set", key, "value", "--workdir", "marks/repaired")
    base.nokv("backup", "backup", "--workdir", "marks/repaired")
    base.nokv("restore", "backup", "--workdir", "marks/restored")
    min(Path("marks/repaired/tables").iterdir()).unlink()
    base.nokv("repair", "--apply", "--workdir", "marks/repaired")

    shutil.copy("pair/dump/dump.rdb", "marks")
    mark = Path("marks/importing/IMPORTING")
    with subprocess.Popen([base.NOKV, "import", "marks/dump.rdb", "--workdir", mark.parent]) as importing:
        while importing.poll() is None:
            with contextlib.suppress(FileNotFoundError):
                if mark.stat().st_size:
                    importing.kill()

    base.nokv("wal", "append", "marks/log", "--value", "first", "--value", "last")


def closed_node() -> None:
    Path("password").write_text("golden")
    flags = "--redis-addr", f"{base.HOST}:6380", "--redis-password-file", "password"
    base.start(20161, "serve", "--workdir", "marks/n1", "--store-id", 1, *flags)
    at = f"--pd-addr={base.HOST}:20161"
    base.nokv("cluster", "init", at)
    packed.wait_for(Path("marks/n1/SECRET").exists)
    base.nokv("set", "kept", "value", at, "--token-file=marks/n1/SECRET")
    packed.stop(base.running.pop())


def cluster() -> None:
    base.start_cluster("cluster")
    # The regions keep counters from now on.
    base.Redis(6380)("DBSIZE")
    fill_and_record("cluster/expected.txt")
    time.sleep(1)


def check_formats() -> None:
    assert b"nokv-idmp" in Path("pair/dump/dump.rdb").read_bytes()
    assert not list(Path("pair").glob("[mr]*/*.rdb"))
    for path in [
        "pair/master/replica.role",
        "pair/replica/replica.role",
        "cluster/n1/ORIGIN",
        "marks/repaired/REPAIRED",
        "marks/restored/RESTORED",
        "marks/importing/IMPORTING",
        "marks/log/walfs.closed",
    ]:
        assert Path(path).exists(), path


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            switched_pair()
            marked_directories()
            closed_node()
            cluster()
        finally:
            base.kill_all()
        check_formats()
        for name in "pair", "marks", "cluster":
            base.pack(name, HERE)
