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
previous = importlib.import_module("v0_9.make")


def field(number: int, value: bytes) -> bytes:
    """A Protobuf field of less than 128 bytes."""
    return bytes([number << 3 | 2, len(value)]) + value


def commit_with_id() -> None:
    request = field(1, b"the-golden-commit") + field(2, field(1, b"orders") + field(2, b"first") + field(3, b"paid"))
    url = f"http://{base.HOST}:20161/nokv_api.v1.KvService/Commit"
    curl = "curl", "-si", "--http2-prior-knowledge", "-H", "content-type: application/grpc", "--data-binary", "@-", url
    reply = subprocess.run(curl, input=len(request).to_bytes(5) + request, capture_output=True, check=True).stdout
    assert b"grpc-status: 0" in reply, reply


def cluster() -> None:
    at = base.start_cluster("cluster")
    packed.wait_for(lambda: '"cluster_version":9' in base.nokv("cluster", "status", "--json", at).replace(" ", ""))
    previous.fill_and_record("cluster/expected.txt")
    commit_with_id()

    Path("cluster/users.acl").touch()
    shutil.copy("cluster/users.acl", "cluster/older.acl")
    base.start(6381, "redis", at, "--aclfile", "cluster/users.acl")
    gateway = base.Redis(6381)
    gateway("ACL SETUSER ada on >golden ~* +get")
    gateway("ACL SAVE")
    time.sleep(1)


def server_and_its_copy() -> None:
    Path("server").mkdir()
    base.start(6380, "redis", "--workdir", "server/original", "--nokv-backup", "server/backup")
    previous.fill_and_record("server/expected.txt")
    base.Redis(6380)("SAVE")
    packed.stop(base.running.pop())

    shutil.copytree("server/original", "server/copy")
    base.start(6381, "redis", "--workdir", "server/copy", "--nokv-backup", "server/backup")
    base.Redis(6381)("SET a:string of-the-copy")
    packed.wait_for(lambda: list(Path("server/backup/histories").rglob("*.log")))
    packed.stop(base.running.pop())


def following_node() -> None:
    base.start(6390, "redis", "--workdir", "master")
    base.Redis(6390)("SET kept value")
    base.start(20161, "serve", "--workdir", "following/n1", "--store-id", 1)
    at = f"--pd-addr={base.HOST}:20161"
    base.nokv("cluster", "init", at)
    base.start(6380, "redis", at)
    gateway = base.Redis(6380)
    gateway(f"REPLICAOF {base.HOST} 6390")
    packed.wait_for(lambda: "master_link_status:up" in gateway("INFO replication"))
    time.sleep(1)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        for make in cluster, server_and_its_copy, following_node:
            try:
                make()
            finally:
                base.kill_all()
        assert Path("server/copy/COPIED").exists()
        assert Path("server/original/dump.rdb").exists()
        for name in "cluster", "server", "following":
            base.pack(name, HERE)
