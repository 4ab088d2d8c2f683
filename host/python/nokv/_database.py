"""What a directory and a cluster share: column families, snapshots, batches and transactions."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import TYPE_CHECKING, Any, TypeVar

from ._errors import ConflictError, InvalidArgumentError
from ._mappings import _Blind, _Mutable, _Sorted

if TYPE_CHECKING:
    from typing_extensions import Self  # noqa: UP035

    from . import _nokv
    from ._cluster import handles

_T = TypeVar("_T")
_BACKOFF_FIRST_SECONDS = 0.00002
_BACKOFF_SECONDS_MAX = 0.05
# Not the global generator, whose sequence the program may depend on.
_jitter = random.Random()


class Family(_Mutable):
    """A column family, from `Db.family`: a sorted mapping with the methods of `Db` for keys.

    Pass it to the method `family` of a snapshot, batch or transaction to use it there.
    """

    name: str
    _database: _Database
    _id: int | str

    def __new__(cls, db: _Database, name: str) -> Self:
        family = db._handle.family(name)
        self = super().__new__(cls, db._handle, family)
        self.name, self._database, self._id = name, db, family
        return self

    def _atomically(self, function: Callable[[_Mutable], _T]) -> _T:
        return self._database.transact(lambda tx: function(tx.family(self)))

    def __reduce__(self) -> tuple[Any, ...]:
        # By name, because a database that is built again may number its families differently.
        return type(self), (self._database, self.name)

    def __repr__(self) -> str:
        return f"<nokv.Family {self.name!r} of {self._database!r}>"


def _id_in(db: object, family: object) -> int | str:
    """Return the id of `family`, which must be a family of the handle `db`."""
    if not isinstance(family, Family):
        raise TypeError(f"family must be the result of Db.family, not {type(family).__name__}")
    if family._handle is not db:
        raise InvalidArgumentError(f"the column family {family.name} is of another database, or of an earlier open")
    return family._id


def _owned(mapping: _T, owner: object) -> _T:
    """Keep `owner` alive for as long as `mapping`. A subclass of `Db` may clean up when it is collected."""
    mapping._owner = owner  # type: ignore[attr-defined]
    return mapping


class SnapshotFamily(_Sorted):
    """A column family as a snapshot sees it."""

    __slots__ = ("_owner",)


class BatchFamily(_Blind):
    """The writes of a batch to a column family."""

    __slots__ = ("_owner",)


class TransactionFamily(_Mutable):
    """A column family as a transaction reads and writes it."""

    __slots__ = ("_owner",)


class Snapshot(_Sorted):
    """A read-only mapping of the database as it was when `snapshot` was called."""

    __slots__ = ("_owner",)
    _handle: _nokv.Snapshot | handles.Snapshot

    def family(self, family: Family) -> SnapshotFamily:
        """Return `family` as this snapshot sees it."""
        return _owned(SnapshotFamily(self._handle, _id_in(self._handle.db, family)), self)

    def close(self) -> None:
        """Release the snapshot. Its open iterators keep working."""
        self._handle.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Commits:
    """The end of a batch or a transaction."""

    __slots__ = ()

    if TYPE_CHECKING:

        @property
        def _handle(self) -> Any: ...

    @property
    def closed(self) -> bool:
        """Whether `commit` or `rollback` was called."""
        return bool(self._handle.closed)

    def commit(self) -> None:
        """Apply the writes atomically, and close this object."""
        self._handle.commit()

    def rollback(self) -> None:
        """Discard the writes, and close this object."""
        self._handle.rollback()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, exception: type[BaseException] | None, *_: object) -> None:
        handle = self._handle
        if exception is not None:
            handle.rollback()
        elif not handle.closed:
            handle.commit()


class Batch(_Blind, _Commits):
    """Writes that are applied atomically. A `with` block commits them, unless it raises."""

    __slots__ = ("_owner",)
    _handle: _nokv.Batch | handles.Batch

    def family(self, family: Family) -> BatchFamily:
        """Return the writes of this batch to `family`."""
        return _owned(BatchFamily(self._handle, _id_in(self._handle.db, family)), self)


class Transaction(_Mutable, _Commits):
    """A snapshot plus the transaction's own writes. A `with` block commits them, unless it raises.

    The commit raises ConflictError if a key or a range that the transaction read has changed or expired.
    """

    __slots__ = ("_owner",)
    _handle: _nokv.Transaction | handles.Transaction

    def family(self, family: Family) -> TransactionFamily:
        """Return `family` as this transaction reads and writes it."""
        return _owned(TransactionFamily(self._handle, _id_in(self._handle.db, family)), self)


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


class _Database(_Mutable):
    """A directory or a cluster."""

    __slots__ = ("__weakref__",)
    _handle: _nokv.Db | handles.Database

    @property
    def closed(self) -> bool:
        """Whether it is closed, or is writable and belongs to the parent of this forked process."""
        return self._handle.closed

    def close(self) -> None:
        """Wait for running writes, make them durable, and release the directory or the connections."""
        self._handle.close()

    def sync(self) -> None:
        """Make all earlier writes survive a power failure. Those to a cluster always do."""
        self._handle.sync()

    def family(self, name: str) -> Family:
        """Return the column family `name`: a mapping of its own keys. It is created if it is missing."""
        return Family(self, name)

    def snapshot(self) -> Snapshot:
        """Return a read-only view of the current state. It retains old data until it is closed."""
        return _owned(Snapshot(self._handle.snapshot(), None), self)

    def batch(self, *, sync: bool | None = None) -> Batch:
        """Begin an atomic batch. `sync` overrides the option `sync_writes` for its commit."""
        return _owned(Batch(self._handle.batch(sync), None), self)

    def transaction(self, *, sync: bool | None = None) -> Transaction:
        """Begin a serializable transaction. `sync` overrides the option `sync_writes` for its commit."""
        return _owned(Transaction(self._handle.transaction(sync), None), self)

    def transact(self, function: Callable[[Transaction], _T], *, sync: bool | None = None) -> _T:
        """Call `function` in a transaction and return its result. After a conflict, retry up to 100 times in total.

        On a directory, after three conflicts, the writes of other threads wait until the transaction has committed.
        Raises TypeError if `function` is async or a generator, whose code would run after the commit.

        A scan that stops early has read up to a third more rows than it returned, and conflicts with writes to those
        too.

        With gevent, greenlets of the same thread do not wait, so a function that sleeps or does network I/O can fail
        all its attempts. Move the wait out of it, hold one `gevent.lock.RLock` around `transact` and the competing
        writes, or run it in the hub's thread pool, where a write that waits for it blocks all greenlets for up to 200
        ms at a time.
        """
        attempts = self._handle.attempts()
        conflicts = 0
        try:
            while True:
                try:
                    with self._attempt(sync) as transaction:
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

    def _attempt(self, sync: bool | None) -> Transaction:
        return self.transaction(sync=sync)

    def _atomically(self, function: Callable[[_Mutable], _T]) -> _T:
        return self.transact(function)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
