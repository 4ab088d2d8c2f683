#!/usr/bin/env python3
"""Moves a real Redis or Valkey under load into NoKV, compares every key, and moves back by a dump.

    NOKV_TEST_SERVERS=DIR tests/redis/move/move.py target/debug/nokv [--faults] [--keys 100000 --seconds 60]

`.ci/servers` installs the real servers.
"""

import argparse
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import dataset
from resp import Client, Error, Failure
from servers import RedisServer, Servers, real_program, wait_for

MASTER_OPTIONS = ["--repl-diskless-sync-delay", 0, "--repl-backlog-size", "256mb"]


def replication(server: RedisServer) -> dict[str, str]:
    with Client(server.port) as client:
        return client.info("replication")


def call(server: RedisServer, *words: object) -> object:
    with Client(server.port) as client:
        return client.call(*words)


def must(server: RedisServer, *words: object) -> object:
    with Client(server.port) as client:
        return client.must(*words)


def expect_error(reply: object, text: bytes) -> None:
    if not isinstance(reply, Error) or text not in reply.text:
        raise Failure(f"expected an error with {text!r}, got {reply!r}")


def catch_up(master: RedisServer, replica: RedisServer, seconds: float = 120) -> None:
    """Waits until the replica has all that the master has written so far."""
    offset = int(replication(master)["master_repl_offset"])

    def has_all() -> bool:
        replica.check_running()
        info = replication(replica)
        return info.get("master_link_status") == "up" and int(info["slave_repl_offset"]) >= offset

    try:
        wait_for(has_all, "the replica to catch up", seconds)
    except Failure as failure:
        raise Failure(f"{failure}: {replication(replica)}") from None


def follower(gateways: list[RedisServer]) -> RedisServer:
    """Waits until a gateway says that it is connected to the master itself."""
    found: list[RedisServer] = []

    def is_known() -> bool:
        for gateway in gateways:
            info = replication(gateway)
            is_connected = info.get("master_link_status") == "up" or info.get("master_sync_in_progress") == "1"
            if is_connected and info.get("nokv_following_gateway") == f"127.0.0.1:{gateway.port}":
                found.append(gateway)
        return bool(found)

    wait_for(is_known, "a gateway to follow the master")
    return found[0]


def restart(gateway: RedisServer) -> None:
    def listens() -> bool:
        gateway.check_running()
        try:
            return bool(replication(gateway))
        except OSError:
            return False

    gateway.kill()
    gateway.start()
    wait_for(listens, "the gateway to restart")


def inject_faults(master: RedisServer, gateways: list[RedisServer]) -> None:
    """Kills the follower in the full sync and in the stream, and suspends it until another one has taken over."""
    restart(follower(gateways))
    catch_up(master, follower(gateways))
    full_syncs = Client(master.port).info("stats")["sync_full"]
    restart(follower(gateways))
    suspended = follower(gateways)
    catch_up(master, suspended)
    suspended.child.send_signal(signal.SIGSTOP)
    catch_up(master, follower([gateway for gateway in gateways if gateway is not suspended]))
    suspended.child.send_signal(signal.SIGCONT)
    print(f"  full syncs: {full_syncs} before the faults in the stream, ", end="")
    print(Client(master.port).info("stats")["sync_full"], "after them")


def load_dump(servers: Servers, name: str, dump: Path) -> dataset.Contents:
    server = servers.real(name, "--dir", dump.parent, "--dbfilename", dump.name)
    found = dataset.contents(server.port)
    server.kill()
    return found


def move_back(servers: Servers, name: str, ours: RedisServer, cluster: str | None) -> list[Path]:
    """Takes a dump in each way that there is."""
    folder, target = Path(tempfile.mkdtemp(dir=servers.folder)), name.split("-")[0]
    must(ours, "CONFIG", "SET", "nokv-rdb-target", target)
    must(ours, "SAVE")
    with Client(ours.port) as client:
        dumps = [Path(client.must("CONFIG", "GET", "dir")[1].decode(), "dump.rdb"), folder / "fetched.rdb"]
    cli = Path(str(real_program(name))).with_name("redis-cli")
    subprocess.run([cli, "-p", str(ours.port), "--rdb", dumps[1]], check=True, capture_output=True, timeout=3600)
    if cluster is None:
        ours.child.terminate()
        ours.child.wait()
    place = ["--cluster", cluster] if cluster else ["--workdir", ours.folder / "db"]
    dumps.append(folder / "exported.rdb")
    with dumps[2].open("wb") as out:
        subprocess.run(
            [servers.nokv, "export", *place, "--format", "rdb", "--rdb-target", target], check=True, stdout=out
        )
    return dumps


def move(name: str, into: str, args: argparse.Namespace) -> None:
    with Servers(args.nokv) as servers:
        master = servers.real(name, *MASTER_OPTIONS)
        cluster = servers.cluster(args.nodes) if into == "cluster" else None
        ours = [servers.gateway(cluster) for _ in range(2)] if cluster else [servers.embedded()]
        if cluster:
            for key in ["h:1", "q:1", "t"]:
                servers.admin(cluster, "split", key)
        must(ours[-1], "SET", "replaced", "by the full sync")
        with Client(master.port) as client:
            dataset.fill(client, args.keys, args.elements, args.seed)
        with dataset.Load(master.port, args.keys, args.rate, args.seed) as load:
            started = time.monotonic()
            must(ours[0], "REPLICAOF", "127.0.0.1", master.port)
            expect_error(call(ours[-1], "SET", "refused", 1), b"")
            if args.faults and cluster:
                inject_faults(master, ours)
            catch_up(master, ours[0], args.timeout)
            synced = time.monotonic() - started
            time.sleep(args.seconds)
        started = time.monotonic()
        # Reading makes the master delete what has expired.
        expected = dataset.contents(master.port)
        catch_up(master, ours[0], args.timeout)
        lag = time.monotonic() - started
        if not args.faults and (full_syncs := Client(master.port).info("stats")["sync_full"]) != "1":
            raise Failure(f"{full_syncs} full syncs: {(ours[0].folder / 'log').read_text()[-1000:]}")
        must(ours[-1], "REPLICAOF", "NO", "ONE")
        must(master, "SET", "after", "the cutover")
        for server in ours:
            must(server, "DEL", "nothing")
        dataset.compare(f"{name} into a {into}", expected, dataset.contents(ours[-1].port))
        for dump in move_back(servers, name, ours[0], cluster):
            dataset.compare(f"{dump.name} of a {into} in {name}", expected, load_dump(servers, name, dump))
        print(
            f"{name} into a {into} and back: {len(expected)} keys equal after {load.commands} commands; "
            f"in sync after {synced:.1f} s, and {lag:.1f} s after the load",
            flush=True,
        )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("nokv", help="the program, built with the feature cluster")
    parser.add_argument("--servers", nargs="+", default=["redis-7.4", "redis-8.8", "valkey-9.1"])
    parser.add_argument("--into", nargs="+", choices=["server", "cluster"], default=["server", "cluster"])
    parser.add_argument("--keys", type=int, default=5000, help="about how many keys the master has")
    parser.add_argument("--elements", type=int, default=5000, help="the size of its large collections")
    parser.add_argument("--rate", type=int, default=2000, help="commands per second of the load")
    parser.add_argument("--seconds", type=float, default=10, help="how long the load goes on after the full sync")
    parser.add_argument("--nodes", type=int, default=3, help="the size of the cluster")
    parser.add_argument("--timeout", type=float, default=600, help="seconds to wait for the replica")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--faults", action="store_true", help="kill and suspend the following gateway")
    args = parser.parse_args()
    if missing := [name for name in args.servers if not real_program(name)]:
        print(f"live move: NOT run, because $NOKV_TEST_SERVERS lacks {', '.join(missing)}", file=sys.stderr)
        return 77
    try:
        for name in args.servers:
            for into in args.into:
                move(name, into, args)
    except Failure as failure:
        print(failure, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
