"""RESP2 and RESP3 clients for loopback. They never retry or reconnect, so they hide no failure and no delay."""

import socket
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Self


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

    def __init__(self, port: int, protocol: int = 2, timeout: float = 120, host: str = "127.0.0.1") -> None:
        self.socket = socket.create_connection((host, port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        if protocol != 2:
            self.must("HELLO", protocol)

    def __enter__(self) -> Self:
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
        lines = (text.decode() if isinstance(text, bytes) else text).splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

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


class ReplyError(Exception):
    """The server answered a TextClient with an error."""


class TextClient(Client):
    """Decodes strings and statuses to str, unwraps Typed replies, and raises ReplyError for an error."""

    def __init__(self, port: int, timeout: float = 60) -> None:
        super().__init__(port, timeout=timeout)

    def read(self) -> Any:
        reply = super().read()
        if isinstance(reply, Error):
            raise ReplyError(reply.text.decode())
        if isinstance(reply, Status):
            reply = reply.text
        elif isinstance(reply, Typed):
            reply = reply.value
        return reply.decode() if isinstance(reply, bytes) else reply
