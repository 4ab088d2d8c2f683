"""Sends requests on a fixed schedule.

A latency starts when its request is due, so a stall counts against every request that it delays.
"""

import contextlib
import gc
import random
import select
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from disk_load import KEY
from resp import Client, Failure, encode

HOT_KEY = b"hot"
HOT_VALUE = b"1"
CONNECTIONS_PER_STREAM = 32
TICKS_PER_SECOND = 2000
DRAIN_SECONDS_MAX = 30


@dataclass
class Load:
    seconds: int
    keys: int
    value_bytes: int
    gets_per_second: int
    sets_per_second: int


@dataclass
class Stream:
    """One class of requests. It has its own connections, so a read never queues behind a write in the client."""

    name: str
    per_second: int
    request: Callable[[], bytes]
    reply_header: bytes
    reply_body_bytes: int
    sent: int = 0
    idle: list["Connection"] = field(default_factory=list)
    latencies: list[float] = field(default_factory=list)

    def send_due(self, ticks: int) -> None:
        """Sends the requests of the first `ticks` ticks, while a connection is idle."""
        while self.idle:
            tick = self.sent * TICKS_PER_SECOND // self.per_second
            if tick >= ticks:
                return
            connection = self.idle.pop()
            connection.due = tick / TICKS_PER_SECOND
            connection.peer.sendall(self.request())
            self.sent += 1


@dataclass
class Connection:
    """Has at most one request in flight. Times are seconds since the first tick."""

    stream: Stream
    peer: socket.socket
    due: float = 0
    reply: bytes = b""

    def receive(self, now: float) -> None:
        stream = self.stream
        data = self.peer.recv(1 << 16)
        if not data:
            raise Failure(f"{stream.name}: the server closed the connection")
        self.reply += data
        if b"\n" in self.reply and not self.reply.startswith(stream.reply_header):
            raise Failure(f"{stream.name}: unexpected reply {self.reply[:200]!r}")
        if len(self.reply) >= len(stream.reply_header) + stream.reply_body_bytes:
            self.reply = b""
            stream.latencies.append(now - self.due)
            stream.idle.append(self)


def streams_of(load: Load) -> list[Stream]:
    rng = random.Random(1)

    def any_key() -> bytes:
        return KEY % rng.randrange(load.keys)

    def gets(name: str, key: Callable[[], bytes], size: int) -> Stream:
        return Stream(name, load.gets_per_second, lambda: encode([b"GET", key()]), b"$%d\r\n" % size, size + 2)

    def overwrite() -> bytes:
        return encode([b"SET", any_key(), rng.randbytes(load.value_bytes)])

    return [
        gets("hot `GET`", lambda: HOT_KEY, len(HOT_VALUE)),
        gets("any `GET`", any_key, load.value_bytes),
        Stream("`SET`", load.sets_per_second, overwrite, b"+OK\r\n", 0),
    ]


def drive(streams: list[Stream], connections: dict[int, Connection], poll: select.epoll, seconds: int) -> list[float]:
    """Runs until every request has its reply. Returns the lateness of each tick."""
    lateness: list[float] = []
    ticks = 0
    start = time.monotonic()
    while any(len(stream.latencies) < stream.per_second * seconds for stream in streams):
        # The timeout of epoll is rounded up to milliseconds, and that of select to microseconds.
        select.select([poll], [], [], max(0, start + ticks / TICKS_PER_SECOND - time.monotonic()))
        events = poll.poll(0)
        now = time.monotonic() - start
        if now > seconds + DRAIN_SECONDS_MAX:
            raise Failure(f"replies are missing {DRAIN_SECONDS_MAX} s after the last request was due; lower the rates")
        for descriptor, _ in events:
            connections[descriptor].receive(now)
        while ticks / TICKS_PER_SECOND <= now:
            lateness.append(now - ticks / TICKS_PER_SECOND)
            ticks += 1
        for stream in streams:
            stream.send_due(min(ticks, seconds * TICKS_PER_SECOND))
    return lateness


def latencies(port: int, load: Load) -> dict[str, list[float]]:
    """Runs `load`, whose keys must exist. Returns the latencies of each class, in seconds."""
    streams = streams_of(load)
    connections = {}
    with contextlib.ExitStack() as stack:
        poll = stack.enter_context(select.epoll())
        for stream in streams:
            for _ in range(CONNECTIONS_PER_STREAM):
                client = stack.enter_context(Client(port))
                client.must("PING")
                connection = Connection(stream, client.socket)
                connections[client.socket.fileno()] = connection
                stream.idle.append(connection)
                poll.register(client.socket, select.EPOLLIN)
        gc.disable()
        stack.callback(gc.enable)
        lateness = drive(streams, connections, poll, load.seconds)
    return {stream.name: stream.latencies for stream in streams} | {"client timer": lateness}
