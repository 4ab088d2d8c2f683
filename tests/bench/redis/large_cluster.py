#!/usr/bin/env python3
"""Loads gigabytes into three nodes. Then, under steady writes, restarts a node, replaces one, and grows to five.

It kills the receiver of a snapshot during the replacement, and a leader while the cluster grows.

The data goes to TMPDIR, which needs about six times its size. Exits with 1 if data is lost, a server dies or a phase
exceeds the time limit.
"""

import argparse
import contextlib
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from disk_load import KEY, KEY_BYTES
from memory_cap import MIB, counter, heap_mib, sampling
from resp import Failure, ReplyError, TextClient
from run import program
from servers import Cluster, Process, free_port, unwind_on_sigterm
from steady_writes import Loader, SteadyWrites

LOAD_STEP_BYTES = 64 * MIB
SAMPLE_KEYS = 5000
PROGRESS_SECONDS = 30
KILLED_SNAPSHOT_BYTES_MIN = 256 * MIB


def rss_mib(pid: int) -> float:
    try:
        return counter(f"/proc/{pid}/status", "VmRSS") / 1024
    except (FileNotFoundError, ProcessLookupError):
        return 0


def received_bytes(ss: str, pid: int) -> dict[str, int]:
    """The bytes that each open TCP connection of a process has received, by inode."""
    sockets = subprocess.check_output([ss, "-tinpeOH"], text=True)
    return {ino: int(n) for ino, n in re.findall(rf"pid={pid},.* ino:(\d+).* bytes_received:(\d+)", sockets)}


class Run:
    """A cluster, its writers, and the phases."""

    def __init__(self, stack: contextlib.ExitStack, args: argparse.Namespace) -> None:
        self.args, self.start = args, time.monotonic()
        self.reported_at = self.start
        self.keys = max(1, int(args.gb * 1e9 / (KEY_BYTES + args.value)))
        self.flags = ["--memory", f"{args.memory}MiB", *args.serve_flags.split()]
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="nokv-bench-")))
        if args.logs:
            args.logs.mkdir(parents=True, exist_ok=True)
            stack.callback(lambda: [shutil.copy(log, args.logs) for log in folder.glob("*.log")])
        self.cluster = Cluster(stack, args.nokv, folder, lambda command: [*command, *self.flags])
        self.cluster.wait_healthy()
        self.gateway = self.cluster.gateway("gateway")
        self.loader = Loader(self.gateway.port, args.value)
        self.steady = SteadyWrites(self.loader, self.keys, args.rate)

    def say(self, text: str) -> None:
        self.reported_at = time.monotonic()
        print(f"{self.reported_at - self.start:5.0f} s  {text}", flush=True)

    def has_time(self) -> bool:
        return time.monotonic() < self.start + self.args.limit

    def regions(self) -> list[Any]:
        """The data regions. The control region comes first."""
        return self.cluster.admin("regions")["regions"][1:]

    def bytes_by_store(self, regions: list[Any]) -> dict[int, int]:
        return {store: sum(r["bytes"] for r in regions if store in r["stores"]) for store in self.cluster.nodes}

    def layout(self) -> str:
        try:
            regions = self.regions()
        except Failure as error:
            return str(error)
        stores = {store: size // MIB for store, size in self.bytes_by_store(regions).items()}
        return f"{len(regions)} regions, largest {max(r['bytes'] for r in regions) // MIB} MiB; MiB by store {stores}"

    def wait(self, condition: Callable[[], object], what: str) -> None:
        """Polls until the time limit. An admin command may fail meanwhile, for example during an election."""
        while True:
            for process in self.gateway, *self.cluster.nodes.values():
                process.check_running()
            try:
                if condition():
                    return
                detail = ""
            except Failure as error:
                detail = "; " + " ".join(str(error).split())
            if not self.has_time():
                raise Failure(f"reached the time limit while waiting for {what}{detail}")
            if time.monotonic() > self.reported_at + PROGRESS_SECONDS:
                self.say(f"  waiting for {what}: {self.layout()}")
            time.sleep(1)

    def is_healthy(self) -> bool:
        return self.cluster.admin("status", "--wait", "--timeout", "5s")["well"]

    @contextlib.contextmanager
    def phase(self, name: str) -> Iterator[None]:
        def largest(mib: Callable[[int], float]) -> float:
            return max(mib(node.child.pid) for node in list(self.cluster.nodes.values()))

        start, written, failed = time.monotonic(), len(self.steady.acknowledged), len(self.steady.errors)
        self.say(name)
        with sampling(lambda: largest(rss_mib), 0.2) as rss, sampling(lambda: largest(heap_mib), 0.2) as heap:
            try:
                yield
            finally:
                written, errors = len(self.steady.acknowledged) - written, self.steady.errors[failed:]
                memory = f"peak RSS {max(rss, default=0):.0f} MiB, anonymous {max(heap, default=0):.0f} MiB"
                self.say(f"  took {time.monotonic() - start:.1f} s; {memory}")
                if pause := self.steady.take_longest_pause():
                    self.say(f"  longest pause {pause:.2f} s; {written} writes acknowledged, {len(errors)} failed")
                for error, count in Counter(errors).most_common(3):
                    self.say(f"  {count} times: {error}")
                self.say(f"  {self.layout()}")

    def load(self) -> None:
        step = LOAD_STEP_BYTES // self.args.value + 1
        for first in range(0, self.keys, step):
            if not self.has_time():
                raise Failure("reached the time limit during the load")
            if time.monotonic() > self.reported_at + PROGRESS_SECONDS:
                self.say(f"  {first / self.keys:.0%} loaded: {self.layout()}")
            self.loader.write(range(first, min(first + step, self.keys)))
        self.wait(self.is_healthy, "a healthy cluster")

    def kill_leader(self) -> int:
        """Kills the node that leads the most regions, and returns its store id."""
        leaders = [region["leader"] for region in self.regions()]
        store = max(self.cluster.nodes, key=leaders.count)
        self.cluster.nodes[store].kill()
        self.say(f"  killed node {store}, the leader of {leaders.count(store)} regions")
        return store

    def join(self, store: int) -> None:
        cluster, address = self.cluster, f"127.0.0.1:{free_port()}"
        command = [cluster.nokv, "serve", "--workdir", cluster.folder / f"node{store}", "--store-id", store]
        command += ["--addr", address, "--join", cluster.addresses, *self.flags]
        cluster.nodes[store] = Process(cluster.stack, command, cluster.folder / f"node{store}.log")
        cluster.addresses += f",{address}"
        self.wait(lambda: any(s["id"] == store and s["up"] for s in cluster.admin("stores")["stores"]), f"node {store}")

    def restart(self) -> None:
        node, first = self.cluster.nodes[self.kill_leader()], len(self.steady.acknowledged)
        time.sleep(self.args.down)
        node.start()
        start = time.monotonic()
        connections: dict[str, int] = {}

        def received() -> float:
            connections.update(received_bytes(self.args.ss, node.child.pid))
            return sum(connections.values())

        with sampling(received, 0.2):
            self.wait(self.is_healthy, "the node to catch up")
        total = received()
        missed = sum(len(key) + self.args.value for key, _ in self.steady.acknowledged[first:])
        self.say(
            f"  caught up in {time.monotonic() - start:.1f} s; received {total / MIB:.1f} MiB "
            f"for {missed / MIB:.1f} MiB missed, ratio {total / max(missed, 1):.2f}"
        )

    def snapshot_bytes(self, store: int) -> int:
        """The size of the partial snapshots that a node holds."""
        total = 0
        for path in (self.cluster.folder / f"node{store}").glob("snapshots/*.part"):
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_size
        return total

    def kill_receiver(self, store: int) -> None:
        """Restarts a node that has a third of the largest region's snapshot, if that takes long enough to see."""
        wanted = max(region["bytes"] for region in self.regions()) // 3
        if wanted < KILLED_SNAPSHOT_BYTES_MIN:
            return
        self.wait(lambda: self.snapshot_bytes(store) >= wanted, "a part of a snapshot")
        node = self.cluster.nodes[store]
        node.kill()
        before = self.snapshot_bytes(store)
        node.start()
        with sampling(lambda: self.snapshot_bytes(store), 0.05) as sizes:
            self.wait(lambda: self.snapshot_bytes(store) > before, "the snapshot to go on")
        self.say(f"  killed node {store} with {before // MIB} MiB of a snapshot; it kept {min(sizes) // MIB:.0f} MiB")
        if min(sizes) < before / 2:
            raise Failure("the snapshot started over")

    def replace(self, kills_receiver: bool = False) -> None:
        lost = self.kill_leader()
        del self.cluster.nodes[lost]
        shutil.rmtree(self.cluster.folder / f"node{lost}")
        self.join(4)
        self.wait(lambda: self.cluster.admin("remove", str(lost)) is not None, f"the removal of node {lost}")
        if kills_receiver:
            self.kill_receiver(4)
        self.wait(lambda: all(set(r["stores"]) == set(self.cluster.nodes) for r in self.regions()), "new replicas")
        self.wait(self.is_healthy, "a healthy cluster")

    def is_spread(self) -> bool:
        sizes = self.bytes_by_store(self.regions()).values()
        return min(sizes) >= self.args.spread * sum(sizes) / len(sizes) > 0

    def grow(self) -> None:
        self.join(5)
        self.join(6)
        self.wait(lambda: self.snapshot_bytes(5) + self.snapshot_bytes(6) > 0 or self.is_spread(), "a snapshot")
        self.cluster.nodes[self.kill_leader()].start()
        self.wait(self.is_spread, "the data to spread")
        self.wait(self.is_healthy, "a healthy cluster")

    def verify(self) -> None:
        acknowledged = sorted(self.steady.acknowledged)
        sample = [((KEY % n).decode(), n) for n in random.sample(range(self.keys), min(self.keys, SAMPLE_KEYS))]
        for what, expected in ("acknowledged writes", acknowledged), ("sampled keys of the load", sample):
            if wrong := self.loader.wrong_keys(expected):
                raise Failure(f"{len(wrong)} of {len(expected)} {what} are lost or wrong, such as {wrong[:5]}")
            self.say(f"verified all {len(expected)} {what}")
        with TextClient(self.gateway.port, 300) as client:
            count, least = client.call("DBSIZE"), self.keys + len(acknowledged)
        # A failed write may have been applied.
        if count not in range(least, least + len(self.steady.errors) + 1):
            raise Failure(f"DBSIZE is {count}, but {least} keys were acknowledged")
        self.say(f"verified the number of keys: {count}")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("nokv", metavar="NOKV", type=program, help="an optimized nokv")
    for flag, default, text in [
        ("gb", 4.0, "gigabytes that are loaded"),
        ("value", 4096, "bytes of a value"),
        ("memory", 768, "memory budget of each node, in MiB"),
        ("rate", 100, "steady writes per second"),
        ("down", 30, "seconds between the kill and the restart"),
        ("spread", 0.7, "the data has spread when every node has this share of the mean"),
        ("limit", 1080, "seconds for all phases; the verification follows"),
    ]:
        add(f"--{flag}", metavar="N", type=type(default), default=default, help=f"{text} (%(default)s)")
    add("--serve-flags", metavar="FLAGS", default="", help="more flags for each node, such as '--split-size 2MiB'")
    add("--logs", metavar="DIR", type=Path, help="keep the servers' logs here")
    add("--ss", metavar="PROGRAM", type=program, default="ss", help="ss of iproute2")
    args = parser.parse_args()
    if any(isinstance(value, int | float) and value <= 0 for value in vars(args).values()):
        parser.error("all numbers must be positive")
    return args


def main() -> int:
    unwind_on_sigterm()
    with contextlib.ExitStack() as stack:
        run, code = Run(stack, arguments()), 0
        with run.phase(f"load {run.keys} keys"):
            run.load()
        phases: dict[str, Callable[[], None]] = {
            "restart a node": run.restart,
            "replace a node": lambda: run.replace(kills_receiver=True),
            "grow to five nodes": run.grow,
        }
        try:
            with run.steady:
                for name, action in phases.items():
                    with run.phase(name):
                        action()
        except Failure as error:
            run.say(f"FAILED: {error}")
            code = 1
        run.verify()
        return code


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failure, ReplyError, OSError, subprocess.SubprocessError) as error:
        sys.exit(f"large_cluster.py: {error}")
