"""`connect`: the mapping of a cluster. Only `_cluster` needs gRPC, and it is imported on the first call."""

from __future__ import annotations

import atexit
import os
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, NoReturn

from . import _nokv
from ._database import Family, Snapshot, Transaction, _Database
from ._errors import InvalidArgumentError, UnsupportedError
from ._server import _seconds
from ._watch import Watch

if TYPE_CHECKING:
    from ._cluster import handles
    from ._cluster.access import Access
    from ._nokv import _Bytes

    _File = str | os.PathLike[str]


def connect(
    addresses: str | Iterable[str] | None = None,
    *,
    ca: _File | None = None,
    cert: _File | None = None,
    key: _File | None = None,
    token: str | None = None,
    timeout: float = 30,
) -> Cluster:
    """Connect to a cluster, and return it as a mapping with the methods of `Db`. It needs the extra `nokv[cluster]`.

    `addresses` are nodes as `HOST:PORT`, in a list or separated by commas. Name several: calls go to one of them, and
    to the next if that fails. A call tries for `timeout` seconds. More than 240 count as 240.

    `ca` is a PEM file that turns TLS on, and `cert` and `key` are those of a client certificate. Without TLS, a `token`
    is sent only to this machine. Arguments that are left out come from the variables NOKV_CLUSTER, NOKV_CLUSTER_CA,
    NOKV_CLUSTER_CERT, NOKV_CLUSTER_KEY and NOKV_TOKEN_FILE. The files are read once.
    """
    try:
        from ._cluster.access import access_of, addresses_of
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(f"nokv.connect needs the extra nokv[cluster]: {error}", name=error.name) from error
    return _connect(addresses_of(addresses), access_of(ca, cert, key, token), _seconds(timeout))


def _connect(addresses: list[str], access: Access, timeout: float) -> Cluster:
    from ._cluster.handles import Database
    from ._cluster.nodes import Nodes

    return Cluster(Database(Nodes(addresses, access, timeout)), None)


def _wait_for_calls() -> bool:
    give_up = time.monotonic() + 1
    while _nokv.begin_exit() and time.monotonic() < give_up:
        time.sleep(0.001)
    return _nokv.begin_exit() == 0


@atexit.register
def _end_calls_of_daemon_threads() -> None:
    """See `src/exit.rs`."""
    if not _wait_for_calls():
        from ._cluster.nodes import abandon_all

        abandon_all()
        _wait_for_calls()


class _Watched:
    __slots__ = ()
    _id: int | str = ""

    if TYPE_CHECKING:

        @property
        def _handle(self) -> handles.Database: ...

    def watch(
        self,
        start: _Bytes | None = None,
        stop: _Bytes | None = None,
        *,
        prefix: _Bytes | None = None,
        after: Snapshot | str | None = None,
    ) -> Watch:
        """Iterate over the changes of the keys that `scan` selects, from this call on.

        With `after`, begin at the first change that this snapshot lacks, or at the `position` of an earlier watch.
        Iterating raises NotFoundError if that is older than the cluster's GC lifetime.

        Each item is an `Event`. A delete causes one also if the key was absent, and an expiry causes none.
        """
        from ._cluster import handles
        from ._cluster.ranges import bounds_of
        from ._cluster.stream import Stream

        begin: int | str | None
        if isinstance(after, Snapshot):
            if not isinstance(after._handle, handles.Snapshot) or after._handle.db is not self._handle:
                raise InvalidArgumentError("the snapshot is of another database or connection")
            begin = after._handle.at
        elif after is None or isinstance(after, str):
            begin = after
        else:
            raise TypeError(f"after must be a snapshot or a position, not {type(after).__name__}")
        bounds = bounds_of(_bound("start", start), _bound("stop", stop), _bound("prefix", prefix))
        return Watch(Stream(self._handle.nodes, str(self._id), bounds, begin))


def _bound(name: str, bound: object) -> bytes | None:
    if bound is None:
        return None
    if not isinstance(bound, (bytes, bytearray, memoryview)):
        raise TypeError(f"{name} must be bytes, not {type(bound).__name__}")
    return bytes(bound)


class ClusterFamily(Family, _Watched):
    """A column family of a cluster. It adds `watch`."""

    _handle: handles.Database


class Cluster(_Database, _Watched):
    """A cluster, from `connect`: a sorted mapping of bytes to bytes that threads may share.

    A write is durable on a majority of the nodes when it returns. If its reply is lost, it is repeated at another node,
    and takes effect once. After Ctrl-C, a write may or may not have taken effect. A forked child gets ForkError, and
    calls `connect` itself.
    """

    __slots__ = ()
    _handle: handles.Database

    @property
    def addresses(self) -> list[str]:
        """The addresses of the nodes that this connection uses."""
        return list(self._handle.nodes.addresses)

    def family(self, name: str) -> ClusterFamily:
        """Return the column family `name`: a mapping of its own keys. Its first write or watch creates it for good."""
        return ClusterFamily(self, name)

    def _attempt(self, sync: bool | None) -> Transaction:
        return Transaction(self._handle.transaction(sync, is_lazy=True), None)

    def families(self) -> list[str]:
        """Raise UnsupportedError."""
        raise UnsupportedError("a cluster does not list its column families")

    def drop_family(self, name: str) -> None:
        """Raise UnsupportedError."""
        raise UnsupportedError("a cluster cannot drop a column family: call its method clear")

    def compact(self) -> None:
        """Raise UnsupportedError."""
        raise UnsupportedError("a cluster frees space by itself: see nokv cluster erase")

    def checkpoint(self, path: _File) -> None:
        """Raise UnsupportedError."""
        raise UnsupportedError("a cluster has no checkpoint: use nokv cluster backup, or nokv cluster export")

    def __reduce__(self) -> NoReturn:
        raise TypeError("a connection cannot be pickled or copied: pass its addresses, and call nokv.connect")

    def __repr__(self) -> str:
        return f"<nokv.Cluster {','.join(self.addresses)!r}{' (closed)' if self.closed else ''}>"
