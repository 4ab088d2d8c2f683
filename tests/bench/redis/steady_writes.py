"""Writers whose values can be verified afterwards: a bulk load, and single SETs at a steady rate."""

import base64
import itertools
import random
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from disk_load import KEY
from memory_cap import MIB
from resp import ReplyError, TextClient

CONNECTIONS = 4
BATCH_BYTES = 800_000
POOL_BYTES = 64 * MIB


class Loader:
    """Values are slices of a pool of random text. They are cheap to make, and LZ4 cannot compress them."""

    def __init__(self, port: int, value_bytes: int) -> None:
        self.port, self.value_bytes = port, value_bytes
        self.pool = base64.b64encode(random.randbytes(POOL_BYTES + value_bytes)).decode()

    def value(self, number: int) -> str:
        # With an odd stride, no two of the first POOL_BYTES numbers share an offset.
        offset = number * (self.value_bytes | 1) % POOL_BYTES
        return self.pool[offset : offset + self.value_bytes]

    def write(self, numbers: range) -> None:
        """Uses MSET in key order, which costs the cluster less CPU time than pipelines of SET."""
        size = BATCH_BYTES // self.value_bytes + 1

        def send(first: int) -> None:
            pairs = (((KEY % n).decode(), self.value(n)) for n in numbers[first : first + size])
            with TextClient(self.port, 120) as client:
                client.call("MSET", *itertools.chain.from_iterable(pairs))

        with ThreadPoolExecutor(CONNECTIONS) as pool:
            list(pool.map(send, range(0, len(numbers), size)))

    def wrong_keys(self, expected: Sequence[tuple[str, int]]) -> list[str]:
        """Takes pairs of a key and the number of its value. Returns the keys that are missing or differ."""
        wrong = []
        with TextClient(self.port) as client:
            for first in range(0, len(expected), 200):
                batch = expected[first : first + 200]
                values = client.call("MGET", *(key for key, _ in batch))
                assert isinstance(values, list)
                for (key, number), value in zip(batch, values, strict=True):
                    if value != self.value(number):
                        wrong.append(key)
        return wrong


class SteadyWrites:
    """Writes new keys between the loaded ones, so that every region gets writes. Never retries a key."""

    def __init__(self, loader: Loader, keys: int, per_second: float) -> None:
        self.loader, self.keys, self.interval = loader, keys, CONNECTIONS / per_second
        self.numbers, self.stop, self.lock = itertools.count(keys), threading.Event(), threading.Lock()
        self.acknowledged: list[tuple[str, int]] = []
        self.errors: list[str] = []
        # For each connection, when it sent its first write since the last acknowledged one.
        self.waiting_since: dict[int, float] = {}
        self.longest_pause = 0.0
        self.threads = [threading.Thread(target=self.run, args=[n]) for n in range(CONNECTIONS)]

    def __enter__(self) -> "SteadyWrites":
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        for thread in self.threads:
            thread.join()

    def run(self, connection: int) -> None:
        while not self.stop.wait(self.interval):
            try:
                with TextClient(self.loader.port) as client:
                    while not self.stop.is_set():
                        due = time.monotonic() + self.interval
                        self.write(connection, client)
                        self.stop.wait(due - time.monotonic())
            except (OSError, ReplyError) as error:
                self.errors.append(str(error))

    def write(self, connection: int, client: TextClient) -> None:
        with self.lock:
            number = next(self.numbers)
            self.waiting_since.setdefault(connection, time.monotonic())
        key = f"{(KEY % random.randrange(self.keys)).decode()}:{number}"
        if (reply := client.call("SET", key, self.loader.value(number))) != "OK":
            raise ReplyError(f"SET answered {reply}")
        with self.lock:
            self.acknowledged.append((key, number))
            self.longest_pause = max(self.longest_pause, time.monotonic() - self.waiting_since.pop(connection))

    def take_longest_pause(self) -> float:
        """The longest wait of a connection since the last call, in seconds. Includes waits that have not ended."""
        with self.lock:
            ended, self.longest_pause = self.longest_pause, 0.0
            return max([ended, *(time.monotonic() - since for since in self.waiting_since.values())])
