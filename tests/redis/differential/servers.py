"""Starts real Redis and Valkey servers and NoKV on loopback, and talks to them in RESP2 or RESP3.

    with Servers(nokv) as servers:
        redis, ours = Client(servers.real("redis-8.8").port), Client(servers.embedded().port)
        assert redis.call("PING") == ours.call("PING") == Status(b"PONG")

Real servers are found as $NOKV_TEST_SERVERS/NAME/bin/redis-server. `.ci/servers` installs them.
"""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any


class Failure(Exception):
    """The run cannot continue."""


@dataclass(frozen=True)
class Status:
    text: bytes


@dataclass(frozen=True)
class Error:
    text: bytes

    @property
    def code(self) -> bytes:
        """The first word, such as ERR or WRONGTYPE."""
        return self.text.split(b" ", 1)[0]


@dataclass(frozen=True)
class Typed:
    """A reply that Python has no distinct type for. `kind` is its RESP marker.

    `value` is the text of a double (,), boolean (#), big number (() or verbatim string (=), the items of a set (~) or
    push (>), the pairs of a map (%), or None for the null array of RESP2 (*).
    """

    kind: str
    value: Any


def encode(words: Iterable[object]) -> bytes:
    parts = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


class Client:
    """One connection that never retries. A reply is bytes, int, None, list, Status, Error or Typed."""

    def __init__(self, port: int, protocol: int = 2, timeout: float = 120) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        if protocol != 2:
            self.must("HELLO", protocol)

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def send(self, commands: Iterable[Iterable[object]]) -> None:
        self.socket.sendall(b"".join(map(encode, commands)))

    def pipeline(self, commands: Sequence[Iterable[object]]) -> list[Any]:
        self.send(commands)
        return [self.read() for _ in commands]

    def call(self, *words: object) -> Any:
        """Returns the reply, even if it is an error."""
        return self.pipeline([words])[0]

    def must(self, *words: object) -> Any:
        """Returns the reply, and raises Failure if it is an error."""
        reply = self.call(*words)
        if isinstance(reply, Error):
            raise Failure(f"{words[:4]}: {reply.text.decode(errors='replace')}")
        return reply

    def info(self, section: str) -> dict[str, str]:
        reply = self.must("INFO", section)
        text = reply.value[4:] if isinstance(reply, Typed) else reply
        return dict(line.split(":", 1) for line in text.decode().splitlines() if ":" in line)

    def read(self) -> Any:
        line = self.input.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        kind, rest = chr(line[0]), line[1:-2]
        match kind:
            case "+":
                return Status(rest)
            case "-":
                return Error(rest)
            case ":":
                return int(rest)
            case "_":
                return None
            case "$":
                return None if rest == b"-1" else self.input.read(int(rest) + 2)[:-2]
            case "=":
                return Typed(kind, self.input.read(int(rest) + 2)[:-2])
            case "," | "#" | "(":
                return Typed(kind, rest)
            case "*":
                return Typed(kind, None) if rest == b"-1" else [self.read() for _ in range(int(rest))]
            case "~" | ">":
                return Typed(kind, [self.read() for _ in range(int(rest))])
            case "%":
                return Typed(kind, [(self.read(), self.read()) for _ in range(int(rest))])
        raise Failure(f"not a RESP reply: {line!r}")


def real_program(name: str) -> Path | None:
    """The server `name`, such as redis-7.4, redis-8.8 or valkey-9.1, if it is installed."""
    folder = os.environ.get("NOKV_TEST_SERVERS")
    program = Path(folder or "", name, "bin", "redis-server")
    return program.absolute() if folder and program.exists() else None


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        probes = [stack.enter_context(socket.socket()) for _ in range(count)]
        for probe in probes:
            probe.bind(("127.0.0.1", 0))
        return [probe.getsockname()[1] for probe in probes]


def wait_for(condition: Callable[[], bool], what: str, seconds: float = 120) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise Failure(f"waited {seconds} s for {what}")
        time.sleep(0.02)


class Process:
    """A restartable child process that listens on `port`. It runs in `folder`, which also holds its log."""

    def __init__(self, command: Sequence[object], folder: Path, port: int) -> None:
        self.command, self.folder, self.port = [str(word) for word in command], folder, port
        self.start()

    def start(self) -> None:
        with (self.folder / "log").open("ab") as log:
            self.child = subprocess.Popen(
                self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.folder
            )

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()

    def check_running(self) -> None:
        if self.child.poll() is not None:
            tail = (self.folder / "log").read_text(errors="replace")[-1000:]
            raise Failure(f"{self.folder.name} exited with {self.child.returncode}: {tail}")

    def answers(self) -> bool:
        """Does it answer RESP? The process id proves that the port is not another server's."""
        self.check_running()
        with contextlib.suppress(OSError, Failure), Client(self.port, timeout=10) as client:
            is_own = client.info("server")["process_id"] == str(self.child.pid)
            return is_own and client.call("PING") == Status(b"PONG")
        return False


class Servers(contextlib.ExitStack):
    """Starts servers in a temporary directory. Leaving the `with` block, or SIGTERM, kills them and removes it."""

    def __init__(self, nokv: str | Path) -> None:
        super().__init__()
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
        self.nokv = Path(nokv).absolute()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="nokv-differential-")))

    def real(self, name: str, *options: object) -> Process:
        program = real_program(name)
        if program is None:
            raise Failure(f"{name} is not in $NOKV_TEST_SERVERS; .ci/servers installs it")
        return self._serve(name, [program, "--bind", "127.0.0.1", "--save", "", *options])

    def embedded(self, *options: object) -> Process:
        return self._serve("embedded", [self.nokv, "redis", "--workdir", "db", *options])

    def cluster(self, nodes: int = 3) -> str:
        """Starts and initializes a cluster. Returns its addresses, as `--cluster` and `gateway` take them."""
        ports = dict(enumerate(free_ports(nodes), 1))
        for store, port in ports.items():
            peers = [f"--peer={other}=127.0.0.1:{at}" for other, at in ports.items() if other != store]
            command = [self.nokv, "serve", "--workdir", "db", "--store-id", store, "--addr", f"127.0.0.1:{port}"]
            self._spawn(f"node{store}", command + peers, port)
        addresses = ",".join(f"127.0.0.1:{port}" for port in ports.values())
        self.admin(addresses, "init")
        return addresses

    def admin(self, addresses: str, *words: str) -> str:
        """Runs `nokv cluster WORDS` and returns its output."""
        result = subprocess.run([self.nokv, "cluster", *words, "--cluster", addresses], capture_output=True, text=True)
        if result.returncode:
            raise Failure(f"nokv cluster {' '.join(words)}: {result.stdout[-500:]}{result.stderr[-500:]}")
        return result.stdout

    def gateway(self, addresses: str, *options: object) -> Process:
        return self._serve("gateway", [self.nokv, "redis", "--cluster", addresses, *options])

    def _spawn(self, name: str, command: Sequence[object], port: int) -> Process:
        process = Process(command, Path(tempfile.mkdtemp(prefix=f"{name}-", dir=self.folder)), port)
        self.callback(process.kill)
        return process

    def _serve(self, name: str, command: Sequence[object]) -> Process:
        [port] = free_ports(1)
        process = self._spawn(name, [*command, "--port", port], port)
        wait_for(process.answers, f"{name} to answer")
        return process
