"""The message classes of kv.proto. They have a pool of their own, so a program may also generate the same file."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from importlib import resources
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    # The fields that this package uses.
    from typing_extensions import Self  # noqa: UP035

    class _Message:
        def SerializeToString(self) -> bytes: ...
        @classmethod
        def FromString(cls, data: bytes) -> Self: ...

    class Row(_Message):
        key: bytes
        value: bytes
        version: int
        expires_at_ms: int

    class Range(_Message):
        def __init__(self, *, family: str, start: bytes, end: bytes) -> None: ...

    class GetRequest(_Message):
        def __init__(
            self, *, family: str = "", keys: Iterable[bytes] = (), snapshot: int = 0, keys_only: bool = False
        ) -> None: ...

    class GetResponse(_Message):
        rows: Sequence[Row]
        snapshot: int

    class ScanRequest(_Message):
        limit: int
        page_token: bytes

        def __init__(self, *, range: Range, snapshot: int, limit: int, reverse: bool, keys_only: bool) -> None: ...

    class ScanResponse(_Message):
        rows: Sequence[Row]
        snapshot: int
        next_page_token: bytes

    class _Puts:
        def add(self, *, family: str, key: bytes, value: bytes, ttl_ms: int) -> object: ...

    class _Deletes:
        def add(self, *, family: str, key: bytes) -> object: ...

    class _KeyConditions:
        def add(self, *, family: str, key: bytes, version: int) -> object: ...

    class _RangeConditions:
        def add(self, *, range: Range, snapshot: int) -> object: ...

    class CommitRequest(_Message):
        id: str
        puts: _Puts
        deletes: _Deletes
        if_keys: _KeyConditions
        if_ranges: _RangeConditions

    class CommitResponse(_Message):
        committed: bool

    class WatchRequest(_Message):
        snapshot: int
        position: str

        def __init__(self, *, range: Range) -> None: ...

    class Event(_Message):
        type: int
        row: Row

    class WatchResponse(_Message):
        events: Sequence[Event]
        position: str

else:
    from google.protobuf import descriptor_pool, message_factory

    _pool = descriptor_pool.DescriptorPool()
    _file = _pool.AddSerializedFile(resources.files("nokv._cluster").joinpath("kv.binpb").read_bytes())
    for _name, _descriptor in _file.message_types_by_name.items():
        globals()[_name] = message_factory.GetMessageClass(_descriptor)
