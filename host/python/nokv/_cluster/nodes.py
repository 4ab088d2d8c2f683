"""Sends a call to one node, and repeats it at the others until one answers."""

from __future__ import annotations

import os
import random
import threading
import time
import weakref
from collections.abc import Iterator
from typing import Literal

import grpc
from grpc import StatusCode

from .._errors import (
    ClosedError,
    Error,
    ForkError,
    InvalidArgumentError,
    NoSpaceError,
    NotFoundError,
    OutcomeUnknownError,
    ReadOnlyError,
    TooLargeError,
    UnavailableError,
    UnsupportedError,
)
from .access import Access
from .clock import now
from .messages import CommitRequest, GetRequest

_SERVICE = "/nokv_api.v1.KvService/"
# The nodes recognise a repeated commit for five minutes.
_TIMEOUT_SECONDS_MAX = 240
# The deadline of a call's first attempt. It doubles whenever an attempt misses it, and grows with the request.
_ATTEMPT_SECONDS = 5
_REQUEST_BYTES_PER_SECOND = 200_000
# A wrong address or certificate fails this soon in `connect`.
_FIRST_CONNECTION_SECONDS = 2
_PAUSE_SECONDS = 0.05
REQUEST_BYTES_MAX = 32 << 20

# The call may have taken effect. gRPC itself reports a broken stream as INTERNAL.
_IN_DOUBT = {
    StatusCode.UNAVAILABLE,
    StatusCode.DEADLINE_EXCEEDED,
    StatusCode.CANCELLED,
    StatusCode.UNKNOWN,
    StatusCode.INTERNAL,
}
TRANSIENT = {*_IN_DOUBT, StatusCode.ABORTED}
_EXCEPTIONS: dict[StatusCode, type[Error]] = {
    StatusCode.OUT_OF_RANGE: NotFoundError,
    StatusCode.RESOURCE_EXHAUSTED: TooLargeError,
    **dict.fromkeys(TRANSIENT, UnavailableError),
}

_open: weakref.WeakSet[Nodes] = weakref.WeakSet()
# A forked child never frees its parent's channels, whose sockets it shares.
_inherited: list[Nodes] = []


def _after_fork() -> None:
    for nodes in _open:
        nodes.is_usable = False
        _inherited.append(nodes)
    _open.clear()


os.register_at_fork(after_in_child=_after_fork)


def abandon_all() -> None:
    """End all running calls now, also commits."""
    for nodes in list(_open):
        nodes.timeout = 0
        nodes.close()


def _was_not_sent(error: grpc.RpcError) -> bool:
    text = error.details() or ""
    return error.code() == StatusCode.UNAVAILABLE and text.startswith(("failed to connect to all", "errors resolving"))


def exception_of(error: grpc.RpcError, address: str, is_write: bool = False) -> Error:
    code, text = error.code(), error.details() or ""
    if code in TRANSIENT:
        return UnavailableError(f"the cluster does not answer; the last attempt was at {address}: {text}")
    if code == StatusCode.UNIMPLEMENTED:
        return UnsupportedError(f"{address} is not a NoKV node, or needs an upgrade: {text}")
    if code == StatusCode.RESOURCE_EXHAUSTED and text.startswith("disks are full"):
        return NoSpaceError(text)
    if code == StatusCode.FAILED_PRECONDITION and is_write:
        return ReadOnlyError(text)
    return _EXCEPTIONS.get(code, InvalidArgumentError)(text)


class Node:
    def __init__(self, address: str, access: Access) -> None:
        self.address = address
        self.channel = access.channel(address)
        # Without serializers, so that a repeat sends the same bytes.
        self.methods: dict[str, grpc.UnaryUnaryMultiCallable[bytes, bytes]] = {
            name: self.channel.unary_unary(_SERVICE + name) for name in ("Get", "Scan", "Commit")
        }


class Nodes:
    """The connections to a cluster. Threads may share them."""

    def __init__(self, addresses: list[str], access: Access, timeout: float) -> None:
        if timeout == 0:
            raise InvalidArgumentError("timeout must be above 0")
        self.addresses = tuple(addresses)
        self.metadata = access.metadata
        self.timeout = min(timeout, _TIMEOUT_SECONDS_MAX)
        self.is_usable = True
        self._pid = os.getpid()
        self._access = access
        self._watch_channels: weakref.WeakSet[grpc.Channel] = weakref.WeakSet()
        self._nodes = [Node(address, access) for address in addresses]
        # By chance, so that the clients of a cluster spread over its nodes.
        self.current = random.SystemRandom().choice(self._nodes)
        # The threads that are in a commit.
        self._committing: list[int] = []
        self._commits_ended = threading.Condition()
        _open.add(self)
        try:
            self.call("Get", GetRequest().SerializeToString(), unreached_seconds=_FIRST_CONNECTION_SECONDS)
        except BaseException as error:
            self.close()
            if isinstance(error, UnavailableError):
                raise UnavailableError(f"{error}; check it with nokv cluster status") from None
            raise

    def check(self) -> None:
        if self.is_usable:
            return
        if os.getpid() != self._pid:
            raise ForkError("a connection belongs to the process that made it: call nokv.connect in the child")
        raise ClosedError("the database is closed")

    def close(self) -> None:
        if os.getpid() != self._pid:
            return
        with self._commits_ended:
            self.is_usable = False
            # This is a signal handler, and the commit that it has interrupted closes the channels when it ends.
            if threading.get_ident() in self._committing:
                return
            # With a limit, because Ctrl-C can keep a commit from signing off.
            self._commits_ended.wait_for(lambda: not self._committing, self.timeout + _PAUSE_SECONDS)
            channels = [*(node.channel for node in self._nodes), *self._watch_channels]
        for channel in channels:
            channel.close()

    def watch(self, node: Node, request: bytes) -> tuple[grpc.Channel, Iterator[bytes]]:
        """Each watch has a connection of its own, because one carries only 256 calls at a time."""
        channel = self._access.channel(node.address)
        with self._commits_ended:
            self.check()
            self._watch_channels.add(channel)
        method: grpc.UnaryStreamMultiCallable[bytes, bytes] = channel.unary_stream(_SERVICE + "Watch")
        return channel, method(request, None, self.metadata)

    def fail_over(self, failed: Node, failures: int) -> None:
        """Go on to the node after `failed`. Pause if this call has now tried them all."""
        if self.current is failed:
            self.current = self._nodes[(self._nodes.index(failed) + 1) % len(self._nodes)]
        if failures % len(self._nodes) == 0:
            time.sleep(_PAUSE_SECONDS)

    def commit(self, request: CommitRequest) -> bytes:
        request.id = os.urandom(16).hex()
        data = request.SerializeToString()
        if len(data) > REQUEST_BYTES_MAX:
            raise TooLargeError(f"the commit has {len(data)} bytes, and a cluster's limit is {REQUEST_BYTES_MAX}")

        # ORDER: before the lock, which another thread of a forked child's parent may have held.
        self.check()
        with self._commits_ended:
            self.check()
            self._committing.append(threading.get_ident())
        try:
            return self.call("Commit", data)
        finally:
            with self._commits_ended:
                self._committing.remove(threading.get_ident())
                is_last = not self.is_usable and not self._committing
                if is_last:
                    self._commits_ended.notify_all()
            if is_last:
                self.close()

    def call(self, method: Literal["Get", "Scan", "Commit"], request: bytes, unreached_seconds: float = 0) -> bytes:
        """Return the response. With `unreached_seconds`, give up that early if no connection comes about."""
        is_write = method == "Commit"
        begun = now()
        left = self.timeout
        attempt_seconds = _ATTEMPT_SECONDS + len(request) / _REQUEST_BYTES_PER_SECOND
        was_sent = is_in_doubt = False
        failures = 0

        while True:
            # `close` waits for a commit, so that it learns its outcome.
            if not is_write:
                self.check()
            node = self.current
            try:
                return node.methods[method](request, min(attempt_seconds, left), self.metadata)
            except ValueError:
                # gRPC's error for a closed channel.
                if is_in_doubt:
                    raise OutcomeUnknownError("the write may or may not have taken effect: it was abandoned") from None
                self.check()
                raise
            except grpc.RpcError as error:
                if not _was_not_sent(error):
                    was_sent = True
                    is_in_doubt |= is_write and error.code() in _IN_DOUBT
                if error.code() == StatusCode.DEADLINE_EXCEEDED:
                    attempt_seconds *= 2
                failure = exception_of(error, node.address, is_write)

            if isinstance(failure, UnavailableError):
                failures += 1
                self.fail_over(node, failures)
                patience = self.timeout if was_sent or not unreached_seconds else min(unreached_seconds, self.timeout)
                if (left := begun + patience - now()) > 0:
                    continue
            # A refusal of a repeat says nothing about the attempts before it.
            if is_in_doubt:
                raise OutcomeUnknownError(f"the write may or may not have taken effect: {failure}")
            raise failure
