#!/usr/bin/env python3
"""Runs SeaweedFS's filer and rspamd through HAProxy on three nodes: run.py NOKV

Each node is killed in turn, and then partitioned, so both faults hit a leader and every program's gateway. The programs
must resume while the fault lasts, and keep every acknowledged write. Pauses are printed, but not asserted.

Needs root. NOKV_TEST_WEED names SeaweedFS's program. The exit code is 3 if the test cannot run on this machine.
"""

import itertools
import os
import shutil
import sys
import threading
import time
from contextlib import AbstractContextManager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "support/python"))

from network import ADDRESSES, HOSTS, Node, can_isolate, isolate
from programs import PASSWORD, Filer, HAProxy, Program, Rspamd, code_block
from resp import Client, Failure
from servers import Servers, wait_for

WRITE_INTERVAL_SECONDS = 0.1
# A program has resumed after this many acknowledged writes.
RESUME_WRITES = 20


class Writer(threading.Thread):
    """Writes one item after another. It never retries an item, which could hide a loss."""

    def __init__(self, program: Program) -> None:
        super().__init__(daemon=True)
        self.program = program
        self.acknowledged: list[int] = []
        self.times: list[float] = []
        self.stopping = threading.Event()
        self.start()

    def run(self) -> None:
        for number in itertools.count():
            if self.program.write(number):
                self.acknowledged.append(number)
                self.times.append(time.monotonic())
            if self.stopping.wait(WRITE_INTERVAL_SECONDS):
                return

    def wait_resumed(self, since: float) -> None:
        def has_resumed() -> bool:
            self.program.process.check_running()
            return len(self.times) >= RESUME_WRITES and self.times[-RESUME_WRITES] > since

        wait_for(has_resumed, f"writes of {self.program.name}")

    def pause(self, since: float) -> float:
        """The longest time between two acknowledgements."""
        return max(end - start for start, end in itertools.pairwise(self.times) if end > since)

    def verify(self) -> None:
        self.join()
        name, count = self.program.name, len(self.acknowledged)
        unwritten = [10**9, 10**9 + 1]
        if self.program.missing(unwritten) != unwritten:
            raise Failure(f"the check of {name} finds items that were never written")
        if lost := self.program.missing(self.acknowledged):
            raise Failure(f"{name} lost {len(lost)} of {count} acknowledged writes: {lost[:20]}")
        failed = self.acknowledged[-1] - self.acknowledged[0] + 1 - count
        print(f"{name}: all {count} acknowledged writes are readable; {failed} others failed")


class Deployment:
    def __init__(self, servers: Servers, weed: str) -> None:
        self.servers = servers
        self.nodes = [Node(servers, host, code_block("toml")) for host in HOSTS]
        servers.admin(ADDRESSES, "init")
        self.proxy = HAProxy(servers)
        if (announced := wait_for(announced_addresses, "a gateway behind HAProxy")) != {(b"127.0.0.1", 6379)}:
            raise Failure(f"cluster clients would bypass HAProxy: {announced}")
        self.writers = [Writer(Filer(servers, weed, store)) for store in ("redis2", "redis_cluster2")]
        self.writers.append(Writer(Rspamd(servers)))
        self.wait_healthy()

    def wait_resumed(self) -> None:
        since = time.monotonic()
        for writer in self.writers:
            writer.wait_resumed(since)

    def wait_healthy(self) -> None:
        self.servers.admin(ADDRESSES, "status", "--wait")
        wait_for(lambda: len(self.proxy.healthy()) == len(self.nodes), "HAProxy to use all gateways")
        self.wait_resumed()

    def inject(self, name: str, node: Node, fault: AbstractContextManager[None]) -> None:
        start = time.monotonic()
        with fault:
            wait_for(lambda: node.name not in self.proxy.healthy(), f"HAProxy to remove {node.name} after its {name}")
            self.wait_resumed()
        pauses = ", ".join(f"{writer.program.name} {writer.pause(start):.1f} s" for writer in self.writers)
        print(f"pause after the {name} of {node.name}: {pauses}", flush=True)
        self.wait_healthy()

    def test(self) -> None:
        for node in self.nodes:
            self.inject("kill", node, node.killed())
        for node in self.nodes:
            self.inject("partition", node, node.partitioned())
        for writer in self.writers:
            writer.stopping.set()
        for writer in self.writers:
            writer.verify()


def announced_addresses() -> set[tuple[bytes, int]]:
    """The addresses that a cluster client learns through HAProxy. Empty until a gateway answers."""
    try:
        with Client(6379) as client:
            client.must("AUTH", PASSWORD)
            return {(server[0], server[1]) for slots in client.must("CLUSTER", "SLOTS") for server in slots[2:]}
    except (OSError, Failure):
        return set()


def main() -> int:
    if len(sys.argv) != 2:
        print(__doc__, file=sys.stderr)
        return 2
    weed = os.environ.get("NOKV_TEST_WEED", "weed")
    absent = [name for name in (weed, "rspamd", "haproxy", "ip", "nft", "unshare", "nsenter") if not shutil.which(name)]
    if absent or not can_isolate():
        print(f"not available: {', '.join(absent) or 'network namespaces with nftables'}", file=sys.stderr)
        return 3
    isolate()
    with Servers(sys.argv[1]) as servers:
        try:
            Deployment(servers, weed).test()
        except Failure as failure:
            for log in sorted(servers.folder.glob("*/log")):
                print(f"--- {log.parent.name}\n{log.read_text(errors='replace')[-1500:]}", file=sys.stderr)
            print(f"FAILED: {failure}", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
