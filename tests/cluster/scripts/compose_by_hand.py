"""Runs the compose file without a container engine: python compose_by_hand.py PROGRAM. Needs PyYAML.

Each service gets a loopback address and a directory of its own in place of a container, and runs its command and its health check.
"""

import pathlib
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time

import yaml

FILES = pathlib.Path(__file__).parents[3] / "host/packaging/cluster"
SERVICES = yaml.safe_load((FILES / "compose.yaml").read_text())["services"]
HOSTS = {name: f"127.0.0.{81 + at}" for at, name in enumerate(SERVICES)}


def start(name, root):
    service, host = SERVICES[name], HOSTS[name]
    assert service["user"] not in ("0", "root")
    mounts = dict(volume.split(":")[:2] for volume in service["volumes"])

    def inside(text):
        text = text.replace("0.0.0.0", host).replace("127.0.0.1", host)
        text = text.replace("/var/", f"{root}/var/").replace("/etc/", f"{root}/etc/")
        for other, its in SERVICES.items():
            text = text.replace(its["container_name"] + ":", HOSTS[other] + ":")
        return text

    targets = [pathlib.Path(inside(target)) for target in mounts.values()]
    for source, target in zip(mounts, targets):
        target.parent.mkdir(parents=True, exist_ok=True)
        if source.startswith("."):
            target.write_text(inside((FILES / source).read_text()))
    check = [inside(word) for word in service["healthcheck"]["test"][1:]]
    process = subprocess.Popen([sys.argv[1], *shlex.split(inside(service["command"]))], stdout=subprocess.DEVNULL)
    return process, check, targets


def run(root, command, answer):
    running = {}
    try:
        for name, service in SERVICES.items():
            assert set(service.get("depends_on", ())) <= set(running)
            running[name], check, targets = start(name, root / name)
            end = time.monotonic() + 60
            while subprocess.run(check, stderr=subprocess.DEVNULL).returncode != 0:
                assert running[name].poll() is None and time.monotonic() < end, f"{name} is not healthy"
                time.sleep(0.1)
            for file in filter(pathlib.Path.is_file, (root / name).rglob("*")):
                assert any(file.is_relative_to(target) for target in targets), f"{file} is in no volume"
        with socket.create_connection((HOSTS["redis"], 6380), timeout=60) as redis:
            redis.sendall(command)
            assert redis.makefile("rb").read(len(answer)) == answer
    finally:
        codes = []
        for name, process in reversed(running.items()):
            process.send_signal(getattr(signal, SERVICES[name]["stop_signal"]))
            codes.append(process.wait())
    assert not any(codes), codes


with tempfile.TemporaryDirectory() as temporary:
    run(pathlib.Path(temporary), b"SET hello world\r\n", b"+OK\r\n")
    run(pathlib.Path(temporary), b"GET hello\r\n", b"$5\r\nworld\r\n")
print(f"{len(SERVICES)} services became healthy twice and kept their data")
