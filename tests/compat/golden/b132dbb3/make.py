#!/usr/bin/env python3
"""make.py NOKV: writes the archive of this directory with that program. README.md says what it holds."""

import contextlib
import importlib
import re
import struct
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent))
base = importlib.import_module("2c43f6e2.make")
NAME = "recycled-wal"
OPTIONS = 'wal_segment_bytes = "256KiB"\nmem_table_bytes = "1MiB"\n'
HEADER_BYTES, FRAME_TRAILER = 64, bytes.fromhex("deadbeeffeedface")
# The segment and the offset in the envelope of a frame.
POSITION = struct.Struct("<24xI4xQ")


def live_segment() -> tuple[int, int]:
    """The numbers of current and of stale records in the last segment that has current ones."""
    for path in sorted(Path(NAME, "db/wal").glob("*.wal"), reverse=True):
        data, number = path.read_bytes() + bytes(POSITION.size), int(path.stem)
        starts = [HEADER_BYTES, *((end.end() + 7) // 8 * 8 for end in re.finditer(re.escape(FRAME_TRAILER), data))]
        positions = {start: POSITION.unpack_from(data, start) for start in starts}
        segments = [segment for start, (segment, offset) in positions.items() if offset == start]
        if number in segments:
            return segments.count(number), sum(segment < number for segment in segments)
    return 0, 0


def directory() -> None:
    Path(NAME).mkdir()
    Path("nokv.toml").write_text(OPTIONS)
    # Only a log that is synced often recycles its segments.
    base.start(6380, "redis", "--workdir", f"{NAME}/db", "--sync", "always", "--config", "nokv.toml")
    redis = base.Redis(6380)
    base.fill(redis)
    # A replay of stale records would bring back old values and deleted keys.
    for n in range(20_000):
        redis(f"MSET overwritten:{n % 8} {n}-{'x' * 3000} deleted:{n} v")
        redis(f"DEL deleted:{n}")
        if n > 700 and (records := live_segment())[0] >= 20 and records[1] >= 100:
            break
    base.change(redis)
    base.record(redis, f"{NAME}/expected.txt")
    base.expire_while_down(redis)
    base.kill_all()
    current, stale = live_segment()
    assert current >= 20 and stale >= 50, "the live segment is not a recycled one: run this again"
    print(f"the live segment has {current} current and {stale} stale records")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work, contextlib.chdir(work):
        try:
            directory()
        finally:
            base.kill_all()
        base.pack(NAME, HERE)
