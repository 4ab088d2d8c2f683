"""Runs the compose file without a container engine: python compose_by_hand.py PROGRAM. Needs PyYAML.

Each service gets a loopback address and a directory of its own in place of a container, and runs its command and its
health check.
"""

import os
import pathlib
import shlex
import signal
import subprocess
import sys
import tempfile
import time

import closed
import yaml

FILES = pathlib.Path(__file__).parents[3] / "host/packaging/cluster"
SERVICES = yaml.safe_load((FILES / "compose.yaml").read_text())["services"]
HOSTS = {name: f"127.0.0.{81 + at}" for at, name in enumerate(SERVICES)}
NOKV = os.path.abspath(sys.argv[1])


def start(name, root):
    service, host, home = SERVICES[name], HOSTS[name], root / name
    assert service["user"] not in ("0", "root")
    mounts = dict(volume.split(":")[:2] for volume in service["volumes"])

    def inside(text):
        text = text.replace("0.0.0.0", host).replace("127.0.0.1", host)
        text = text.replace("/var/", f"{home}/var/").replace("/etc/", f"{home}/etc/")
        for other, its in SERVICES.items():
            text = text.replace(its["container_name"] + ":", HOSTS[other] + ":")
        return text

    for source, target in mounts.items():
        target = pathlib.Path(inside(target))
        target.parent.mkdir(parents=True, exist_ok=True)
        if source.startswith("."):
            target.write_text(inside((FILES / source).read_text()))
        elif not target.exists():
            (root / "volumes" / source).mkdir(parents=True, exist_ok=True)
            target.symlink_to(root / "volumes" / source)

    command = service["command"]
    words = shlex.split(command) if isinstance(command, str) else command
    entry_point = service.get("entrypoint", ["bash", FILES.parent / "entrypoint.sh"])
    env = {variable: inside(value) for variable, value in service["environment"].items()}
    env |= {"PATH": f"{root}/bin:{os.environ['PATH']}", "TMPDIR": str(root / "shm")}
    with open(root / f"{name}.log", "ab") as log:
        process = subprocess.Popen([*entry_point, *map(inside, words)], cwd=home, env=env, stdout=log, stderr=log)
    check = [inside(word) for word in service["healthcheck"].get("test", [])[1:]]
    return process, check, [pathlib.Path(inside(target)) for target in mounts.values()]


def run(root, command, answer):
    """Starts all services, sends a command, and stops them. Returns the password."""
    running, completed = {}, set()
    try:
        for name, service in SERVICES.items():
            for other, how in service.get("depends_on", {}).items():
                assert other in (running if how["condition"] == "service_healthy" else completed)
            process, check, targets = start(name, root)
            if service["restart"] == "no":
                assert process.wait() == 0, f"{name} has failed"
                completed.add(name)
            else:
                running[name] = process
                end = time.monotonic() + 60
                while subprocess.run(check, stderr=subprocess.DEVNULL).returncode != 0:
                    assert process.poll() is None and time.monotonic() < end, f"{name} is not healthy"
                    time.sleep(0.1)
            for file in filter(pathlib.Path.is_file, (root / name).rglob("*")):
                assert any(file.is_relative_to(target) for target in targets), f"{file} is in no volume"

        secrets = root / "volumes/secrets"
        password = (secrets / "password").read_text().strip()
        layout = closed.Layout(NOKV, [process.pid for process in running.values()], [root], password, certs=secrets)
        assert closed.ask_as_user(layout, (HOSTS["redis"], 6380), [command]) == b"+OK\r\n" + answer + b"+OK\r\n"
        closed.check(layout)
    except BaseException:
        for log in sorted(root.glob("*.log")):
            print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-15:], sep="\n", file=sys.stderr)
        raise
    finally:
        codes = []
        for name, process in reversed(running.items()):
            process.send_signal(getattr(signal, SERVICES[name]["stop_signal"]))
            codes.append(process.wait())
    assert not any(codes), codes
    return password


os.umask(0o022)
with tempfile.TemporaryDirectory() as temporary:
    root = pathlib.Path(temporary)
    (root / "shm").mkdir()
    (root / "bin").mkdir()
    (root / "bin/nokv").symlink_to(NOKV)
    first = run(root, "SET hello world", b"+OK\r\n")
    assert run(root, "GET hello", b"$5\r\nworld\r\n") == first, "the password has changed"
print(f"{len(SERVICES)} services started twice, were closed, and kept their data and their password")
