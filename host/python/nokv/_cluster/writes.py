"""The buffered writes of a transaction in one column family, and what it has read there."""

from __future__ import annotations

import heapq
import math
from bisect import bisect_left
from collections.abc import Iterator
from operator import itemgetter
from typing import NamedTuple

from .._errors import TooLargeError
from .clock import now
from .messages import CommitRequest
from .ranges import KEY_BYTES_MAX, Ranges, after

# The limits of kv.proto.
KEYS_MAX = 100_000
RANGES_MAX = 4096
_PUT_BYTES_MAX = 8_126_400
_TTL_MS_MAX = 1 << 52


def check_size(key: bytes, value: bytes = b"") -> None:
    if len(key) > KEY_BYTES_MAX:
        raise TooLargeError(f"the key has {len(key)} bytes, and a cluster's limit is {KEY_BYTES_MAX}")
    if (size := len(key) + len(value)) > _PUT_BYTES_MAX:
        raise TooLargeError(f"the key and its value have {size} bytes, and a cluster's limit is {_PUT_BYTES_MAX}")


class Put(NamedTuple):
    value: bytes
    # The time of expiry by `now`, or None.
    deadline: float | None

    def ttl_ms(self) -> int | None:
        """Return the time that is left, which may be negative."""
        if self.deadline is None:
            return None
        return min(math.ceil((self.deadline - now()) * 1000), _TTL_MS_MAX)

    def add_to(self, request: CommitRequest, family: str, key: bytes) -> None:
        if (ttl_ms := self.ttl_ms()) is None or ttl_ms > 0:
            request.puts.add(family=family, key=key, value=self.value, ttl_ms=ttl_ms or 0)
        else:
            request.deletes.add(family=family, key=key)


def put_of(key: bytes, value: bytes, ttl_ms: int) -> Put:
    """A TTL counts from this call, although the cluster counts from the commit."""
    check_size(key, value)
    return Put(value, now() + ttl_ms / 1000 if ttl_ms else None)


class FamilyState:
    def __init__(self) -> None:
        # None is a delete.
        self.writes: dict[bytes, Put | None] = {}
        # The version and the expiry time of each stored key that was read. An absent key has version 0.
        self.reads: dict[bytes, tuple[int, int]] = {}
        # The range that each scan has passed so far.
        self.scanned: list[list[bytes]] = []
        # Ranges in which every stored key has a write. Scans skip them, so draining a queue takes linear time.
        # The first is for scans with values, which do not see Redis collections, and the second for those of keys.
        self.hidden = Ranges(), Ranges()
        # For each written key, how many others were written before it first was.
        self._ranks: dict[bytes, int] = {}
        # The puts in key order, as of the last scan, and the keys that were written since.
        self._sorted: list[tuple[bytes, bytes]] = []
        self._unsorted: set[bytes] = set()

    def write(self, key: bytes, put: Put | None) -> None:
        self.writes[key] = put
        self._ranks.setdefault(key, len(self._ranks))
        self._unsorted.add(key)

    def _puts_in(self, lower: bytes, upper: bytes) -> list[tuple[bytes, bytes]]:
        if len(self._unsorted) > len(self._sorted):
            kept = [row for row in self._sorted if row[0] not in self._unsorted]
            added = [(key, put.value) for key in self._unsorted if (put := self.writes[key])]
            self._sorted = sorted(kept + added)
        else:
            for key in self._unsorted:
                at = bisect_left(self._sorted, (key,))
                is_present = at < len(self._sorted) and self._sorted[at][0] == key
                self._sorted[at : at + is_present] = [(key, put.value)] if (put := self.writes[key]) else []
        self._unsorted.clear()
        return self._sorted[bisect_left(self._sorted, (lower,)) : bisect_left(self._sorted, (upper,))]

    def merged(
        self, stored: Iterator[tuple[bytes, bytes]], lower: bytes, upper: bytes, reverse: bool, keys_only: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        """Put the writes so far on top of the `stored` rows of a range, and record how far the caller reads."""
        own = self._puts_in(lower, upper)
        written = len(self._ranks)
        passed = [upper, upper] if reverse else [lower, lower]
        self.scanned.append(passed)

        def visible() -> Iterator[tuple[bytes, bytes]]:
            is_first = True
            for row in stored:
                if self._ranks.get(row[0], written) >= written:
                    if is_first:
                        self.hidden[keys_only].add(*((after(row[0]), upper) if reverse else (lower, row[0])))
                    is_first = False
                    yield row
            if is_first:
                self.hidden[keys_only].add(lower, upper)

        def recorded() -> Iterator[tuple[bytes, bytes]]:
            for row in heapq.merge(reversed(own) if reverse else own, visible(), key=itemgetter(0), reverse=reverse):
                passed[:] = (row[0], upper) if reverse else (lower, after(row[0]))
                yield row
            passed[:] = lower, upper

        return recorded()

    def scanned_ranges(self) -> Ranges:
        ranges = Ranges()
        for lower, upper in sorted(self.scanned):
            ranges.add(lower, upper)
        return ranges
