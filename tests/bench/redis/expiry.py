#!/usr/bin/env python3
"""Measures a bystander's GET and SET throughput on a cluster during mass expiry, relative to before it.

Nine keys in ten are strings, the others hashes. All expire in the same second. Exits with 1 if the bystander keeps
less than --least of its speed, or if keys are left.
"""

import argparse
import contextlib
import os
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from resp import Failure, TextClient, encode
from servers import Cluster, unwind_on_sigterm

PIPELINE = 500
BYSTANDER_KEYS = 1000


def pipeline(client: TextClient, commands: Sequence[bytes]) -> None:
    client.socket.sendall(b"".join(commands))
    for _ in commands:
        client.read()


def fill(port: int, keys: int, at: int) -> None:
    def commands(first: int) -> Iterator[bytes]:
        for number in range(first, min(first + PIPELINE, keys)):
            key = f"e:{number:012}"
            if number % 10:
                yield encode(["SET", key, "x" * 64, "EXAT", at])
            else:
                yield encode(["HSET", key, "a", 1, "b", 2, "c", 3])
                yield encode(["EXPIREAT", key, at])

    with TextClient(port) as client:
        for first in range(0, keys, PIPELINE):
            pipeline(client, list(commands(first)))


class Bystander(threading.Thread):
    """One connection that alternates between pipelines of SET and of GET."""

    def __init__(self, port: int, number: int, depth: int) -> None:
        super().__init__(daemon=True)
        self.port, self.number, self.depth = port, number, depth
        self.done = 0
        self.stop = threading.Event()

    def run(self) -> None:
        with TextClient(self.port) as client:
            while not self.stop.is_set():
                keys = [f"b:{self.number}:{(self.done + n) % BYSTANDER_KEYS}" for n in range(self.depth)]
                pipeline(client, [encode(["SET", key, "x" * 64]) for key in keys])
                pipeline(client, [encode(["GET", key]) for key in keys])
                self.done += 2 * self.depth


def rate(bystanders: Sequence[Bystander], seconds: float) -> float:
    before, began = sum(one.done for one in bystanders), time.monotonic()
    time.sleep(seconds)
    if not all(one.is_alive() for one in bystanders):
        raise Failure("a bystander's command failed")
    return (sum(one.done for one in bystanders) - before) / (time.monotonic() - began)


def expired(client: TextClient) -> int:
    lines = str(client.call("INFO", "stats")).splitlines()
    return next(int(line.split(":")[1]) for line in lines if line.startswith("expired_keys:"))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv", type=os.path.abspath, help="the program")
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--regions", type=int, default=1)
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--pipeline", type=int, default=16)
    parser.add_argument("--fill-seconds", type=int, help="time allowed for writing the keys (one per 10,000, plus 5)")
    parser.add_argument("--seconds", type=int, default=10, help="of the measurement before the expiry")
    parser.add_argument("--timeout", type=int, default=600, help="seconds for the expiry")
    parser.add_argument("--least", type=float, default=0.7)
    args = parser.parse_args()
    unwind_on_sigterm()
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack, args.nokv, Path(stack.enter_context(tempfile.TemporaryDirectory())))
        port = cluster.gateway("gateway").port
        for region in range(1, args.regions):
            cluster.admin("split", f"e:{region * args.keys // args.regions:012}")
        cluster.wait_healthy()
        # The cluster raises its version and places its leaders in the background.
        time.sleep(3)
        at = int(time.time()) + (args.fill_seconds or args.keys // 10_000 + 5) + args.seconds + 2
        fill(port, args.keys, at)
        if time.time() > at - args.seconds - 2:
            raise Failure("writing the keys took too long: raise --fill-seconds")
        time.sleep(max(0, at - args.seconds - 2 - time.time()))

        bystanders = [Bystander(port, number, args.pipeline) for number in range(args.clients)]
        for one in bystanders:
            one.start()
            stack.callback(one.join)
            stack.callback(one.stop.set)
        time.sleep(1)
        before = rate(bystanders, args.seconds)
        time.sleep(max(0, at - time.time()))
        client = stack.enter_context(TextClient(port))
        during = [rate(bystanders, 1)]
        while (gone := expired(client)) < args.keys and len(during) < args.timeout:
            during.append(rate(bystanders, 1))
        share = sum(during) / len(during) / before
        print(f"{gone} of {args.keys} keys expired in {len(during)} s")
        print(f"bystander: {before:.0f} commands/s before; {share:.0%} of that during the expiry", end="")
        print(f"; {min(during) / before:.0%} in the worst second")
        return int(share < args.least or gone != args.keys)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(str(failure))
