"""The one mapping that databases, clusters, column families, snapshots and transactions are.

Its methods for single keys are native (`src/mapping.rs`), and work on any kind of handle (`src/handle.rs`).
"""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, MutableMapping, ValuesView
from typing import TYPE_CHECKING, Any, TypeVar, overload

from . import _nokv

if TYPE_CHECKING:
    from _typeshed import SupportsKeysAndGetItem

    from ._nokv import _Bytes

    _Key = TypeVar("_Key", bound=_Bytes)

_T = TypeVar("_T")
_ALL = (None, None, None, False)
_REQUIRED: Any = object()
_NO_END: Any = object()


class _Sorted(_nokv.Readable, Mapping[bytes, bytes]):
    """The reads of one column family."""

    __slots__ = ()

    def scan(
        self,
        start: _Bytes | None = None,
        stop: _Bytes | None = None,
        *,
        prefix: _Bytes | None = None,
        reverse: bool = False,
    ) -> _nokv.Scan[tuple[bytes, bytes]]:
        """Iterate over the (key, value) pairs with `start <= key < stop` whose keys begin with `prefix`.

        `reverse` returns the same pairs in descending order.
        """
        return self._scan((start, stop, prefix, reverse), "items")

    def scan_keys(
        self,
        start: _Bytes | None = None,
        stop: _Bytes | None = None,
        *,
        prefix: _Bytes | None = None,
        reverse: bool = False,
    ) -> _nokv.Scan[bytes]:
        """As `scan`, but read only the keys."""
        return self._scan((start, stop, prefix, reverse), "keys")

    def __iter__(self) -> Iterator[bytes]:
        return self.scan_keys()

    def __reversed__(self) -> Iterator[bytes]:
        return self.scan_keys(reverse=True)

    def __bool__(self) -> bool:
        return next(iter(self), None) is not None

    def items(self) -> ItemsView[bytes, bytes]:
        return _Items(self)

    def values(self) -> ValuesView[bytes]:
        return _Values(self)


class _RangeDeletes:
    """The range deletes of one column family in a database, batch or transaction."""

    __slots__ = ()

    if TYPE_CHECKING:

        def _delete_range(self, start: _Bytes, stop: _Bytes | None) -> None: ...

    def delete_range(self, start: _Bytes = b"", stop: _Bytes = _NO_END) -> None:
        """Delete the keys with `start <= key < stop` in one write, without reading them. Either may be left out."""
        # None is more likely the result of a failed lookup than a wish to delete everything.
        if stop is None:
            raise TypeError("stop must be bytes, not None")
        self._delete_range(start, None if stop is _NO_END else stop)


class _Blind(_nokv.WriteOnly, _RangeDeletes):
    """The writes of a batch to one column family."""

    __slots__ = ()


class _Mutable(_nokv.Writable, _Sorted, _RangeDeletes, MutableMapping[bytes, bytes]):
    """The reads and writes of one column family."""

    __slots__ = ()

    if TYPE_CHECKING:
        # Without keyword arguments, whose keys would be text.
        def update(
            self, other: SupportsKeysAndGetItem[_Key, _Bytes] | Iterable[tuple[_Bytes, _Bytes]] = (), /
        ) -> None: ...

    def clear(self) -> None:
        """Delete all keys in one write."""
        self.delete_range()

    def _atomically(self, function: Callable[[_Mutable], _T]) -> _T:
        """Call `function` on this family in a transaction. Programs rely on what is atomic for a dict."""
        return function(self)

    @overload
    def pop(self, key: _Bytes, /) -> bytes: ...
    @overload
    def pop(self, key: _Bytes, /, default: bytes) -> bytes: ...
    @overload
    def pop(self, key: _Bytes, /, default: _T) -> bytes | _T: ...
    def pop(self, key: _Bytes, /, default: object = _REQUIRED) -> object:
        """Atomically delete `key` and return its value. If it is absent, return `default` or raise KeyError."""
        if (value := self._atomically(lambda tx: tx._take(key))) is not None:
            return value
        if default is _REQUIRED:
            raise KeyError(bytes(key))
        return default

    def popitem(self) -> tuple[bytes, bytes]:
        """Atomically delete and return the pair with the smallest key."""
        while (key := next(iter(self), None)) is not None:
            if (value := self.pop(key, None)) is not None:
                return key, value
        raise KeyError("the mapping is empty")

    def setdefault(self, key: _Bytes, default: _Bytes = _REQUIRED) -> bytes:
        """Atomically set `key` to `default` if it is absent, and return its value."""
        return self._atomically(lambda tx: tx._get_or_set(key, default))

    def _take(self, key: _Bytes) -> bytes | None:
        if (value := self.get(key)) is not None:
            self.delete(key)
        return value

    def _get_or_set(self, key: _Bytes, default: _Bytes) -> bytes:
        if (value := self.get(key)) is not None:
            return value
        if not isinstance(default, (bytes, bytearray, memoryview)):
            raise TypeError(f"default must be bytes, not {'None' if default is _REQUIRED else type(default).__name__}")
        self[key] = default
        return bytes(default)


# The standard views look up each key again, which is slower and fails if the key was deleted meanwhile.
class _Items(ItemsView[bytes, bytes]):
    __slots__ = ()
    _mapping: _Sorted

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return self._mapping.scan()


class _Values(ValuesView[bytes]):
    __slots__ = ()
    _mapping: _Sorted

    def __iter__(self) -> Iterator[bytes]:
        return self._mapping._scan(_ALL, "values")

    def __contains__(self, value: object) -> bool:
        return any(stored == value for stored in self)
