"""Starts, kills and restarts server processes on loopback, for the queue campaign and the Redis benchmark."""

import contextlib
import json
import os
import random
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from resp import Client, ReplyError

PORTS_TAKEN: set[int] = set()


class Failure(Exception):
    """The run cannot continue."""


def unwind_on_sigterm() -> None:
    """Makes SIGTERM stop the child processes too, as Ctrl-C does."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))


def dependencies() -> Path:
    """The directory with the applications' packages, installed on first use."""
    return Path(subprocess.check_output([Path(__file__).with_name("deps.sh")], text=True).strip())


def free_port() -> int:
    """A port below the ephemeral range, so that no outgoing connection takes it while its server is down."""
    while True:
        port = random.randrange(21000, 32000)
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            if port not in PORTS_TAKEN:
                PORTS_TAKEN.add(port)
                return port


def wait_for(condition: Callable[[], bool], what: str, seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"waited {seconds} s for {what}")
        time.sleep(0.01)


class Process:
    """A restartable child process that is killed when `stack` unwinds."""

    def __init__(
        self, stack: contextlib.ExitStack, command: Sequence[object], log: Path, env: Mapping[str, str] | None = None
    ) -> None:
        self.command, self.log, self.env = [str(word) for word in command], log, env
        self.start()
        stack.callback(self.kill)

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.child = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.env, cwd=self.log.parent
            )

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()

    def check_running(self) -> None:
        if self.child.poll() is not None:
            tail = self.log.read_text(errors="replace")[-1000:]
            raise Failure(f"{self.log.stem} exited with {self.child.returncode}: {tail}")

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.child.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class RedisServer(Process):
    """A process that speaks RESP and takes `--port`: Valkey, an embedded server or a gateway."""

    def __init__(self, stack: contextlib.ExitStack, command: Sequence[object], log: Path) -> None:
        self.port = free_port()
        super().__init__(stack, [*command, "--port", self.port], log)
        self.wait_ready()

    def wait_ready(self) -> None:
        wait_for(self.answers, f"{self.log.stem} to answer")

    def answers(self) -> bool:
        self.check_running()
        # The process id proves that the port is not another server's.
        with contextlib.suppress(OSError, ReplyError), Client(self.port, 5) as client:
            return f"process_id:{self.child.pid}\r\n" in str(client.call("INFO", "server"))
        return False


class Cluster:
    """Three initialized nodes, with their data and logs in `folder`. `wrap` may change each node's command."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        nokv: str,
        folder: Path,
        wrap: Callable[[Sequence[object]], Sequence[object]] = list,
    ) -> None:
        self.stack, self.nokv, self.folder = stack, nokv, folder
        addresses = {store: f"127.0.0.1:{free_port()}" for store in (1, 2, 3)}
        self.addresses = ",".join(addresses.values())
        self.nodes: dict[int, Process] = {}
        for store, address in addresses.items():
            peers = [f"--peer={other}={at}" for other, at in addresses.items() if other != store]
            command = [nokv, "serve", "--workdir", folder / f"node{store}", "--store-id", store, "--addr", address]
            self.nodes[store] = Process(stack, wrap(command + peers), folder / f"node{store}.log")
        for node in self.nodes.values():
            time.sleep(0.1)
            node.check_running()
        self.admin("init")

    def admin(self, *words: str) -> Any:
        """Runs `nokv cluster WORDS` and returns its JSON output."""
        command = [self.nokv, "cluster", *words, "--json", "--pd-addr", self.addresses]
        result = subprocess.run(command, capture_output=True, text=True)
        if result.returncode:
            raise Failure(f"nokv cluster {' '.join(words)}: {result.stdout[-500:]}{result.stderr[-500:]}")
        return json.loads(result.stdout)

    def gateway(self, name: str) -> RedisServer:
        return RedisServer(self.stack, [self.nokv, "redis", "--pd-addr", self.addresses], self.folder / f"{name}.log")

    def wait_healthy(self) -> None:
        for node in self.nodes.values():
            node.check_running()
        self.admin("status", "--wait")

    def leader(self, key: str | None) -> Process:
        """The node that leads the region of `key`, or the control region for None."""
        deadline = time.monotonic() + 60
        while time.monotonic() < deadline:
            control, *regions = self.admin("regions")["regions"]
            region = control if key is None else [region for region in regions if region["start"] <= key][-1]
            if region["leader"] in self.nodes:
                return self.nodes[region["leader"]]
            time.sleep(0.1)
        raise Failure(f"region {region['id']} has no leader")
