"""Writes strings, and measures the disk traffic and disk space of a server."""

import contextlib
import itertools
import json
import os
import random
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from measure import Work
from memory_cap import MIB, counter
from resp import Failure, TextClient
from servers import Process

# The keys that valkey-benchmark reads as `k:__rand_int__`.
KEY = b"k:%012d"
KEY_BYTES = len(KEY % 0)
PIPELINE = 250
SETTLE_SECONDS_MAX = 45


def random_keys(keys: int, seed: int) -> Iterator[int]:
    return map(random.Random(seed).randrange, itertools.repeat(keys))


def json_values() -> Callable[[int], bytes]:
    """Returns a source of pieces of JSON text, whose records have the same fields."""
    rng = random.Random(1)
    records = (
        {
            part: {"id": rng.randrange(10**8), "state": rng.choice(["open", "paid"]), "cents": rng.randrange(10**5)}
            for part in ("customer", "invoice", "payment", "shipment", "refund", "voucher")
        }
        for _ in range(40_000)
    )
    text = "".join(map(json.dumps, records)).encode()

    def piece(size: int) -> bytes:
        start = rng.randrange(len(text) - size)
        return text[start : start + size]

    return piece


class Writer:
    """Sends pipelines of SET with random values, which by default are incompressible."""

    def __init__(self, port: int, value_bytes: int, values: Callable[[int], bytes] = random.randbytes) -> None:
        self.port, self.value_bytes, self.values = port, value_bytes, values
        # The time and the number of commands of each acknowledged pipeline.
        self.acknowledged: list[tuple[float, int]] = []

    def write(self, numbers: Iterable[int], connections: int) -> Work:
        remaining, lock, stop, start = iter(numbers), threading.Lock(), threading.Event(), time.monotonic()

        def next_batch() -> list[int]:
            with lock:
                return [] if stop.is_set() else list(itertools.islice(remaining, PIPELINE))

        with ThreadPoolExecutor(connections) as pool:
            try:
                count = sum(pool.map(self.send, [iter(next_batch, []) for _ in range(connections)]))
            finally:
                stop.set()
        return Work(count, time.monotonic() - start)

    def send(self, batches: Iterable[list[int]]) -> int:
        command = b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%d\r\n%%s\r\n" % (KEY_BYTES, KEY, self.value_bytes)
        total = in_flight = 0
        with TextClient(self.port, 120) as client:
            # The replies are read one pipeline late, so that the server works while the next one is built.
            for batch in itertools.chain(batches, [[]]):
                client.socket.sendall(b"".join([command % (n, self.values(self.value_bytes)) for n in batch]))
                for _ in range(in_flight):
                    if (reply := client.input.readline()) != b"+OK\r\n":
                        raise Failure(f"SET: {reply.decode().strip() or 'the server closed the connection'}")
                self.acknowledged.append((time.monotonic(), in_flight))
                total, in_flight = total + in_flight, len(batch)
        return total

    def count_within(self, seconds: float) -> int:
        """The commands that were acknowledged in the last `seconds`."""
        since = time.monotonic() - seconds
        return sum(count for at, count in self.acknowledged if at >= since)


@dataclass
class Usage:
    """CPU time and block I/O of a process, with mapped files and without page cache hits."""

    cpu_seconds: float
    read_bytes: int
    written_bytes: int

    def __sub__(self, old: "Usage") -> "Usage":
        return Usage(
            self.cpu_seconds - old.cpu_seconds, self.read_bytes - old.read_bytes, self.written_bytes - old.written_bytes
        )


def usage(process: Process) -> Usage:
    process.check_running()
    io = f"/proc/{process.child.pid}/io"
    return Usage(process.cpu_seconds(), counter(io, "read_bytes"), counter(io, "write_bytes"))


def settle(processes: Sequence[Process]) -> None:
    """Waits for a second in which no process reads and writes as much as 1 MiB."""
    for _ in range(SETTLE_SECONDS_MAX):
        before = {process: usage(process) for process in processes}
        time.sleep(1)
        costs = [usage(process) - old for process, old in before.items()]
        if all(cost.read_bytes + cost.written_bytes < MIB for cost in costs):
            return
    print(f"warning: background work continues after {SETTLE_SECONDS_MAX} s, and blurs the figures", file=sys.stderr)


def files(folder: Path) -> Iterator[Path]:
    return (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)


def disk_bytes(folder: Path) -> int:
    """Allocated space. A file with several links counts once."""
    blocks = {}
    for file in files(folder):
        with contextlib.suppress(FileNotFoundError):
            status = file.stat()
            blocks[status.st_ino] = status.st_blocks
    return 512 * sum(blocks.values())


def drop_page_cache(folder: Path) -> None:
    for file in files(folder):
        with contextlib.suppress(FileNotFoundError), file.open("rb") as handle:
            # Dirty pages would stay.
            os.fdatasync(handle)
            os.posix_fadvise(handle.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
