"""NoKV: an embedded key-value database (`Db`), and a local Redis server (`serve`)."""

from ._db import Batch, Db, Snapshot, Transaction
from ._errors import (
    ClosedError,
    ConflictError,
    CorruptError,
    Error,
    ForkError,
    InvalidArgumentError,
    LockedError,
    NoSpaceError,
    NotFoundError,
    OutcomeUnknownError,
    ReadOnlyError,
    ServerError,
    StorageError,
    TooLargeError,
    UnavailableError,
    UnsupportedError,
)
from ._family import Family
from ._nokv import Scan, __version__
from ._server import Server, serve

__all__ = [
    "Batch",
    "ClosedError",
    "ConflictError",
    "CorruptError",
    "Db",
    "Error",
    "Family",
    "ForkError",
    "InvalidArgumentError",
    "LockedError",
    "NoSpaceError",
    "NotFoundError",
    "OutcomeUnknownError",
    "ReadOnlyError",
    "Scan",
    "Server",
    "ServerError",
    "Snapshot",
    "StorageError",
    "TooLargeError",
    "Transaction",
    "UnavailableError",
    "UnsupportedError",
    "__version__",
    "serve",
]
