#!/usr/bin/env python3
"""Measures the encrypted continuous backup of a server to SeaweedFS on loopback, and undoes a FLUSHALL with it.

Needs a build with the features s3 and encryption, and `weed` and `age-keygen` in PATH.
"""

import argparse
import contextlib
import json
import os
import random
import re
import shutil
import socket
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from resp import Client, Failure, Status
from servers import Process, RedisServer, Servers, free_port, wait_for

ADDRESS = "s3://bucket/db"
PIPELINE = 50
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Link:
    """Forwards connections to a local port, counts their bytes, and delays each request."""

    def __init__(self, target: int, delay: float) -> None:
        self.target, self.delay, self.bytes = target, delay, 0
        self.listener = socket.create_server(("127.0.0.1", 0))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            ends = self.listener.accept()[0], socket.create_connection(("127.0.0.1", self.target))
            for pair in ends, ends[::-1]:
                threading.Thread(target=self.forward, args=pair, daemon=True).start()

    def forward(self, source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 20):
                if re.match(rb"[A-Z]+ /bucket", data):
                    time.sleep(self.delay)
                self.bytes += len(data)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)


def start_s3(servers: Servers, delay: float) -> Link:
    """Starts SeaweedFS, and points the environment at a link to it."""
    folder = servers.folder / "s3"
    folder.mkdir()
    user = {"name": "test", "actions": ["Admin"], "credentials": [{"accessKey": "test", "secretKey": "test"}]}
    (folder / "s3.json").write_text(json.dumps({"identities": [user]}))
    parts = ("s3", "filer", "master", "volume")
    ports = {f"{part}.port{kind}": free_port() for part in parts for kind in ("", ".grpc")}
    command = ["weed", "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
    command += ["-master.peers=none", "-master.volumeSizeLimitMB=1024", "-volume.max=100", "-volume.minFreeSpace=0"]
    command += ["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", *(f"-{flag}={n}" for flag, n in ports.items())]
    command += [f"-{part}.localSocket={folder}/{part}.sock" for part in parts[:2]]
    for part in parts:
        servers.callback(Path(f"/tmp/seaweedfs-{part}-grpc-{ports[part + '.port']}.sock").unlink, missing_ok=True)
    weed = Process(servers, command, folder / "log", {"PATH": os.environ["PATH"]})
    weed.find(r"(Start Seaweed S3 API Server)")
    first = f"http://127.0.0.1:{ports['filer.port']}/buckets/bucket/first"
    HTTP.open(urllib.request.Request(first, b"x", method="PUT")).close()
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        del os.environ[name]
    link = Link(ports["s3.port"], delay)
    endpoint = f"http://127.0.0.1:{link.listener.getsockname()[1]}"
    os.environ.update(AWS_ENDPOINT_URL=endpoint, AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test")
    return link


class Reference:
    """Writes incompressible values, and remembers each as an offset into random bytes."""

    def __init__(self, keys: int, size: int) -> None:
        self.size, self.pool, self.offsets = size, os.urandom(64 << 20), [0] * keys

    def value(self, key: int) -> bytes:
        return self.pool[self.offsets[key] : self.offsets[key] + self.size]

    def batches(self) -> Iterator[range]:
        return (range(at, min(at + 500, len(self.offsets))) for at in range(0, len(self.offsets), 500))

    def write(self, client: Client, keys: Sequence[int]) -> None:
        for key in keys:
            self.offsets[key] = random.randrange(len(self.pool) - self.size)
        if set(client.pipeline([("SET", f"{key:010}", self.value(key)) for key in keys])) != {Status(b"OK")}:
            raise Failure("a write failed")

    def overwrite(self, client: Client, rate: int, seconds: float) -> None:
        start = time.monotonic()
        for done in range(0, int(rate * seconds), PIPELINE):
            time.sleep(max(0.0, start + done / rate - time.monotonic()))
            self.write(client, random.sample(range(len(self.offsets)), PIPELINE))

    def matches(self, client: Client) -> bool:
        return client.call("DBSIZE") == len(self.offsets) and all(
            client.call("MGET", *(f"{key:010}" for key in keys)) == [self.value(key) for key in keys]
            for keys in self.batches()
        )


def number(pattern: str, text: str) -> float:
    return float(re.findall(pattern + r"\s+([\d.]+)", text)[0])


def backup_cpu(server: Process) -> float:
    """The CPU seconds of the threads that exist only for the backup."""
    ticks = 0
    for stat in Path(f"/proc/{server.child.pid}/task").glob("*/stat"):
        with contextlib.suppress(OSError):
            name, fields = stat.read_text().rsplit(")", 1)
            ticks += sum(map(int, fields.split()[11:13])) if name.endswith(("nokv-backup", "nokv-s3")) else 0
    return ticks / os.sysconf("SC_CLK_TCK")


def timed(*command: object) -> float:
    os.sync()
    start = time.monotonic()
    subprocess.run([str(word) for word in command], check=True)
    os.sync()
    return time.monotonic() - start


def follow(server: RedisServer, metrics: int, reference: Reference, rate: int, seconds: int) -> None:
    """Writes steadily during the first base, and for `seconds` after it."""
    client, lags, heaps, stop = Client(server.port), list[float](), list[float](), threading.Event()

    def metric(name: str) -> float:
        return number(f"\nnokv_backup_{name}", HTTP.open(f"http://127.0.0.1:{metrics}/metrics").read().decode())

    def watch() -> None:
        while not stop.wait(0.2):
            lags.append(metric("age_seconds"))
            heaps.append(number("RssAnon:", Path(f"/proc/{server.child.pid}/status").read_text()) / 1024)

    watcher, start = threading.Thread(target=watch, daemon=True), time.monotonic()
    watcher.start()
    while "a base backup is complete" not in server.log.read_text():
        reference.overwrite(client, rate, 1)
    total, own, sent = server.cpu_seconds(), backup_cpu(server), metric("uploaded_bytes_total")
    print(f"first base: {time.monotonic() - start:.0f} s, {own:.1f} s of CPU, {sent / 2**20:.0f} MiB")
    lags.clear()
    start = time.monotonic()
    reference.overwrite(client, rate, seconds)
    print(f"written: {rate * seconds * reference.size / (time.monotonic() - start) / 1e6:.1f} MB/s")
    total, own, writes = server.cpu_seconds() - total, backup_cpu(server) - own, rate * seconds
    stop.set()
    watcher.join()
    print(f"CPU per write: {(total - own) / writes * 1e6:.1f} us, and {own / (total - own):.0%} more for the backup")
    print(f"uploaded per write: {(metric('uploaded_bytes_total') - sent) / writes:.0f} bytes")
    print(f"bases: {server.log.read_text().count('a base backup is complete')}")
    print(f"highest lag: {max(lags):.2f} s; highest heap: {max(heaps):.0f} MiB", flush=True)
    wait_for(lambda: metric("age_seconds") < 0.2, "the last changes")


def restart(server: RedisServer, link: Link, reference: Reference, listing: list[str]) -> None:
    """Kills the server, and waits until a write after its restart is listed."""
    server.kill()
    start, before = time.monotonic(), link.bytes
    server.start()
    server.wait_ready()
    reference.write(Client(server.port), [0])
    ready, written_ms = time.monotonic(), time.time() * 1000

    def is_listed() -> bool:
        return bool(json.loads(subprocess.check_output(listing))["periods"][-1]["to_unix_ms"] > written_ms)

    wait_for(is_listed, "the first write")
    print(f"restart: ready after {ready - start:.1f} s; a write is listed {time.monotonic() - ready:.1f} s later")
    print(f"transferred by then, with the listings: {(link.bytes - before) / 2**20:.1f} MiB", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv")
    for flag, default in ("--mib", 2048), ("--value-bytes", 1000), ("--rate", 5000), ("--seconds", 60):
        parser.add_argument(flag, type=int, default=default)
    parser.add_argument("--request-ms", type=int, default=0)
    parser.add_argument("--memory", default="256MiB")
    args = parser.parse_args()
    reference = Reference((args.mib << 20) // args.value_bytes, args.value_bytes)
    with Servers(args.nokv) as servers:
        link = start_s3(servers, args.request_ms / 1000)
        key, metrics = servers.folder / "key", free_port()
        subprocess.run(["age-keygen", "-o", key], check=True, capture_output=True)
        server = servers.embedded("--memory", args.memory, "--log", "info", "--metrics-addr", metrics)
        plain, db, client = server.command, server.folder / "db", Client(server.port)
        for keys in reference.batches():
            reference.write(client, keys)
        server.stop()
        server.command = [*plain, "--nokv-backup", ADDRESS, "--nokv-backup-encryption-key", str(key)]
        server.start()
        server.wait_ready()
        follow(server, metrics, reference, args.rate, args.seconds)
        listing = [str(servers.nokv), "backups", ADDRESS, "--encryption-key", str(key), "--json"]
        restart(server, link, reference, listing)
        time.sleep(0.2)
        before = int(time.time() * 1000) - 1
        Client(server.port).must("FLUSHALL")
        time.sleep(2)
        server.kill()
        shutil.rmtree(db)
        restore = timed(servers.nokv, "restore", ADDRESS, "--encryption-key", key, "--workdir", db, "--at", before)
        copy = timed("cp", "-r", db, server.folder / "copy")
        print(f"restore: {restore:.1f} s; a local copy of its result: {copy:.1f} s")
        servers.check()
        server.command = plain
        server.start()
        server.wait_ready()
        if not reference.matches(Client(server.port)):
            raise Failure("the restored data differs")
        print("nokv check passes, and the restored data equals the reference")


if __name__ == "__main__":
    main()
