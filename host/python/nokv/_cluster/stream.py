"""The responses of a watch. It continues at another node from the position of the last one."""

from __future__ import annotations

from collections.abc import Iterator

import grpc

from .._errors import InvalidArgumentError
from .clock import now
from .messages import WatchRequest, WatchResponse
from .nodes import TRANSIENT, Nodes, exception_of
from .ranges import message_of


class Stream:
    def __init__(self, nodes: Nodes, family: str, bounds: tuple[bytes, bytes], after: int | str | None) -> None:
        if bounds[0] >= bounds[1]:
            raise InvalidArgumentError("the range to watch is empty")
        self._nodes = nodes
        self._request = WatchRequest(range=message_of(family, *bounds))
        if isinstance(after, int):
            self._request.snapshot = after
        elif after is not None:
            self._request.position = after
        self._node = nodes.current
        self._call: tuple[grpc.Channel, Iterator[bytes]] | None = None
        self.is_closed = False
        # The failures since a node last sent more than its confirmation, and the time of the first.
        self._failures = 0
        self._failing_since = 0.0
        # The first response has no events. Once it has come, no change is missed.
        self.receive()

    @property
    def position(self) -> str:
        return self._request.position

    def receive(self) -> WatchResponse | None:
        """Wait for the next response. Return None once the stream is closed."""
        while True:
            self._nodes.check()
            is_new = self._call is None
            try:
                if self._call is None:
                    self._node = self._nodes.current
                    self._call = self._nodes.watch(self._node, self._request.SerializeToString())
                # ORDER: after the call is stored, so that a concurrent `close` is seen here or cancels it.
                if self.is_closed:
                    break
                response = WatchResponse.FromString(next(self._call[1]))
            except ValueError:
                # gRPC's error for a closed channel.
                self._nodes.check()
                raise
            except grpc.RpcError as error:
                self._disconnect()
                self._call = None
                if self.is_closed:
                    break
                # A node ends a watcher that has paused with RESOURCE_EXHAUSTED.
                is_transient = error.code() in TRANSIENT or error.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
                if self._failures == 0:
                    self._failing_since = now()
                self._failures += 1
                self._nodes.check()
                if not is_transient or now() > self._failing_since + self._nodes.timeout:
                    self._failures = 0
                    raise exception_of(error, self._node.address) from None
                self._nodes.fail_over(self._node, self._failures)
            except BaseException:
                # gRPC cannot continue a call after Ctrl-C, so the next step reconnects.
                self._disconnect()
                self._call = None
                raise
            else:
                if not is_new:
                    self._failures = 0
                self._request.position = response.position
                return response
        self.close()
        return None

    def close(self) -> None:
        self.is_closed = True
        self._disconnect()

    def _disconnect(self) -> None:
        if self._nodes.is_usable and (call := self._call) is not None:
            call[0].close()
