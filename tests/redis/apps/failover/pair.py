#!/usr/bin/env python3
"""Runs "Run a pair with Sentinel" of docs/redis.md from its own text, and switches the roles under writes.

No acknowledged write may be lost, and no switch may need a full sync. Each machine of the recipe is a loopback
address. The Sentinels are Valkey's, from $NOKV_TEST_SERVERS.
"""

import argparse
import contextlib
import random
import re
import sys
import threading
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "support/python"))

from resp import Client, Failure, Status
from servers import Process, Servers, free_port, real_program, wait_for

MANUAL = Path(__file__).resolve().parents[4] / "docs/redis.md"


def from_manual(pattern: str) -> str:
    match = re.search("### Run a pair with Sentinel.*?" + pattern, MANUAL.read_text(), re.DOTALL)
    if not match:
        raise Failure(f"{MANUAL} does not match {pattern}")
    return match[1]


class Pair:
    def __init__(self, servers: Servers, valkey: Path) -> None:
        network = f"127.{random.randrange(1, 255)}.{random.randrange(255)}"
        self.hosts = [f"{network}.1", f"{network}.2"]
        self.port = int(from_manual(r"sentinel monitor \S+ \S+ (\d+)"))
        self.password = from_manual(r"requirepass (\S+)")

        shared = from_manual("```text\n(.*?)```")
        roles = ["", from_manual("`(replicaof .*?)`").replace("db1.example.com", self.hosts[0])]
        for host, role in zip(self.hosts, roles, strict=True):
            folder = servers.folder / host
            folder.mkdir()
            text = re.sub(r"0\.0\.0\.0|db1\.example\.com", host, shared).replace("/var/lib/nokv", str(folder / "db"))
            (folder / "redis.conf").write_text(f"{text}{role}\n")
            command = [servers.nokv, "redis", "--config", folder / "redis.conf"]
            Process(servers, command, folder / "log").find("(redis-cli)")

        self.sentinels = [free_port() for _ in range(3)]
        text = from_manual("```text\n(sentinel .*?)```").replace("db1.example.com", self.hosts[0])
        for port in self.sentinels:
            folder = servers.folder / str(port)
            folder.mkdir()
            (folder / "sentinel.conf").write_text(f"bind 127.0.0.1\nport {port}\n{text}")
            Process(servers, [valkey, folder / "sentinel.conf", "--sentinel"], folder / "log").find("(.monitor)")

    def connect(self, host: str) -> Client:
        client = Client(self.port, host=host)
        client.must("AUTH", self.password)
        return client

    def info(self, host: str) -> dict[str, str]:
        with self.connect(host) as client:
            return client.info("all")

    def master(self, sentinel: int = 0) -> str:
        with Client(self.sentinels[sentinel]) as client:
            return str(client.must("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[0].decode())

    def is_settled(self, master: str) -> bool:
        """Whether each Sentinel knows its peers, the master, and a replica with a working link."""
        for number, port in enumerate(self.sentinels):
            with Client(port) as client:
                peers = client.must("SENTINEL", "SENTINELS", "mymaster")
                replicas = client.must("SENTINEL", "REPLICAS", "mymaster")
            is_linked = any(b"ok" in replica and b"slave" in replica for replica in replicas)
            # A peer that was just found has the flags `sentinel,disconnected`, and cannot vote yet.
            voters = [peer for peer in peers if b"sentinel" in peer]
            if len(voters) < 2 or not is_linked or self.master(number) != master:
                return False
        return True

    def request_switch(self) -> bool:
        with Client(self.sentinels[0]) as client:
            return bool(client.call(*from_manual("`(SENTINEL FAILOVER .*?)`").split()) == Status(b"OK"))

    def unpauses(self) -> int:
        """How many `CLIENT UNPAUSE` the servers have run together."""
        stats = (self.info(host).get("cmdstat_client|unpause", "calls=0") for host in self.hosts)
        return sum(int(stat.split(",")[0].removeprefix("calls=")) for stat in stats)

    def are_both_unpaused(self, unpauses_before: int) -> bool:
        # Sentinel closes all connections in the transaction that ends the pause.
        with contextlib.suppress(ConnectionError):
            return self.unpauses() == unpauses_before + 2
        return False

    def finish_switch(self) -> None:
        """Sends the last commands of a switch, which Sentinel has dropped."""
        for host in self.hosts:
            with self.connect(host) as client:
                client.must("CLIENT", "UNPAUSE")
                client.must("CONFIG", "REWRITE")


def write(pair: Pair, acknowledged: list[int], stop: threading.Event) -> None:
    number = 0
    while not stop.wait(0.01):
        with contextlib.suppress(OSError, Failure), pair.connect(pair.master()) as client:
            while not stop.is_set():
                number += 1
                client.must("SADD", "numbers", number)
                acknowledged.append(number)


def switch(pair: Pair, acknowledged: list[int]) -> bool:
    """Returns whether Sentinel has finished the switch by itself."""
    (new,) = set(pair.hosts) - {pair.master()}
    unpauses = pair.unpauses()
    wait_for(pair.request_switch, "Sentinel to accept the switch")
    wait_for(lambda: pair.master() == new, "Sentinel to name the new master")

    # If Sentinel's timer fires right after it has seen the new master, it closes its connections with unsent commands.
    with contextlib.suppress(Failure):
        wait_for(lambda: pair.are_both_unpaused(unpauses), "Sentinel to end the pause", 5)
    is_finished = pair.are_both_unpaused(unpauses)
    if not is_finished:
        pair.finish_switch()

    wait_for(lambda: pair.is_settled(new), "the switch")
    before = len(acknowledged)
    wait_for(lambda: len(acknowledged) > before + 100, "writes at the new master")
    return is_finished


def run(pair: Pair, switches: int) -> None:
    wait_for(lambda: pair.is_settled(pair.hosts[0]), "the Sentinels to find the pair")
    acknowledged: list[int] = []
    stop = threading.Event()
    writer = threading.Thread(target=write, args=(pair, acknowledged, stop), daemon=True)
    writer.start()
    start = time.monotonic()
    unfinished = sum(not switch(pair, acknowledged) for _ in range(switches))
    stop.set()
    writer.join()

    with pair.connect(pair.master()) as client:
        lost = set(acknowledged) - set(map(int, client.must("SMEMBERS", "numbers")))
    full_syncs = sum(int(pair.info(host)["sync_full"]) for host in pair.hosts) - 1
    print(f"{switches} switches in {time.monotonic() - start:.0f} s: {len(lost)} of {len(acknowledged)} writes lost")
    if lost or full_syncs:
        raise Failure(f"{len(lost)} lost writes, and {full_syncs} full syncs after the first")
    print(f"Sentinel left {unfinished} switches unfinished")
    # Its race is rare, so more than that points to a server.
    if unfinished > max(1, switches // 10):
        raise Failure(f"{unfinished} switches needed CLIENT UNPAUSE")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv")
    parser.add_argument("--switches", type=int, default=20)
    args = parser.parse_args()
    valkey = real_program("valkey-9.1")
    if valkey is None:
        print("the pair with Sentinel: NOT run (set NOKV_TEST_SERVERS; see .ci/servers)", file=sys.stderr)
        sys.exit(3)
    with Servers(args.nokv) as servers:
        try:
            run(Pair(servers, valkey), args.switches)
        except Failure:
            for log in sorted(servers.folder.glob("*/log")):
                print(f"\n{log}:", *log.read_text().splitlines()[-25:], sep="\n", file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
