"""The public classes: the native ones of `_nokv`, extended with the mapping and context manager protocols."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, ItemsView, Iterator, Mapping, MutableMapping, ValuesView
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from . import _fork, _nokv
from ._errors import ConflictError

if TYPE_CHECKING:
    from os import PathLike
    from typing import Self

    _Range = tuple[bytes | None, bytes | None, bytes | None, bool]

_T = TypeVar("_T")
_ALL = (None, None, None, False)
_REQUIRED: Any = object()
_ATTEMPTS_MAX = 100
_BACKOFF_FIRST_SECONDS = 0.00002
_BACKOFF_SECONDS_MAX = 0.05
# Not the global generator, whose sequence the program may depend on.
_jitter = random.Random()


class _Sorted(Mapping[bytes, bytes]):
    """The scans of a database, snapshot or transaction."""

    __slots__ = ()

    if TYPE_CHECKING:

        def _scan(self, range: _Range, columns: Literal["keys", "values", "items"]) -> _nokv.Scan[Any]: ...

    def scan(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        *,
        prefix: bytes | None = None,
        reverse: bool = False,
    ) -> _nokv.Scan[tuple[bytes, bytes]]:
        """Iterate over the (key, value) pairs with `start <= key < stop` whose keys begin with `prefix`.

        `reverse` returns the same pairs in descending order.
        """
        return self._scan((start, stop, prefix, reverse), "items")

    def scan_keys(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        *,
        prefix: bytes | None = None,
        reverse: bool = False,
    ) -> _nokv.Scan[bytes]:
        """As `scan`, but read only the keys."""
        return self._scan((start, stop, prefix, reverse), "keys")

    def __iter__(self) -> Iterator[bytes]:
        return self.scan_keys()

    def __reversed__(self) -> Iterator[bytes]:
        return self.scan_keys(reverse=True)

    def __len__(self) -> int:
        return self.scan_keys()._count()

    def __bool__(self) -> bool:
        return next(iter(self), None) is not None

    def items(self) -> ItemsView[bytes, bytes]:
        return _Items(self)

    def values(self) -> ValuesView[bytes]:
        return _Values(self)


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


class Snapshot(_nokv.Snapshot, _Sorted):
    """A read-only mapping of the database as it was when `Db.snapshot` was called."""

    __slots__ = ()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _finish(writes: Batch | Transaction, exception: type[BaseException] | None) -> None:
    if exception is not None:
        writes.rollback()
    elif not writes.closed:
        writes.commit()


class Batch(_nokv.Batch):
    """Writes that are applied atomically. A `with` block commits them, unless it raises."""

    __slots__ = ()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, exception: type[BaseException] | None, *_: object) -> None:
        _finish(self, exception)


class Transaction(_nokv.Transaction, _Sorted, MutableMapping[bytes, bytes]):
    """A snapshot plus the transaction's own writes. A `with` block commits them, unless it raises.

    The commit raises ConflictError if another writer changed a key or a range that the transaction read.
    """

    __slots__ = ()

    def clear(self) -> None:
        for key in self:
            self.delete(key)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, exception: type[BaseException] | None, *_: object) -> None:
        _finish(self, exception)


class Db(_nokv.Db, _Sorted, MutableMapping[bytes, bytes]):
    """A database in the directory `path`: a sorted, persistent mapping of bytes to bytes that threads may share.

    Keyword arguments are the engine's options, such as `read_only=True` or `block_cache_bytes="64MiB"`. A write
    survives a crash of the process. It survives a power failure after `sync` or `close`, or with `sync_writes=True`.
    """

    __slots__ = ("__weakref__",)

    def __init__(self, path: str | PathLike[str], **options: bool | float | str) -> None:
        _fork.watch(self)

    def snapshot(self) -> Snapshot:
        """Return a read-only view of the current state. It retains old data until it is closed."""
        return Snapshot(self)

    def batch(self, *, sync: bool | None = None) -> Batch:
        """Begin an atomic batch. `sync` overrides the option `sync_writes` for its commit."""
        return Batch(self, sync)

    def transaction(self, *, sync: bool | None = None) -> Transaction:
        """Begin a serializable transaction. `sync` overrides the option `sync_writes` for its commit."""
        return Transaction(self, sync)

    def transact(self, function: Callable[[Transaction], _T], *, sync: bool | None = None) -> _T:
        """Call `function` in a transaction and return its result. After a conflict, retry up to 100 times in total."""
        attempts = 1
        while True:
            try:
                with self.transaction(sync=sync) as transaction:
                    return function(transaction)
            except ConflictError:
                if attempts == _ATTEMPTS_MAX:
                    raise
            # Without a pause, the order in which threads get the GIL lets one of them lose every time.
            time.sleep(_jitter.uniform(0, min(attempts**2 * _BACKOFF_FIRST_SECONDS, _BACKOFF_SECONDS_MAX)))
            attempts += 1

    # Programs rely on these three being atomic among threads, as they are for a dict.
    @overload
    def pop(self, key: bytes, /) -> bytes: ...
    @overload
    def pop(self, key: bytes, /, default: bytes) -> bytes: ...
    @overload
    def pop(self, key: bytes, /, default: _T) -> bytes | _T: ...
    def pop(self, key: bytes, /, default: object = _REQUIRED) -> object:
        """Atomically delete `key` and return its value. If it is absent, return `default` or raise KeyError."""
        return self.transact(lambda tx: tx.pop(key) if default is _REQUIRED else tx.pop(key, default))

    def popitem(self) -> tuple[bytes, bytes]:
        """Atomically delete and return the pair with the smallest key."""
        while (key := next(iter(self), None)) is not None:
            if (value := self.pop(key, None)) is not None:
                return key, value
        raise KeyError("the database is empty")

    def setdefault(self, key: bytes, /, default: bytes) -> bytes:
        """Atomically set `key` to `default` if it is absent, and return its value."""
        return self.transact(lambda tx: tx.setdefault(key, default))

    def clear(self) -> None:
        """Delete all keys in one write."""
        if (last := next(reversed(self), None)) is not None:
            with self.batch() as batch:
                batch.delete_range(b"", last)
                batch.delete(last)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<nokv.Db {str(self.path)!r}{' (closed)' if self.closed else ''}>"
