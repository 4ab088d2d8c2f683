"""Column families: in the database, and in a snapshot, batch or transaction."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from ._errors import InvalidArgumentError
from ._mappings import _Mutable, _RangeDeletes, _Shared, _Sorted

if TYPE_CHECKING:
    from datetime import timedelta

    from . import _nokv
    from ._db import Db
    from ._nokv import _Bytes, _Columns, _Range

_T = TypeVar("_T")
_Reader = TypeVar("_Reader", bound="_nokv.Db | _nokv.Snapshot | _nokv.Transaction")
_Writer = TypeVar("_Writer", bound="_nokv.Db | _nokv.Batch | _nokv.Transaction")


class _Reads(_Sorted, Generic[_Reader]):
    _owner: _Reader

    def __getitem__(self, key: _Bytes, /) -> bytes:
        return self._owner._get(self._cf, key)

    def _scan(self, cf: int, range: _Range, columns: _Columns) -> _nokv.Scan[Any]:
        return self._owner._scan(cf, range, columns)


class _Writes(_RangeDeletes, Generic[_Writer]):
    _owner: _Writer

    def __setitem__(self, key: _Bytes, value: _Bytes, /) -> None:
        self._owner._set(self._cf, key, value, None)

    def set(self, key: _Bytes, value: _Bytes, *, ttl: float | timedelta | None = None) -> None:
        """Set `key` to `value`. With `ttl` (seconds or a timedelta), the key expires that long after this call."""
        self._owner._set(self._cf, key, value, ttl)

    def delete(self, key: _Bytes) -> None:
        """Delete `key` without reading it. An absent key is not an error."""
        self._owner._delete(self._cf, key)

    def _delete_range(self, cf: int, start: _Bytes, stop: _Bytes | None) -> None:
        self._owner._delete_range(cf, start, stop)


class SnapshotFamily(_Reads["_nokv.Snapshot"]):
    """A column family as a snapshot sees it."""

    def __init__(self, snapshot: _nokv.Snapshot, cf: int) -> None:
        self._owner, self._cf = snapshot, cf


class BatchFamily(_Writes["_nokv.Batch"]):
    """The writes of a batch to a column family."""

    def __init__(self, batch: _nokv.Batch, cf: int) -> None:
        self._owner, self._cf = batch, cf

    def __delitem__(self, key: _Bytes, /) -> None:
        self.delete(key)


class TransactionFamily(_Reads["_nokv.Transaction"], _Writes["_nokv.Transaction"], _Mutable):
    """A column family as a transaction reads and writes it."""

    def __init__(self, transaction: _nokv.Transaction, cf: int) -> None:
        self._owner, self._cf = transaction, cf

    def __delitem__(self, key: _Bytes, /) -> None:
        self[key]
        self.delete(key)


class Family(_Reads["Db"], _Writes["Db"], _Shared):
    """A column family, from `Db.family`: a sorted mapping with the methods of `Db` for keys.

    Pass it to the method `family` of a snapshot, batch or transaction to use it there.
    """

    def __init__(self, db: Db, name: str) -> None:
        self._owner, self._cf = db, db._family(name)
        self.name = name

    def __delitem__(self, key: _Bytes, /) -> None:
        self.ttl(key)
        self.delete(key)

    def ttl(self, key: _Bytes) -> float | None:
        """Return the seconds until `key` expires, or None if it never does. Raise KeyError if it is absent."""
        return self._owner._ttl(self._cf, key)

    def _len(self, cf: int, range: _Range) -> int:
        return self._owner._len(cf, range)

    def _atomically(self, function: Callable[[_Mutable], _T]) -> _T:
        return self._owner.transact(lambda tx: function(tx.family(self)))

    def __repr__(self) -> str:
        return f"<nokv.Family {self.name!r} of {self._owner!r}>"


def number_in(db: _nokv.Db, family: object) -> int:
    """Return the number of `family`, which must be a family of `db`."""
    if not isinstance(family, Family):
        raise TypeError(f"family must be the result of Db.family, not {type(family).__name__}")
    if family._owner is not db:
        raise InvalidArgumentError(f"the column family {family.name} is of another database, or of an earlier open")
    return family._cf
