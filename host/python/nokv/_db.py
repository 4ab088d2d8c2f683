"""The public classes: the native ones of `_nokv`, extended with the mapping and context manager protocols."""

from __future__ import annotations

import os
import random
import time
from collections.abc import Callable
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import TYPE_CHECKING, Any, TypeVar

from . import _fork, _nokv
from ._errors import ClosedError, ConflictError, NotFoundError
from ._family import BatchFamily, Family, SnapshotFamily, TransactionFamily, number_in
from ._mappings import _Mutable, _RangeDeletes, _Shared, _Sorted

if TYPE_CHECKING:
    from os import PathLike

    from typing_extensions import Self  # noqa: UP035

_T = TypeVar("_T")
_BACKOFF_FIRST_SECONDS = 0.00002
_BACKOFF_SECONDS_MAX = 0.05
# Not the global generator, whose sequence the program may depend on.
_jitter = random.Random()


class Snapshot(_nokv.Snapshot, _Sorted):
    """A read-only mapping of the database as it was when `Db.snapshot` was called."""

    __slots__ = ()

    def family(self, family: Family) -> SnapshotFamily:
        """Return `family` as this snapshot sees it."""
        return SnapshotFamily(self, number_in(self._db, family))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _finish(writes: Batch | Transaction, exception: type[BaseException] | None) -> None:
    if exception is not None:
        writes.rollback()
    elif not writes.closed:
        writes.commit()


def _completed(result: _T) -> _T:
    """Check the result of `transact`'s function. Unlike a check of the function, this also covers wrappers."""
    # A generator expression is an ordinary result: the function itself has run.
    if isinstance(result, GeneratorType) and result.gi_code.co_name == "<genexpr>":
        return result
    if isinstance(result, (CoroutineType, GeneratorType, AsyncGeneratorType)):
        if isinstance(result, CoroutineType):
            # Avoids the warning that it was never awaited.
            result.close()
        raise TypeError("function must not be async or a generator: its code would run after the commit")
    return result


class Batch(_nokv.Batch, _RangeDeletes):
    """Writes that are applied atomically. A `with` block commits them, unless it raises."""

    __slots__ = ()

    def family(self, family: Family) -> BatchFamily:
        """Return the writes of this batch to `family`."""
        return BatchFamily(self, number_in(self._db, family))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, exception: type[BaseException] | None, *_: object) -> None:
        _finish(self, exception)


class Transaction(_nokv.Transaction, _Mutable):
    """A snapshot plus the transaction's own writes. A `with` block commits them, unless it raises.

    The commit raises ConflictError if a key or a range that the transaction read has changed or expired.
    """

    __slots__ = ()

    def family(self, family: Family) -> TransactionFamily:
        """Return `family` as this transaction reads and writes it."""
        return TransactionFamily(self, number_in(self._db, family))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, exception: type[BaseException] | None, *_: object) -> None:
        _finish(self, exception)


class Db(_nokv.Db, _Shared):
    """A database in the directory `path`: a sorted, persistent mapping of bytes to bytes that threads may share.

    Keyword arguments are the engine's options, such as `read_only=True` or `block_cache_bytes="64MiB"`. A write
    survives a crash of the process. It survives a power failure after `sync` or `close`, or with `sync_writes=True`.
    With `mapped_tables=True`, reads beyond the cache are faster, but a failing disk ends the process with SIGBUS.

    A read-only database shows the data as of its open. A forked child can use it, and unpickling opens it again.
    It keeps its data files open, up to half of `ulimit -n`; reading a deleted file beyond that raises StorageError. A
    writable database raises ForkError in a forked child.

    Reads of up to 64 KiB from memory, writes to a batch or transaction, and most steps of an iterator keep the GIL. So
    beside a computing thread, one batch is much faster than many single writes. `pop`, `popitem` and `setdefault` are
    atomic among threads; `update` is not. After Ctrl-C, a write has written nothing, and a checkpoint or `close`
    continues in the background.
    """

    __slots__ = ("__weakref__",)

    def __new__(cls, /, *arguments: Any, **options: Any) -> Self:
        # These are the arguments of a subclass's constructor, which may mean anything.
        path = arguments[0] if arguments else options.pop("path", None)
        is_complete = path is not None and len(arguments) <= 1
        self = super().__new__(cls, (path, options) if is_complete else None)
        _fork.watch(self)
        if is_complete and cls.__new__ is not Db.__new__:
            # The subclass chose them.
            _nokv.Db._open(self, path, options)
        return self

    def __init__(self, path: str | PathLike[str], **options: bool | float | str) -> None:
        current = self._open_options()
        if current is None:
            _nokv.Db._open(self, path, options)
            return
        is_open_by_new = type(self).__new__ is not Db.__new__
        if is_open_by_new and type(self).__init__ is Db.__init__:
            return
        ignored = [name for name, value in options.items() if (name, value) not in current.items()]
        if not is_open_by_new and os.path.abspath(path) != os.path.abspath(self.path):
            ignored.append("path")
        if ignored:
            raise TypeError(f"the database is already open, so {', '.join(ignored)} cannot be changed")

    def __reduce__(self) -> tuple[Any, ...]:
        is_closed, options, directory = self.closed, self._open_options(), self._directory_descriptor()
        if not (options and options.get("read_only")):
            raise TypeError("only a Db with read_only=True can be pickled or copied: writers share nokv.serve")
        if is_closed or directory is None:
            raise ClosedError("the database is closed")
        if os.fstat(directory).st_nlink == 0:
            raise NotFoundError(f"{self.path} was deleted")
        # The attributes of a subclass. `object` has the method from Python 3.11.
        state = self.__getstate__() if hasattr(self, "__getstate__") else getattr(self, "__dict__", None)
        return _reopen, (type(self), os.readlink(f"/proc/self/fd/{directory}"), options), state

    def family(self, name: str) -> Family:
        """Return the column family `name`: a mapping of its own keys. It is created if it is missing."""
        return Family(self, name)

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
        """Call `function` in a transaction and return its result. After a conflict, retry up to 100 times in total.

        After three conflicts, the writes of other threads wait until the transaction has committed.
        Raises TypeError if `function` is async or a generator, whose code would run after the commit.

        A scan that stops early has read up to a third more rows than it returned, and conflicts with writes to those
        too.

        With gevent, greenlets of the same thread do not wait, so a function that sleeps or does network I/O can fail
        all its attempts. Move the wait out of it, hold one `gevent.lock.RLock` around `transact` and the competing
        writes, or run it in the hub's thread pool, where a write that waits for it blocks all greenlets for up to 200
        ms at a time.
        """
        attempts, conflicts = _nokv.Attempts(self), 0
        try:
            while True:
                try:
                    with self.transaction(sync=sync) as transaction:
                        return _completed(function(transaction))
                except ConflictError:
                    if not attempts.retry():
                        raise
                conflicts += 1
                # Priority does not hold back the greenlets of this thread, so they take turns by chance.
                time.sleep(_jitter.uniform(0, min(conflicts**2 * _BACKOFF_FIRST_SECONDS, _BACKOFF_SECONDS_MAX)))
                attempts.wait()
        finally:
            attempts.release()

    def _atomically(self, function: Callable[[_Mutable], _T]) -> _T:
        return self.transact(function)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        if self._open_options() is None:
            return "<nokv.Db (not open)>"
        return f"<nokv.Db {str(self.path)!r}{' (closed)' if self.closed else ''}>"


def _reopen(cls: type[Db], path: str, options: dict[str, Any]) -> Db:
    """Unpickle a read-only database. As usual for pickle, a subclass's constructor does not run."""
    db = Db.__new__(cls)
    _nokv.Db._open(db, path, options)
    return db
