"""Measures one workload on one server: throughput, CPU time, and the longest GET of a bystander."""

import statistics
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple, dataclass

from resp import Failure, TextClient
from servers import Process

BYSTANDER_KEY = "bystander"
BYSTANDER_PAUSE_SECONDS = 0.005


@dataclass
class Target:
    """A server under test. Its CPU time is the sum over `processes`."""

    name: str
    port: int
    processes: Sequence[Process]


@dataclass
class Work:
    """What a load generator did."""

    operations: int
    seconds: float
    p99_ms: float = float("nan")


@dataclass
class Sample:
    per_second: float
    cpu_us: float
    p99_ms: float
    bystander_ms: float


def longest_get_ms(client: TextClient, stop: threading.Event) -> float:
    longest = 0.0
    while True:
        start = time.monotonic()
        if client.call("GET", BYSTANDER_KEY) != "1":
            raise Failure("the bystander read a wrong value")
        longest = max(longest, time.monotonic() - start)
        if stop.wait(BYSTANDER_PAUSE_SECONDS):
            return longest * 1000


def measure(target: Target, load: Callable[[], Work]) -> Sample:
    """Runs `load` while another client reads a key that the load does not use."""
    stop = threading.Event()
    with TextClient(target.port) as client, ThreadPoolExecutor(1) as pool:
        client.call("SET", BYSTANDER_KEY, 1)
        bystander = pool.submit(longest_get_ms, client, stop)
        cpu = -sum(process.cpu_seconds() for process in target.processes)
        try:
            work = load()
        finally:
            stop.set()
        cpu += sum(process.cpu_seconds() for process in target.processes)
        return Sample(work.operations / work.seconds, cpu / work.operations * 1e6, work.p99_ms, bystander.result())


def summarize(samples: Sequence[Sample]) -> Sample:
    """The medians of several rounds, with the longest bystander GET of any."""
    summary = Sample(*(statistics.median(column) for column in zip(*map(astuple, samples), strict=True)))
    summary.bystander_ms = max(sample.bystander_ms for sample in samples)
    return summary
