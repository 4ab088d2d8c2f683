"""NoKV: an embedded key-value database (`Db`), a cluster's client (`connect`), and a Redis server (`serve`)."""

from ._connection import Cluster, ClusterFamily, connect
from ._database import Batch, Family, Snapshot, Transaction
from ._db import Db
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
from ._nokv import Scan, __version__
from ._server import Server, serve
from ._watch import Event, Watch

__all__ = [
    "Batch",
    "ClosedError",
    "Cluster",
    "ClusterFamily",
    "ConflictError",
    "CorruptError",
    "Db",
    "Error",
    "Event",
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
    "Watch",
    "__version__",
    "connect",
    "serve",
]
