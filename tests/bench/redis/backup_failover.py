#!/usr/bin/env python3
"""Fails over a pair that shares a backup address, and measures the time until a restore equals the new master.

Needs a build with the feature s3, and `weed` and `valkey-sentinel` in PATH.
"""

import argparse
import contextlib
import subprocess
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from backup import ADDRESS, Reference, start_s3
from resp import Client, Failure
from servers import RedisServer, Servers, wait_for

NAME = "mymaster"
VALUE_BYTES = 1000


def info(server: RedisServer, section: str) -> dict[str, str]:
    """Asks until the server answers, because Sentinel disconnects all clients when it changes a role."""

    def ask() -> dict[str, str] | None:
        server.check_running()
        with contextlib.suppress(ConnectionError), Client(server.port) as client:
            return client.info(section)
        return None

    return wait_for(ask, f"INFO {section}")


def configure(folder: Path, *lines: str) -> Path:
    folder.mkdir()
    (folder / "redis.conf").write_text("\n".join(["bind 127.0.0.1", *lines, ""]))
    return folder / "redis.conf"


class Pair:
    """A master and a replica with the same settings, and their three Sentinels."""

    def __init__(self, servers: Servers, memory: str) -> None:
        def nokv(name: str, *lines: str) -> RedisServer:
            config = configure(servers.folder / name, f"nokv-backup {ADDRESS}", *lines)
            return servers.embedded("--config", config, "--memory", memory, "--log", "info")

        def sentinel(name: str) -> RedisServer:
            config = configure(
                servers.folder / name,
                f"sentinel monitor {NAME} 127.0.0.1 {self.master.port} 2",
                f"sentinel down-after-milliseconds {NAME} 3000",
                f"sentinel failover-timeout {NAME} 10000",
            )
            return RedisServer(servers, ["valkey-sentinel", config], config.with_name("log"))

        self.master = nokv("first")
        self.replica = nokv("second", f"replicaof 127.0.0.1 {self.master.port}")
        wait_for(self.is_linked, "the replica")
        self.sentinels = [sentinel(f"sentinel{n}") for n in range(3)]

    def is_linked(self) -> bool:
        return info(self.replica, "replication").get("master_link_status") == "up"

    def is_known(self, sentinel: RedisServer) -> bool:
        """Whether `sentinel` knows the master, the other Sentinels, and a replica that it can promote."""
        with Client(sentinel.port) as client:
            master, replicas = client.call("SENTINEL", "MASTER", NAME), client.call("SENTINEL", "REPLICAS", NAME)
        leads = {(b"port", b"%d" % self.master.port), (b"flags", b"master"), (b"num-other-sentinels", b"2")}
        follows = {(b"flags", b"slave"), (b"master-link-status", b"ok")}
        return leads <= fields(master) and isinstance(replicas, list) and any(follows <= fields(r) for r in replicas)

    def settle(self) -> None:
        wait_for(lambda: self.is_linked() and all(map(self.is_known, self.sentinels)), "the Sentinels to agree")

    def fail_over(self, kill: bool) -> float:
        """Returns the time of the promotion. A killed master restarts with its old role, until Sentinel changes it."""
        if kill:
            self.master.kill()
        else:
            with Client(self.sentinels[0].port) as client:
                client.must("SENTINEL", "FAILOVER", NAME)
        self.master, self.replica = self.replica, self.master
        wait_for(lambda: info(self.master, "replication")["role"] == "master", "the promotion")
        promoted = time.monotonic()
        if kill:
            self.replica.start()
            self.replica.wait_ready()
        return promoted


def fields(reply: object) -> set[tuple[object, object]]:
    return set(zip(reply[::2], reply[1::2], strict=True)) if isinstance(reply, list) else set()


def restore_matches(nokv: Path, reference: Reference) -> bool:
    with Servers(nokv) as scratch:
        db = scratch.folder / "db"
        result = subprocess.run([nokv, "restore", ADDRESS, "--workdir", db], capture_output=True, text=True)
        if result.returncode:
            raise Failure(f"nokv restore: {result.stderr}")
        copy = RedisServer(scratch, [nokv, "redis", "--workdir", db], scratch.folder / "log")
        with Client(copy.port) as client:
            return reference.matches(client)


def write_and_restore(nokv: Path, master: RedisServer, reference: Reference, seconds: int) -> None:
    """Writes for a second, and waits until the latest restore equals the master."""
    with Client(master.port) as client:
        reference.overwrite(client, 1000, 1)
        if not reference.matches(client):
            raise Failure("the master has lost writes")

    def is_restored() -> bool:
        return info(master, "persistence")["nokv_backup_status"] == "ok" and restore_matches(nokv, reference)

    wait_for(is_restored, "a restore that equals the master", seconds)


def run(nokv: Path, pair: Pair, reference: Reference, failovers: int, seconds: int) -> None:
    with Client(pair.master.port) as client:
        for keys in reference.batches():
            reference.write(client, keys)
    pair.settle()
    write_and_restore(nokv, pair.master, reference, seconds)
    for number in range(1, failovers + 1):
        with Client(pair.master.port) as client:
            reference.overwrite(client, 1000, 1)
            wait_for(lambda: client.call("WAIT", 1, 1000) == 1, "the replica to have all writes")
        kill, start = number % 2 == 1, time.monotonic()
        promoted = pair.fail_over(kill)
        cause = "SIGKILL" if kill else "SENTINEL FAILOVER"
        print(f"{number}. {cause}: promoted after {promoted - start:.1f} s", end="", flush=True)
        write_and_restore(nokv, pair.master, reference, seconds)
        print(f"; a restore equals the master {time.monotonic() - promoted:.1f} s later", flush=True)
        # The former master must not disturb the backup while it becomes a replica.
        pair.settle()
        write_and_restore(nokv, pair.master, reference, seconds)
    subprocess.run([nokv, "backups", ADDRESS, "--verify"], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv")
    parser.add_argument("--mib", type=int, default=512, help="the size of the data")
    parser.add_argument("--failovers", type=int, default=5)
    parser.add_argument("--timeout", type=int, default=300, help="seconds to wait for each equal restore")
    parser.add_argument("--memory", default="128MiB")
    args = parser.parse_args()
    reference = Reference((args.mib << 20) // VALUE_BYTES, VALUE_BYTES)
    with Servers(args.nokv) as servers:
        start_s3(servers, 0)
        pair = Pair(servers, args.memory)
        try:
            run(servers.nokv, pair, reference, args.failovers, args.timeout)
        except Failure as failure:
            for role, server in ("master", pair.master), ("replica", pair.replica):
                print(f"\nthe {role}'s log ends with:\n{server.log.read_text()[-3000:]}", file=sys.stderr)
            sys.exit(str(failure))


if __name__ == "__main__":
    main()
