"""Starts, kills and restarts NoKV, Redis and Valkey on loopback.

    with Servers(nokv) as servers:
        redis, ours = Client(servers.real("redis-8.8").port), Client(servers.embedded().port)
        assert redis.call("PING") == ours.call("PING") == Status(b"PONG")

Real servers are found as $NOKV_TEST_SERVERS/NAME/bin/redis-server. `.ci/servers` installs them.
"""

import contextlib
import json
import os
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar

from resp import Client, Failure, ReplyError, Status

T = TypeVar("T")

PORTS_TAKEN: set[int] = set()


def unwind_on_sigterm() -> None:
    """Makes SIGTERM stop the child processes too, as Ctrl-C does."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))


def dependencies() -> Path:
    """The directory with the applications' packages, installed on first use."""
    return Path(
        subprocess.check_output([Path(__file__).resolve().parents[2] / "redis/apps/deps.sh"], text=True).strip()
    )


def free_port() -> int:
    """A port below the ephemeral range, so that no outgoing connection takes it while its server is down."""
    while True:
        port = random.randrange(21000, 32000)
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            if port not in PORTS_TAKEN:
                PORTS_TAKEN.add(port)
                return port


def wait_for(condition: Callable[[], T | None], what: str, seconds: float = 120) -> T:
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise Failure(f"waited {seconds} s for {what}")
        time.sleep(0.01)
    return result


class Process:
    """A restartable child process that is killed when `stack` unwinds. It runs in the folder of its log."""

    def __init__(
        self, stack: contextlib.ExitStack, command: Sequence[object], log: Path, env: Mapping[str, str] | None = None
    ) -> None:
        self.command, self.log, self.env = [str(word) for word in command], log, env
        self.folder = log.parent
        if os.sep in self.command[0]:
            self.command[0] = os.path.abspath(self.command[0])
        self.start()
        stack.callback(self.kill)

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.child = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.env, cwd=self.folder
            )

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()

    def stop(self) -> int:
        """Sends SIGTERM, and returns the exit code."""
        self.child.terminate()
        return self.child.wait(120)

    def find(self, pattern: str) -> str:
        """Waits until the log matches `pattern`, and returns the first group."""

        def search() -> re.Match[str] | None:
            self.check_running()
            return re.search(pattern, self.log.read_text(errors="replace"))

        return wait_for(search, f"{pattern} in {self.log}")[1]

    def check_running(self) -> None:
        if self.child.poll() is not None:
            tail = self.log.read_text(errors="replace")[-1000:]
            raise Failure(f"{self.log} exited with {self.child.returncode}: {tail}")

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.child.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def cpu_seconds(processes: Sequence[Process]) -> float:
    """The CPU time of all their threads, in nanosecond steps. /proc counts only in ticks."""
    # Linux's id of a process's CPU clock, as clock_getcpuclockid gives it.
    return sum(time.clock_gettime(~process.child.pid << 3 | 2) for process in processes)


def settle(processes: Sequence[Process], step_seconds: float, seconds_max: float) -> None:
    """Waits for flushes and compactions: for a step in which the processes use less than 5% of a core each."""
    for _ in range(round(seconds_max / step_seconds)):
        before = cpu_seconds(processes)
        time.sleep(step_seconds)
        if cpu_seconds(processes) - before < 0.05 * step_seconds * len(processes):
            return


class RedisServer(Process):
    """A process that speaks RESP and takes `--port`: Valkey, an embedded server or a gateway."""

    def __init__(self, stack: contextlib.ExitStack, command: Sequence[object], log: Path, wait: bool = True) -> None:
        self.port = free_port()
        super().__init__(stack, [*command, "--port", self.port], log)
        if wait:
            self.wait_ready()

    def wait_ready(self) -> None:
        wait_for(self.answers, f"{self.log} to answer")

    def answers(self) -> bool:
        self.check_running()
        # The process id proves that the port is not another server's.
        with contextlib.suppress(OSError, Failure), Client(self.port, timeout=10) as client:
            is_own = client.info("server")["process_id"] == str(self.child.pid)
            return is_own and client.call("PING") == Status(b"PONG")
        return False


def admin(nokv: str | Path, addresses: str, *words: str) -> str:
    """Runs `nokv cluster WORDS` and returns its output."""
    result = subprocess.run([nokv, "cluster", *words, "--pd-addr", addresses], capture_output=True, text=True)
    if result.returncode:
        raise Failure(f"nokv cluster {' '.join(words)}: {result.stdout[-500:]}{result.stderr[-500:]}")
    return result.stdout


class Cluster:
    """Initialized nodes, with their data and logs in `folder`. `wrap` may change each node's command.

    With `has_gateways`, each node also serves Redis.
    """

    def __init__(
        self,
        stack: contextlib.ExitStack,
        nokv: str,
        folder: Path,
        wrap: Callable[[Sequence[object]], Sequence[object]] = list,
        nodes: int = 3,
        has_gateways: bool = False,
    ) -> None:
        self.stack, self.nokv, self.folder = stack, nokv, folder
        addresses = {store: f"127.0.0.1:{free_port()}" for store in range(1, nodes + 1)}
        self.addresses = ",".join(addresses.values())
        self.nodes: dict[int, Process] = {}
        self.redis_ports = {store: free_port() for store in addresses if has_gateways}
        for store, address in addresses.items():
            peers = [f"--peer={other}={at}" for other, at in addresses.items() if other != store]
            command = [nokv, "serve", "--workdir", folder / f"node{store}", "--store-id", store, "--addr", address]
            if has_gateways:
                command += ["--redis-addr", f"127.0.0.1:{self.redis_ports[store]}"]
            self.nodes[store] = Process(stack, wrap(command + peers), folder / f"node{store}.log")
        for node in self.nodes.values():
            time.sleep(0.1)
            node.check_running()
        self.admin("init")

    def admin(self, *words: str) -> Any:
        """Runs `nokv cluster WORDS` and returns its JSON output."""
        return json.loads(admin(self.nokv, self.addresses, *words, "--json"))

    def gateway(self, name: str) -> RedisServer:
        return RedisServer(self.stack, [self.nokv, "redis", "--pd-addr", self.addresses], self.folder / f"{name}.log")

    def follower_port(self) -> int:
        """Waits until one node leads all regions, and returns the Redis port of another, as most clients use."""

        def leader() -> int | None:
            leaders = {region["leader"] for region in self.admin("regions")["regions"]}
            time.sleep(0.2)
            return leaders.pop() if len(leaders) == 1 else None

        def answers() -> bool:
            with contextlib.suppress(OSError, Failure, ReplyError), Client(port, timeout=10) as client:
                return client.call("PING") == Status(b"PONG")
            return False

        self.wait_healthy()
        leading = wait_for(leader, "the leaders to gather")
        port = next(port for store, port in self.redis_ports.items() if store != leading)
        wait_for(answers, "a node's gateway to answer")
        return port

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


def real_program(name: str) -> Path | None:
    """The server `name`, such as redis-7.4, redis-8.8 or valkey-9.1, if it is installed."""
    folder = os.environ.get("NOKV_TEST_SERVERS")
    program = Path(folder or "", name, "bin", "redis-server")
    return program.absolute() if folder and program.exists() else None


class Servers(contextlib.ExitStack):
    """Starts servers in a temporary directory. Leaving the `with` block, or SIGTERM, kills them and removes it."""

    def __init__(self, nokv: str | Path) -> None:
        super().__init__()
        unwind_on_sigterm()
        self.nokv = Path(nokv).absolute()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="nokv-servers-")))
        self._embedded: list[RedisServer] = []
        self._clusters: list[str] = []

    def real(self, name: str, *options: object) -> RedisServer:
        program = real_program(name)
        if program is None:
            raise Failure(f"{name} is not in $NOKV_TEST_SERVERS; .ci/servers installs it")
        return self._serve(name, [program, "--bind", "127.0.0.1", "--save", "", *options])

    def embedded(self, *options: object) -> RedisServer:
        self._embedded.append(self._serve("embedded", [self.nokv, "redis", "--workdir", "db", *options]))
        return self._embedded[-1]

    def cluster(self, nodes: int = 3) -> str:
        """Starts and initializes a cluster. Returns its addresses, as `--cluster` and `gateway` take them."""
        self._clusters.append(Cluster(self, str(self.nokv), self._new_folder("cluster"), nodes=nodes).addresses)
        return self._clusters[-1]

    def check(self) -> None:
        """Kills the embedded servers, and runs `nokv check` on their directories and on the clusters."""
        for server in self._embedded:
            server.kill()
        folders = [server.folder / "db" for server in self._embedded]
        targets = [("--workdir", str(folder)) for folder in folders if folder.exists()]
        for target in targets + [("--cluster", addresses) for addresses in self._clusters]:
            result = subprocess.run([self.nokv, "check", *target], capture_output=True, text=True)
            if result.returncode:
                raise Failure(f"nokv check {' '.join(target)}: {result.stdout[:2000]}{result.stderr[-500:]}")

    def admin(self, addresses: str, *words: str) -> str:
        return admin(self.nokv, addresses, *words)

    def gateway(self, addresses: str, *options: object) -> RedisServer:
        return self._serve("gateway", [self.nokv, "redis", "--cluster", addresses, "--insecure", *options])

    def _new_folder(self, name: str) -> Path:
        return Path(tempfile.mkdtemp(prefix=f"{name}-", dir=self.folder))

    def _serve(self, name: str, command: Sequence[object]) -> RedisServer:
        return RedisServer(self, command, self._new_folder(name) / "log")
