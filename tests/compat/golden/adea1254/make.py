#!/usr/bin/env python3
"""make.py NOKV WEED: writes the archives of this directory with those programs. README.md says what they hold.

make.py NOKV backup-format-11: writes only that archive, which needs no S3 server.
"""

import contextlib
import importlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
from http.client import HTTPConnection
from pathlib import Path
from xml.etree import ElementTree

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")
nokv, HOST, FAR_MS = base.nokv, base.HOST, base.FAR_MS
WEED, S3_PORT = os.path.abspath(sys.argv[2]), 18433
FIELDS = {
    "fields:small": ["absolute", "relative", "persisted", "plain", "passed", "later"],
    "fields:large": [f"field{n}" for n in (0, 1, 149, 150, 199)],
    "fields:ttl": ["before", "after"],
    "fields:passed": ["only"],
}


def wait_for(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.01)


def spawn(*args):
    base.running.append(subprocess.Popen([base.NOKV, *args]))
    return base.running[-1]


def stop(process):
    process.terminate()
    assert process.wait() == 0


def s3(method, path):
    with contextlib.closing(HTTPConnection(HOST, S3_PORT)) as connection:
        connection.request(method, f"/bucket{path}")
        response = connection.getresponse()
        assert response.status == 200, response.read()
        return response.read()


def s3_listens():
    with socket.socket() as probe:
        return probe.connect_ex((HOST, S3_PORT)) == 0


@contextlib.contextmanager
def s3_server():
    home, endpoint = Path("weed").resolve(), f"http://{HOST}:{S3_PORT}"
    home.mkdir()
    writer = {"name": "golden", "actions": ["Admin"], "credentials": [{"accessKey": "key", "secretKey": "secret"}]}
    (home / "s3.json").write_text(json.dumps({"identities": [writer, {"name": "anonymous", "actions": ["Admin"]}]}))
    flags = f"""server -dir=. -ip={HOST} -ip.bind={HOST} -master.telemetry=false -master.peers=none -volume.max=100
        -master.volumeSizeLimitMB=256 -volume.minFreeSpace=0 -s3 -s3.config=s3.json -s3.port.iceberg=0""".split()
    flags += [f"-{part}.port={S3_PORT + n}" for n, part in enumerate(["s3", "filer", "master", "volume"])]
    flags += [f"-{part}.localSocket={home}/{part}.sock" for part in ("s3", "filer")]
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ.update(AWS_ENDPOINT_URL=endpoint, AWS_METADATA_ENDPOINT=endpoint)
    os.environ.update(AWS_ACCESS_KEY_ID="key", AWS_SECRET_ACCESS_KEY="secret")
    with subprocess.Popen([WEED, *flags], cwd=home, env={"TMPDIR": home}, stderr=subprocess.DEVNULL) as server:
        try:
            wait_for(s3_listens)
            s3("PUT", "")
            yield
        finally:
            server.kill()


def objects(prefix):
    listing = ElementTree.fromstring(s3("GET", f"?list-type=2&prefix={prefix}/"))
    return [key.text for key in listing.iterfind(".//{*}Key")]


def download(prefix):
    """Stores each object as a file whose path is its key."""
    for key in objects(prefix):
        Path(key).parent.mkdir(parents=True, exist_ok=True)
        Path(key).write_bytes(s3("GET", f"/{key}"))


class Data:
    """The Redis data of the earlier release, and the rows that are new in this one."""

    def __init__(self, field_expiry=True):
        self.redis, self.field_expiry = base.Redis(6380), field_expiry

    def send(self, *lines):
        for line in lines:
            self.redis(line)

    def fill(self):
        for db in (7, 0):
            # A stream forgets a request some time after the ID of its entry, so the IDs are in the far future.
            self.send(
                f"SELECT {db}",
                f"XADD producers {FAR_MS}-0 n 0",
                "XCFGSET producers IDMP-DURATION 5000 IDMP-MAXSIZE 7",
                "XADD producers IDMP first request * n 1",
                "XADD producers IDMPAUTO second * n 2",
                "XGROUP CREATE producers workers 0",
                "XREADGROUP GROUP workers ann COUNT 2 STREAMS producers >",
                "XREADGROUP GROUP workers bob STREAMS producers >",
                f"XNACK producers workers FAIL IDS 1 {FAR_MS}-0",
            )
            if self.field_expiry:
                self.send(
                    "HSET fields:small absolute 1 relative 2 persisted 3 plain 4 passed 5",
                    f"HPEXPIREAT fields:small {FAR_MS} FIELDS 2 absolute persisted",
                    "HEXPIRE fields:small 1500000000 FIELDS 1 relative",
                    "HPERSIST fields:small FIELDS 1 persisted",
                    "HPEXPIRE fields:small 50 FIELDS 1 passed",
                    f"HSET fields:large {base.words('field{0} value{0}', 200)}",
                    f"HPEXPIREAT fields:large {FAR_MS} FIELDS 150 {base.words('field{}', 150)}",
                    f"HSETEX fields:ttl PXAT {FAR_MS - 5000} FIELDS 1 before 1",
                    f"HSETEX fields:ttl PXAT {FAR_MS + 5000} FIELDS 1 after 2",
                    f"PEXPIREAT fields:ttl {FAR_MS}",
                    "HSETEX fields:passed PX 50 FIELDS 1 only 1",
                )
        base.fill(self.redis)

    def change(self):
        base.change(self.redis)
        if self.field_expiry:
            self.send("HDEL fields:large field0", f"HPEXPIREAT fields:large {FAR_MS + 9000} FIELDS 2 field1 field199")

    def expire_while_down(self):
        base.expire_while_down(self.redis)
        if self.field_expiry:
            self.send("HSETEX fields:small PX 3000 FIELDS 1 later 6")

    def record(self, path):
        Path(path).parent.mkdir(exist_ok=True)
        base.record(self.redis, path)
        # A repeated request adds nothing, and returns the ID of its entry.
        lines = ["XADD producers IDMP first request * n 1", "XADD producers IDMPAUTO second * n 2", "XLEN producers"]
        if self.field_expiry:
            lines += [f"HPEXPIRETIME {key} FIELDS 1 {field}" for key, fields in FIELDS.items() for field in fields]
        with open(path, "a") as out:
            for line in ["SELECT 7", *lines, "SELECT 0", *lines]:
                print(line, self.redis(line), sep="\t", file=out)


class EarlierData(Data):
    """Only the Redis data of the earlier release."""

    def __init__(self):
        super().__init__(field_expiry=False)

    def fill(self):
        base.fill(self.redis)

    def record(self, path):
        base.record(self.redis, path)


def cluster(version):
    name = f"cluster-{version}"
    at = base.start_cluster(name, "--level", version)
    if version >= 5:
        for setting in ("gc-lifetime 2h", "split-size 1GiB", "split-load 0", "snapshot-rate 50MiB"):
            nokv("cluster", "set", *setting.split(), at)
    data = Data(field_expiry=version >= 5)
    data.fill()
    data.change()
    # From version 5, a commit across regions stores rows that link its parts.
    data.send("MSET a:linked 1 z:linked 2")
    data.record(f"{name}/expected.txt")
    data.expire_while_down()
    base.kill_all()


def s3_backups():
    """State 1 is only in the changes, state 2 is backup 2, and state 3 is backup 2 with later changes."""
    at, prefix = base.start_cluster("s3-nodes"), "s3-backups/backups"
    backup = ["cluster", "backup", f"s3://bucket/{prefix}", at]
    follower = spawn(*backup, "--follow")
    wait_for(lambda: objects(f"{prefix}/changes"))
    data = Data()
    data.fill()
    data.record("s3-backups/expected-1.txt")
    timestamp = json.loads(nokv("cluster", "backup", "scratch", "--json", at))["timestamp"]
    Path("s3-backups/timestamp-1.txt").write_text(timestamp)
    data.send("SET a:changed between")
    data.record("s3-backups/expected-2.txt")
    nokv(*backup)
    data.change()
    data.record("s3-backups/expected-3.txt")
    data.expire_while_down()
    stop(follower)
    base.kill_all()
    download(prefix)


def resumed_backup(number):
    """A backup can be resumed only after a table of 64 MiB. Padding fills that table, and is then deleted."""
    # Format 11 is that of a cluster at version 2, which stores only the Redis data of the earlier release.
    name, is_old = f"backup-format-{number}", number == 11
    at = base.start_cluster(f"{name}-nodes", *(["--level", 2] if is_old else []))
    backups = Path(name, "backups")
    data, padding = EarlierData() if is_old else Data(), [f"padding:{n}" for n in range(200)]
    data.fill()
    for key in padding:
        subprocess.run([base.NOKV, "set", key, at], input=b"x" * (512 << 10), check=True)
    backups.mkdir(parents=True)
    interrupted = spawn("cluster", "backup", backups, at)
    wait_for((backups / "backup-000001.partial").exists)
    interrupted.kill()
    interrupted.wait()
    data.send(*(f"DEL {key}" for key in padding))
    data.change()
    data.record(f"{name}/expected.txt")
    nokv("cluster", "backup", backups, at)
    base.kill_all()
    assert json.loads((backups / "backup-000001.manifest").read_text().splitlines()[0])["format"] == number


def redis_and_checkpoint():
    os.mkdir("redis")
    base.start(6380, "redis", "--workdir", "redis/db")
    data = Data()
    data.fill()
    data.record("s3-checkpoint/expected.txt")
    # The first part is in tables after this, and the rest only in the log.
    stop(base.running.pop())
    nokv("checkpoint", "--workdir", "redis/db", "s3://bucket/s3-checkpoint/objects")
    download("s3-checkpoint/objects")
    base.start(6380, "redis", "--workdir", "redis/db", "--sync", "always")
    data = Data()
    data.change()
    data.record("redis/expected.txt")
    data.expire_while_down()
    base.kill_all()


def typed():
    deps, program = Path(base.NOKV).parent / "deps", os.path.abspath("make_typed")
    crates = [f"--extern={name}={next(deps.glob(f'lib{name}-*.rlib'))}" for name in ("nokv_db", "serde")]
    subprocess.run(
        ["rustc", "--edition=2024", "-L", deps, *crates, "make_typed.rs", "-o", program], cwd=HERE, check=True
    )
    subprocess.run([program], check=True)


def main():
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work), s3_server():
        try:
            redis_and_checkpoint()
            cluster(4)
            cluster(5)
            s3_backups()
            resumed_backup(12)
            typed()
        finally:
            base.kill_all()
        for name in ("cluster-4", "cluster-5", "s3-backups", "backup-format-12", "s3-checkpoint", "redis", "typed"):
            base.pack(name, HERE)


def backup_format_11():
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            resumed_backup(11)
        finally:
            base.kill_all()
        base.pack("backup-format-11", HERE)


if __name__ == "__main__":
    if sys.argv[2] == "backup-format-11":
        backup_format_11()
    else:
        main()
