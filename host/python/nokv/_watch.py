"""`Watch`: the changes of a cluster's keys."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Literal, NamedTuple

if TYPE_CHECKING:
    from typing_extensions import Self  # noqa: UP035

    from ._cluster.stream import Stream

# By the numbers of `EventType` in kv.proto.
_KINDS: dict[int, Literal["put", "delete"]] = {1: "put", 2: "delete"}


class Event(NamedTuple):
    """One change of a key. Expiry causes none."""

    kind: Literal["put", "delete", "update"]
    """An update is a change of a Redis collection, or of a long string that a Redis client has stored in chunks."""
    key: bytes
    value: bytes | None
    """None unless it is a put."""
    version: int
    """The same for all events of a commit, and higher for each later change of the key."""


class Watch:
    """An endless iterator over changes, in commit order. If its node fails, it goes on at another one, without a gap
    or a repeat. After an UnavailableError it can be used again.
    """

    position: str
    """Pass this text as `after` to continue later. Up to 256 KiB of events that were returned may then come again."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._events: deque[Event] = deque()
        self.position = stream.position

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        while not self._events:
            if (response := self._stream.receive()) is None:
                raise StopIteration
            for event in response.events:
                kind: Literal["put", "delete", "update"] = _KINDS.get(event.type, "update")
                row = event.row
                self._events.append(Event(kind, row.key, row.value if kind == "put" else None, row.version))
            if not self._events:
                self.position = response.position
        if self._stream.is_closed:
            raise StopIteration
        if len(self._events) == 1:
            self.position = self._stream.position
        return self._events.popleft()

    def close(self) -> None:
        """End the iteration, also if another thread is waiting in it."""
        self._stream.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
