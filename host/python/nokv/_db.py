"""`Db`: a database in a directory."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any

from . import _fork, _nokv
from ._database import _Database
from ._errors import ClosedError, NotFoundError

if TYPE_CHECKING:
    from os import PathLike
    from pathlib import Path

    from typing_extensions import Self  # noqa: UP035


class Db(_Database):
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

    __slots__ = ()
    _handle: _nokv.Db

    def __new__(cls, /, *arguments: Any, **options: Any) -> Self:
        # These are the arguments of a subclass's constructor, which may mean anything.
        path = arguments[0] if arguments else options.pop("path", None)
        is_complete = path is not None and len(arguments) <= 1
        self = super().__new__(cls, _nokv.Db((path, options) if is_complete else None), None)
        _fork.watch(self._handle)
        if is_complete and cls.__new__ is not Db.__new__:
            # The subclass chose them.
            self._handle.open(path, options)
        return self

    def __init__(self, path: str | PathLike[str], **options: bool | float | str) -> None:
        current = self._handle.open_options()
        if current is None:
            self._handle.open(path, options)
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
        is_closed, options, directory = self.closed, self._handle.open_options(), self._handle.directory_descriptor()
        if not (options and options.get("read_only")):
            raise TypeError("only a Db with read_only=True can be pickled or copied: writers share nokv.serve")
        if is_closed or directory is None:
            raise ClosedError("the database is closed")
        if os.fstat(directory).st_nlink == 0:
            raise NotFoundError(f"{self.path} was deleted")
        # The attributes of a subclass. `object` has the method from Python 3.11.
        state = self.__getstate__() if hasattr(self, "__getstate__") else getattr(self, "__dict__", None)
        return _reopen, (type(self), os.readlink(f"/proc/self/fd/{directory}"), options), state

    @property
    def path(self) -> Path:
        """The absolute path at which the database was opened."""
        return self._handle.path

    def families(self) -> list[str]:
        """Return the sorted names of all column families."""
        return self._handle.families()

    def drop_family(self, name: str) -> None:
        """Drop a column family with all its keys. Its mappings then raise NotFoundError."""
        self._handle.drop_family(name)

    def compact(self) -> None:
        """Free the space of all overwritten, deleted and expired data now. Ctrl-C stops it."""
        self._handle.compact()

    def checkpoint(self, path: str | PathLike[str]) -> None:
        """Write a consistent copy of the database into `path`, a missing or empty directory."""
        self._handle.checkpoint(path)

    def __repr__(self) -> str:
        if self._handle.open_options() is None:
            return "<nokv.Db (not open)>"
        return f"<nokv.Db {str(self.path)!r}{' (closed)' if self.closed else ''}>"


def _reopen(cls: type[Db], path: str, options: dict[str, Any]) -> Db:
    """Unpickle a read-only database. As usual for pickle, a subclass's constructor does not run."""
    db = Db.__new__(cls)
    db._handle.open(path, options)
    return db
