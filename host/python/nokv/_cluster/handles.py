"""The handles of a cluster. `src/handle.rs` calls their operations on keys, with arguments that it has checked.

The family is a name, which is empty for the default one.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import random
import time
from collections.abc import Callable, Iterator

from .._errors import ClosedError, ConflictError, InvalidArgumentError, NotFoundError, TooLargeError
from .messages import CommitRequest, CommitResponse, GetRequest, GetResponse, Row, ScanRequest, ScanResponse
from .nodes import Nodes
from .ranges import KEY_BYTES_MAX, bounds_of, message_of
from .writes import KEYS_MAX, RANGES_MAX, FamilyState, check_size, put_of

# Many scans stop early, so the first page is short. The others have about 1 MiB.
_FIRST_PAGE_ROWS = 128
_ATTEMPTS_MAX = 100
_BACKOFF_FIRST_SECONDS = 0.001
_BACKOFF_SECONDS_MAX = 0.2
_jitter = random.SystemRandom()

_Pairs = Iterator[tuple[bytes, bytes]]


class _Reads:
    """The reads at the snapshot `at`. While that is 0, each read takes a new one."""

    def __init__(self, nodes: Nodes, at: int) -> None:
        self.nodes = nodes
        self.at = at

    def _check(self) -> None:
        self.nodes.check()

    def _has_read_at(self, snapshot: int) -> None:
        """Take note of the snapshot of a response."""

    def row(self, family: str, key: bytes, keys_only: bool) -> Row:
        self._check()
        if len(key) > KEY_BYTES_MAX:
            return Row()
        request = GetRequest(family=family, keys=(key,), snapshot=self.at, keys_only=keys_only)
        response = GetResponse.FromString(self.nodes.call("Get", request.SerializeToString()))
        self._has_read_at(response.snapshot)
        return response.rows[0]

    def get(self, family: str, key: bytes) -> bytes | None:
        row = self.row(family, key, False)
        return row.value if row.version else None

    def expiry(self, family: str, key: bytes) -> int | None:
        """Return None if the key is absent, 0 if it never expires, and otherwise Unix milliseconds."""
        row = self.row(family, key, True)
        return row.expires_at_ms if row.version else None

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def scan(
        self, family: str, start: bytes | None, stop: bytes | None, prefix: bytes | None, reverse: bool, keys_only: bool
    ) -> _Pairs:
        self._check()
        lower, upper = bounds_of(start, stop, prefix)
        if lower >= upper:
            return iter(())
        keys = message_of(family, lower, upper)
        request = ScanRequest(
            range=keys, snapshot=self.at, limit=_FIRST_PAGE_ROWS, reverse=reverse, keys_only=keys_only
        )
        # Here and not in the generator, because a scan is as of its creation.
        page = ScanResponse.FromString(self.nodes.call("Scan", request.SerializeToString()))
        self._has_read_at(page.snapshot)
        return _pairs(self.nodes, request, page)


def _pairs(nodes: Nodes, request: ScanRequest, page: ScanResponse) -> _Pairs:
    while True:
        for row in page.rows:
            if not nodes.is_usable:
                nodes.check()
            yield row.key, row.value
        if not page.next_page_token:
            return
        request.limit = 0
        request.page_token = page.next_page_token
        page = ScanResponse.FromString(nodes.call("Scan", request.SerializeToString()))


def _check_sync(sync: object) -> None:
    """Every commit is durable, but a program must not pass what a directory refuses."""
    if sync is not None and not isinstance(sync, bool):
        raise TypeError(f"sync must be bool, not {type(sync).__name__}")


class Database(_Reads):
    def __init__(self, nodes: Nodes) -> None:
        super().__init__(nodes, 0)

    @property
    def closed(self) -> bool:
        return not self.nodes.is_usable

    def close(self) -> None:
        self.nodes.close()

    def sync(self) -> None:
        self.nodes.check()

    def _now(self, family: str = "") -> int:
        return GetResponse.FromString(self.nodes.call("Get", GetRequest(family=family).SerializeToString())).snapshot

    def family(self, name: str) -> str:
        if not isinstance(name, str):
            raise TypeError(f"name must be str, not {type(name).__name__}")
        if not name:
            raise InvalidArgumentError("the name of a column family must not be empty")
        # The node checks the name.
        self._now(name)
        return "" if name == "default" else name

    def snapshot(self) -> Snapshot:
        return Snapshot(self, self._now())

    def batch(self, sync: bool | None) -> Batch:
        _check_sync(sync)
        self.nodes.check()
        return Batch(self)

    def transaction(self, sync: bool | None, is_lazy: bool = False) -> Transaction:
        """With `is_lazy`, the first read takes the snapshot, which saves a call."""
        _check_sync(sync)
        self.nodes.check()
        return Transaction(self, 0 if is_lazy else self._now())

    def attempts(self) -> Attempts:
        return Attempts()

    def set(self, family: str, key: bytes, value: bytes, ttl_ms: int) -> None:
        request = CommitRequest()
        put_of(key, value, ttl_ms).add_to(request, family, key)
        self.nodes.commit(request)

    def delete(self, family: str, key: bytes) -> None:
        check_size(key)
        request = CommitRequest()
        request.deletes.add(family=family, key=key)
        self.nodes.commit(request)

    def delete_range(self, family: str, start: bytes, stop: bytes | None) -> None:
        batch = self.batch(None)
        batch.delete_range(family, start, stop)
        batch.commit()


class Snapshot(_Reads):
    """It holds nothing at the nodes, and is readable for the cluster's GC lifetime."""

    def __init__(self, db: Database, at: int) -> None:
        super().__init__(db.nodes, at)
        self.db = db
        self._is_closed = False

    def _check(self) -> None:
        if self._is_closed:
            raise ClosedError("the snapshot is closed")
        self.nodes.check()

    def _has_read_at(self, snapshot: int) -> None:
        self.at = snapshot

    def close(self) -> None:
        self._is_closed = True


@contextlib.contextmanager
def _conflict_if_too_old() -> Iterator[None]:
    try:
        yield
    except NotFoundError as error:
        raise ConflictError(f"the transaction is too old: {error}") from None


def _of_transaction(pairs: _Pairs) -> _Pairs:
    with _conflict_if_too_old():
        yield from pairs


class Transaction:
    """Reads at a snapshot, and commits on the condition that each key and range that it has read is unchanged."""

    def __init__(self, db: Database, at: int) -> None:
        self.db = db
        self.closed = False
        self._snapshot = Snapshot(db, at)
        self._families: dict[str, FamilyState] = {}
        self.now_ms = db.now_ms

    def state(self, family: str) -> FamilyState:
        self.db.nodes.check()
        if self.closed:
            raise ClosedError("the transaction is closed")
        if family not in self._families:
            self._families[family] = FamilyState()
        return self._families[family]

    def _read(self, family: str, key: bytes, keys_only: bool) -> Row:
        with _conflict_if_too_old():
            row = self._snapshot.row(family, key, keys_only)
        if len(key) <= KEY_BYTES_MAX:
            self._families[family].reads[key] = row.version, row.expires_at_ms
        return row

    def get(self, family: str, key: bytes) -> bytes | None:
        state = self.state(family)
        if key in state.writes:
            put = state.writes[key]
            return put.value if put else None
        try:
            row = self._read(family, key, False)
        except InvalidArgumentError:
            # A caller that learns of a Redis collection has read the key too.
            self._read(family, key, True)
            raise
        return row.value if row.version else None

    def expiry(self, family: str, key: bytes) -> int | None:
        state = self.state(family)
        if key in state.writes:
            if (put := state.writes[key]) is None:
                return None
            return 0 if (ttl_ms := put.ttl_ms()) is None else self.now_ms() + ttl_ms
        if key not in state.reads:
            self._read(family, key, True)
        version, expires_at_ms = state.reads.get(key, (0, 0))
        return expires_at_ms if version else None

    def scan(
        self, family: str, start: bytes | None, stop: bytes | None, prefix: bytes | None, reverse: bool, keys_only: bool
    ) -> _Pairs:
        state = self.state(family)
        lower, upper = bounds_of(start, stop, prefix)
        with _conflict_if_too_old():
            stored = self._snapshot.scan(family, *state.hidden[keys_only].trim(lower, upper), None, reverse, keys_only)
        return state.merged(_of_transaction(stored), lower, upper, reverse, keys_only)

    def set(self, family: str, key: bytes, value: bytes, ttl_ms: int) -> None:
        self.state(family).write(key, put_of(key, value, ttl_ms))

    def delete(self, family: str, key: bytes) -> None:
        check_size(key)
        self.state(family).write(key, None)

    def delete_range(self, family: str, start: bytes, stop: bytes | None) -> None:
        """The service has no range delete, so this reads the keys and deletes each."""
        state = self.state(family)
        pairs = list(itertools.islice(self.scan(family, start, stop, None, False, True), KEYS_MAX + 1))
        if len(pairs) > KEYS_MAX:
            raise TooLargeError(f"a cluster deletes at most {KEYS_MAX} keys in one write: delete smaller ranges")
        for key, _ in pairs:
            state.write(key, None)
        for hidden in state.hidden:
            hidden.add(*bounds_of(start, stop))

    def commit(self) -> None:
        self.state("")
        families = self._families
        self.rollback()
        if not any(state.writes for state in families.values()):
            return

        request = CommitRequest()
        scanned = {family: state.scanned_ranges() for family, state in families.items()}
        # With too many ranges, a write between two of them conflicts too.
        group = math.ceil((1 + sum(map(len, scanned.values()))) / (RANGES_MAX // 2))
        for family, state in families.items():
            for key, put in state.writes.items():
                if put is None:
                    request.deletes.add(family=family, key=key)
                else:
                    put.add_to(request, family, key)
            for key, (version, _) in state.reads.items():
                request.if_keys.add(family=family, key=key, version=version)
            for lower, upper in scanned[family].joined(group):
                request.if_ranges.add(range=message_of(family, lower, upper), snapshot=self._snapshot.at)

        with _conflict_if_too_old():
            response = CommitResponse.FromString(self.db.nodes.commit(request))
        if not response.committed:
            raise ConflictError("a key or a range that the transaction read has changed or expired")

    def rollback(self) -> None:
        self.closed = True
        self._families = {}


class Batch:
    """A list of steps that one transaction runs at the commit. Only its range deletes read, and can conflict."""

    def __init__(self, db: Database) -> None:
        self.db = db
        self.closed = False
        self._steps: list[Callable[[Transaction], None]] = []

    def _add(self, step: Callable[[Transaction], None]) -> None:
        self._check()
        self._steps.append(step)

    def _check(self) -> None:
        self.db.nodes.check()
        if self.closed:
            raise ClosedError("the batch is closed")

    def set(self, family: str, key: bytes, value: bytes, ttl_ms: int) -> None:
        put = put_of(key, value, ttl_ms)
        self._add(lambda tx: tx.state(family).write(key, put))

    def delete(self, family: str, key: bytes) -> None:
        check_size(key)
        self._add(lambda tx: tx.delete(family, key))

    def delete_range(self, family: str, start: bytes, stop: bytes | None) -> None:
        self._add(lambda tx: tx.delete_range(family, start, stop))

    def commit(self) -> None:
        self._check()
        steps = self._steps
        self.rollback()
        attempts = Attempts()
        while True:
            transaction = self.db.transaction(None, is_lazy=True)
            try:
                for step in steps:
                    step(transaction)
                return transaction.commit()
            except ConflictError:
                if not attempts.retry():
                    raise
            attempts.wait()

    def rollback(self) -> None:
        self.closed = True
        self._steps = []


class Attempts:
    """The retry policy. A cluster gives no transaction priority, so rivals take turns by chance."""

    def __init__(self) -> None:
        self._conflicts = 0

    def retry(self) -> bool:
        self._conflicts += 1
        return self._conflicts < _ATTEMPTS_MAX

    def wait(self) -> None:
        time.sleep(_jitter.uniform(0, min(self._conflicts**2 * _BACKOFF_FIRST_SECONDS, _BACKOFF_SECONDS_MAX)))

    def release(self) -> None:
        pass
