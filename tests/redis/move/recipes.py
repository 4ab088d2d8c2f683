#!/usr/bin/env python3
"""Runs the code blocks of docs/migrate.md and docs/reference/migration.md against real servers, beside a writer.

    NOKV_TEST_SERVERS=DIR tests/redis/move/recipes.py target/debug/nokv [--recipes sentinel] [--into server]

The writer repeats each acknowledged command on a reference server. All data must equal that reference a minute after
the cutover, and after the way back. The runs mostly wait, so several share the machine. Needs bash and openssl.
"""

import argparse
import contextlib
import itertools
import os
import re
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import dataset
from move import MASTER_OPTIONS, load_dump, must
from resp import Client, Error, Failure
from servers import RedisServer, Servers, free_port, real_program, wait_for

ROOT = Path(__file__).resolve().parents[3]
PAGES = [ROOT / "docs/migrate.md", ROOT / "docs/reference/migration.md"]


def blocks(heading: str) -> list[str]:
    text = "".join(page.read_text() for page in PAGES)
    section = text.split(f"\n### {heading}\n")[1].split("\n##")[0]
    return re.findall(r"```text\n(.*?)```", section, re.DOTALL)


def changes(step: int) -> list[dataset.Command]:
    """Deterministic commands with one key each."""
    n = step % 23
    return [
        ["INCR", f"n:{n}"],
        ["RPUSH", f"q:{n}", step],
        ["HINCRBY", f"h:{n}", step % 7, step],
        ["SADD", f"e:{n}", step],
        ["ZINCRBY", f"z:{n}", 1.5, step % 5],
        ["XADD", f"x:{n}", f"{step}-1", "step", step],
        ["SET", f"two words:{step}", step],
        ["DEL", f"two words:{step // 2}"],
    ]


class Move:
    """The servers of one run, and the variables of the page."""

    def __init__(self, servers: Servers, name: str, into: str, seconds: float) -> None:
        self.servers, self.name, self.seconds = servers, name, seconds
        self.cluster = servers.cluster(1) if into == "cluster" else None
        self.reference = servers.real(name)
        self.steps = itertools.count(1)
        (servers.folder / "nokv").symlink_to(servers.nokv)
        programs = Path(str(real_program(name))).parent
        self.env = {"PATH": f"{servers.folder}:{programs}:{os.environ['PATH']}"}

    def call_it(self, variable: str, port: int, flags: str = "") -> None:
        self.env[variable] = f"redis-cli -e -h 127.0.0.1 -p {port} {flags}"
        self.env |= {f"{variable}_HOST": "127.0.0.1", f"{variable}_PORT": str(port)}

    def start_old(self, *options: object) -> RedisServer:
        old = self.servers.real(self.name, *MASTER_OPTIONS, *options)
        self.call_it("OLD", old.port)
        return old

    def start_new(self, *options: object) -> RedisServer:
        config = self.servers.folder / "redis.conf"
        config.write_text("cluster-enabled no\nmaxmemory 1gb\nmaxmemory-policy allkeys-lru\n")
        options = ("--config", config, *options)
        new = self.servers.gateway(self.cluster, *options) if self.cluster else self.servers.embedded(*options)
        self.call_it("NEW", new.port)
        return new

    def run(self, block: str) -> None:
        command = ["timeout", "180", "bash", "-exc", blocks("Before any cutover")[0] + block]
        done = subprocess.run(command, env=self.env, cwd=self.servers.folder, capture_output=True, text=True)
        if done.returncode:
            raise Failure(f"exit {done.returncode} of\n{block}{done.stdout[-500:]}{done.stderr[-1000:]}")

    def write(self, port: int, password: str, stop: threading.Event) -> None:
        with contextlib.ExitStack() as stack:
            client, reference = (stack.enter_context(Client(at)) for at in (port, self.reference.port))
            if password:
                client.must("AUTH", password)
            for count in itertools.count():
                if count >= 50 and stop.wait(0.2):
                    return
                for command in changes(next(self.steps)):
                    reply = client.call(*command)
                    if isinstance(reply, Error) and reply.code == b"MOVED":
                        with Client(int(reply.text.rsplit(b":", 1)[1])) as owner:
                            reply = owner.call(*command)
                    if reply != (expected := reference.must(*command)):
                        raise Failure(f"{command}: {reply!r} instead of {expected!r}")

    @contextlib.contextmanager
    def writer(self, server: RedisServer, password: str = "") -> Iterator[None]:
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            writing = pool.submit(self.write, server.port, password, stop)
            try:
                time.sleep(1)
                yield
                time.sleep(1)
            finally:
                stop.set()
            writing.result()

    def compare(self, when: str, found: dataset.Contents) -> None:
        dataset.compare(when, dataset.contents(self.reference.port), found)

    def serve(self, new: RedisServer) -> None:
        with self.writer(new):
            time.sleep(self.seconds)
        self.compare("after the cutover", dataset.contents(new.port))

    def go_back(self, block: str, *old: RedisServer) -> None:
        self.run(block)
        found = {key: value for server in old for key, value in dataset.contents(server.port, 1).items()}
        self.compare("after the way back", found)

    def go_back_by_dump(self) -> None:
        self.run(blocks("Take a dump")[0])
        self.compare("in the dump", load_dump(self.servers, self.name, self.servers.folder / "dump.rdb"))


def single(move: Move) -> None:
    copy, cut_over, back = blocks("One server")
    old, new = move.start_old(), move.start_new()
    with move.writer(old):
        move.run(copy)
    move.run(cut_over)
    move.serve(new)
    if move.cluster:
        move.go_back_by_dump()
    else:
        move.go_back(back, old)


def start_sentinel(move: Move, master: RedisServer, number: int) -> RedisServer:
    config = move.servers.folder / f"sentinel{number}.conf"
    config.write_text(f"bind 127.0.0.1\nsentinel monitor mymaster 127.0.0.1 {master.port} 2\n")
    return RedisServer(move.servers, [real_program(move.name), config, "--sentinel"], config.with_suffix(".log"))


def sentinel(move: Move) -> None:
    copy, cut_over, back, remove = blocks("Sentinel")
    if move.cluster:
        copy, cut_over, _ = blocks("One server")
    old, new = move.start_old(), move.start_new()
    sentinels = [start_sentinel(move, old, number) for number in range(3)]
    move.call_it("SENTINEL", sentinels[0].port)

    def all_know(text: str) -> bool:
        return all(text in str(must(one, "SENTINEL", "REPLICAS", "mymaster")) for one in sentinels)

    with move.writer(old):
        move.run(copy)
        wait_for(lambda: all_know(f"priority', b'{0 if move.cluster else 1}'"), "the Sentinels to see the priority")
    if move.cluster:
        # A cluster also survives a Sentinel that was forgotten.
        for one in sentinels[1:]:
            move.call_it("SENTINEL", one.port)
            move.run(remove)
    move.run(cut_over)
    move.serve(new)
    if move.cluster:
        move.go_back_by_dump()
    else:
        move.go_back(back, old)


def shards(move: Move) -> None:
    copy, check, back = blocks("Redis Cluster")
    old = [move.start_old("--cluster-enabled", "yes", "--cluster-port", free_port()) for _ in range(3)]
    move.env["SHARDS"] = " ".join(f"127.0.0.1:{shard.port}" for shard in old)
    move.run("redis-cli --cluster create $SHARDS --cluster-yes")
    wait_for(lambda: all("cluster_state:ok" in str(must(shard, "CLUSTER", "INFO")) for shard in old), "the shards")
    with move.writer(old[0]):
        mistaken = move.servers.embedded("--replicaof", "127.0.0.1", old[0].port)
        mistaken.find("(one_shard)")
        mistaken.kill()
    new = move.start_new()
    new.stop()
    move.env["TARGET"] = f"--cluster {move.cluster}" if move.cluster else f"--workdir {new.folder / 'db'}"
    move.run(copy)
    new.start()
    new.wait_ready()
    move.run(check)
    move.serve(new)
    move.go_back(back, *old)


def hosted(move: Move) -> None:
    """The recipe uses only the TLS port. The plain one is for the writer and the comparison."""
    copy, cut_over, back = blocks("A hosted service")
    cert, key, port = move.servers.folder / "cert.pem", move.servers.folder / "key.pem", free_port()
    move.run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=hosted "
        f"-addext subjectAltName=IP:127.0.0.1 -keyout {key} -out {cert}"
    )
    old = move.start_old("--tls-port", port, "--tls-cert-file", cert, "--tls-key-file", key, "--tls-auth-clients", "no")
    new = move.start_new("--tls-ca-cert-file", cert)
    password = move.env["PASSWORD"] = "secret"
    move.call_it("OLD", port, f"--tls --cacert {cert} -a {password} --no-auth-warning")
    must(old, "CONFIG", "SET", "requirepass", password)
    with move.writer(old, password):
        move.run(copy)
    move.run(cut_over)
    move.serve(new)
    move.go_back(back + '$OLD config set requirepass ""', old)


RECIPES = {recipe.__name__: recipe for recipe in (sentinel, shards, hosted, single)}


def passes(recipe: str, name: str, into: str, args: argparse.Namespace) -> bool:
    try:
        with Servers(args.nokv) as servers:
            RECIPES[recipe](Move(servers, name, into, args.seconds))
    except (Failure, OSError) as failure:
        print(f"{recipe}, {name} into a {into}: FAILED: {failure}", flush=True)
        return False
    print(f"{recipe}, {name} into a {into} and back: equal", flush=True)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("nokv", help="the program, built with the features cluster and tls")
    parser.add_argument("--recipes", nargs="+", choices=list(RECIPES), default=list(RECIPES))
    parser.add_argument("--servers", nargs="+", default=["redis-8.8", "valkey-9.1"])
    parser.add_argument("--into", nargs="+", choices=["server", "cluster"], default=["server", "cluster"])
    parser.add_argument("--seconds", type=float, default=60, help="how long NoKV serves after the cutover")
    parser.add_argument("--jobs", type=int, default=8, help="concurrent runs")
    args = parser.parse_args()
    if missing := [name for name in args.servers if not real_program(name)]:
        print(f"recipes: NOT run, because $NOKV_TEST_SERVERS lacks {', '.join(missing)}", file=sys.stderr)
        return 77
    with ProcessPoolExecutor(args.jobs) as pool:
        runs = [pool.submit(passes, *run, args) for run in itertools.product(args.recipes, args.servers, args.into)]
        return int(not all(run.result() for run in runs))


if __name__ == "__main__":
    sys.exit(main())
