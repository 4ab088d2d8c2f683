"""Closes a forked child's copies of the lock files.

A lock lasts until every copy of its descriptor is closed. Without this, the workers of a parent that was killed would
keep its databases locked. The child never drops a writable engine (`src/fork.rs`), so nothing closes them twice.
"""

from __future__ import annotations

import contextlib
import os
import posix
import weakref

from . import _nokv

_databases: weakref.WeakSet[_nokv.Db] = weakref.WeakSet()


def watch(db: _nokv.Db) -> None:
    _databases.add(db)


def _close_lock_files() -> None:
    locks = []
    for db in _databases:
        if (directory := db.directory_descriptor()) is not None:
            # The database may have been deleted.
            with contextlib.suppress(FileNotFoundError):
                locks.append(os.stat("LOCK", dir_fd=directory))
    _databases.clear()
    if not locks or not os.path.isdir("/dev/fd"):
        return
    for descriptor in map(int, os.listdir("/dev/fd")):
        # The listing includes its own descriptor, which is closed by now.
        with contextlib.suppress(OSError):
            file = os.fstat(descriptor)
            if any(os.path.samestat(file, lock) for lock in locks):
                # Not `os.close`, which gevent defers.
                posix.close(descriptor)


os.register_at_fork(after_in_child=_close_lock_files)
