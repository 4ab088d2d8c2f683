#!/usr/bin/env python3
"""Compares `nokv.connect` with a Python client of etcd, on three nodes each. README.md has the method."""

import argparse
import contextlib
import itertools
import random
import socket
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from typing import Any

KEYS = 400
SIZES = {"100 B": 100, "100 KB": 100_000}
SCAN_ROWS = 25


def free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


@contextlib.contextmanager
def running(commands: list[list[str]]) -> Iterator[None]:
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        for command in commands:
            process = subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.kill)
        time.sleep(3)
        yield


class Nokv:
    def __init__(self, address: str) -> None:
        self.db = import_module("nokv").connect(address)

    @staticmethod
    @contextlib.contextmanager
    def nodes(program: str) -> Iterator[list[str]]:
        addresses = free_addresses(3)
        flags = [f"serve --workdir {n} --store-id {n} --addr {address}" for n, address in enumerate(addresses, 1)]
        with running([[program, *line.split()] for line in flags]):
            subprocess.run(
                [program, "cluster", "init", "--cluster", ",".join(addresses)], check=True, capture_output=True
            )
            yield addresses

    def get(self, key: bytes, value: bytes) -> None:
        assert len(self.db[key]) == len(value)

    def set(self, key: bytes, value: bytes) -> None:
        self.db[key] = value

    def scan(self, key: bytes, value: bytes) -> None:
        assert sum(len(found) for _, found in self.db.scan(prefix=key[:3])) == SCAN_ROWS * len(value)

    def transaction(self, key: bytes, value: bytes) -> None:
        self.db.transact(lambda tx: tx.set(key, tx[key][1:] + b"+"))


class Etcd:
    def __init__(self, address: str) -> None:
        host, port = address.split(":")
        self.db: Any = import_module("pyetcd").client(host, int(port))

    @staticmethod
    @contextlib.contextmanager
    def nodes(program: str) -> Iterator[list[str]]:
        addresses = free_addresses(6)
        members = ",".join(f"{n}=http://{peer}" for n, peer in enumerate(addresses[3:]))
        flags = [
            f"--name {n} --data-dir {n} --initial-cluster {members} --listen-peer-urls http://{peer} "
            f"--initial-advertise-peer-urls http://{peer} --listen-client-urls http://{addresses[n]} "
            f"--advertise-client-urls http://{addresses[n]}"
            for n, peer in enumerate(addresses[3:])
        ]
        with running([[program, *line.split()] for line in flags]):
            yield addresses[:3]

    def get(self, key: bytes, value: bytes) -> None:
        assert len(self.db.get(key)[0]) == len(value)

    def set(self, key: bytes, value: bytes) -> None:
        self.db.put(key, value)

    def scan(self, key: bytes, value: bytes) -> None:
        assert sum(len(found) for found, _ in self.db.get_prefix(key[:3])) == SCAN_ROWS * len(value)

    def transaction(self, key: bytes, value: bytes) -> None:
        old, row = self.db.get(key)
        steps = self.db.transactions
        assert self.db.transaction([steps.mod(key) == row.mod_revision], [steps.put(key, old[1:] + b"+")], [])[0]


def rate(
    operation: Callable[[bytes, bytes], None], keys: list[bytes], value: bytes, threads: int, seconds: float
) -> float:
    """Returns the operations a second. The threads share a connection, but no key."""

    def work(thread: int) -> int:
        own = itertools.cycle(keys[thread::threads])
        done = 0
        while time.monotonic() < begun + seconds:
            operation(next(own), value)
            done += 1
        return done

    begun = time.monotonic()
    with ThreadPoolExecutor(threads) as pool:
        return sum(pool.map(work, range(threads))) / (time.monotonic() - begun)


def measure(clients: list[Nokv | Etcd], seconds: float) -> Iterator[tuple[str, float]]:
    """Yields the name and the rate of each row: the mean over connections to each node, as one of them leads."""
    keys = [b"%02d/%02d" % divmod(n, SCAN_ROWS) for n in random.Random(1).sample(range(KEYS), KEYS)]
    for size, length in SIZES.items():
        value = random.Random(2).randbytes(length)
        for key in keys:
            clients[0].set(key, value)
        for name, threads in itertools.product(["get", "scan", "set", "transaction"], [1, 8]):
            rates = [rate(getattr(client, name), keys, value, threads, seconds) for client in clients]
            yield f"{name} | {size} | {threads}", statistics.mean(rates)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("nokv", help="the program, with the feature cluster")
    parser.add_argument("--etcd", default="etcd", help="the program")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each system")
    parser.add_argument("--seconds", type=float, default=0.4, help="time for each row at each node")
    arguments = parser.parse_args()

    results: dict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    systems: list[tuple[type[Nokv | Etcd], str]] = [(Nokv, arguments.nokv), (Etcd, arguments.etcd)]
    for _ in range(arguments.rounds):
        for side, (system, program) in enumerate(systems):
            with system.nodes(program) as addresses:
                for row, found in measure([system(address) for address in addresses], arguments.seconds):
                    results[row][side].append(found)

    print("| Operation | Value | Threads | NoKV, a second | etcd | Ratio |\n|---|---|---:|---:|---:|---:|")
    for row, rounds in results.items():
        own, other = map(statistics.median, rounds)
        print(f"| {row} | {own:,.0f} | {other:,.0f} | {own / other:.1f} |")


if __name__ == "__main__":
    main()
