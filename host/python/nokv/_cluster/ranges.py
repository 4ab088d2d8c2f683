"""Key ranges, as an inclusive start and an exclusive end."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from .messages import Range

KEY_BYTES_MAX = 65_534
# Above all keys.
END = b"\xff" * (KEY_BYTES_MAX + 1)


def _after_prefix(prefix: bytes) -> bytes:
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else END


def _short(bound: bytes) -> bytes:
    """Return a bound between the same keys that is no longer than a key, or is END."""
    return bound if len(bound) <= KEY_BYTES_MAX or bound is END else _after_prefix(bound[:KEY_BYTES_MAX])


def after(key: bytes) -> bytes:
    return _short(key + b"\0")


def bounds_of(start: bytes | None, stop: bytes | None, prefix: bytes | None = None) -> tuple[bytes, bytes]:
    """Return the range that the arguments of a scan select. It is empty unless its start is below its end."""
    lower, upper = start or b"", END if stop is None else stop
    if prefix:
        lower, upper = max(lower, prefix), min(upper, _after_prefix(prefix))
    return _short(lower), _short(upper)


def message_of(family: str, lower: bytes, upper: bytes) -> Range:
    """Return the message for a range that is not empty."""
    return Range(family=family, start=lower, end=b"" if upper == END else upper)


class Ranges:
    """A union of ranges."""

    def __init__(self) -> None:
        # The starts and ends in turn, in ascending order.
        self._edges: list[bytes] = []

    def add(self, lower: bytes, upper: bytes) -> None:
        if lower < upper:
            first, last = bisect_left(self._edges, lower), bisect_right(self._edges, upper)
            # An edge at an odd place is inside one of the ranges.
            self._edges[first:last] = [edge for edge, at in ((lower, first), (upper, last)) if at % 2 == 0]

    def trim(self, lower: bytes, upper: bytes) -> tuple[bytes, bytes]:
        """Return the range without the parts at both of its ends that the union covers."""
        first, last = bisect_right(self._edges, lower), bisect_left(self._edges, upper)
        return self._edges[first] if first % 2 else lower, self._edges[last - 1] if last % 2 else upper

    def __len__(self) -> int:
        return len(self._edges) // 2

    def joined(self, group: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield one range that covers each `group` consecutive ones."""
        for first in range(0, len(self._edges), 2 * group):
            yield self._edges[first], self._edges[min(first + 2 * group, len(self._edges)) - 1]
