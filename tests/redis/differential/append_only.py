"""Stops real servers with `appendonly yes` at random moments. Their directories must load to equal data in NoKV.

A server is killed or shut down while it takes a pipeline, before, during or after a rewrite. Some last files are
then cut, as by a power failure. The real server starts from one copy of the directory, and NoKV from another. A
third copy goes through `nokv import`.

`--seed S` repeats the commands, but not the moments. Exits with 1 after a difference.
"""

import argparse
import random
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from commands import Difference
from dumps import REFERENCES, aging, compare
from resp import Client, Failure
from servers import RedisServer, Servers, wait_for


def last_writes(rng: random.Random) -> bytes:
    """Transactions and large values, so that a cut can fall into either."""
    lines = []
    for number in range(200):
        lines += ["MULTI", "INCR count", f"SET large:{number % 7} {'x' * rng.randint(1, 9000)}", "EXEC"]
    return "".join(line + "\r\n" for line in lines).encode()


def stop_at_random(real: RedisServer, rng: random.Random, moment: int) -> None:
    with Client(real.port) as client:
        for _ in range(rng.randint(1, 2)):
            # One at a time: Valkey 9.1 can stop in the middle of such a pipeline.
            for words in aging(rng, moment):
                client.call(*words)
            if rng.random() < 0.5:
                client.must("CONFIG", "SET", "aof-use-rdb-preamble", rng.choice(["yes", "no"]))
                client.call("BGREWRITEAOF")
                if rng.random() < 0.7:
                    wait_for(lambda: client.info("persistence")["aof_rewrite_in_progress"] == "0", "the rewrite")

    with socket.create_connection(("127.0.0.1", real.port)) as link:
        link.sendall(last_writes(rng))
        time.sleep(rng.random() * 0.005)
        if rng.random() < 0.7:
            real.kill()
        else:
            real.stop()


def cut_last_file(folder: Path, rng: random.Random) -> None:
    names = [line.split()[1] for line in (folder / "appendonly.aof.manifest").read_text().splitlines()]
    last = folder / names[-1]
    with last.open("r+b") as file:
        file.truncate(max(0, last.stat().st_size - rng.randrange(20000)))


def run(nokv: str, name: str, rng: random.Random, moments: int) -> None:
    with Servers(nokv) as servers:
        stamps = rng.choice(["yes", "no"])
        real = servers.real(name, "--hz", 500, "--appendonly", "yes", "--aof-timestamp-enabled", stamps)
        files = real.folder / "appendonlydir"
        for moment in range(1, moments + 1):
            stop_at_random(real, rng, moment)
            if rng.random() < 0.5:
                cut_last_file(files, rng)

            with Servers(nokv) as copies:
                copy = shutil.copytree(
                    files, copies.folder / "in/appendonlydir", ignore=shutil.ignore_patterns("temp-*")
                )
                real.start()
                real.wait_ready()
                start = [copies.nokv, "redis", "--dir", copy.parent, "--appendonly", "yes"]
                compare(real, RedisServer(copies, start, copies.folder / "log"), f"moment {moment}, first start")

                database = copies.folder / "imported"
                imported = subprocess.run([nokv, "import", "--workdir", database, copy], capture_output=True, text=True)
                if imported.returncode:
                    raise Failure(f"moment {moment}, import: {imported.stderr}")
                start = [copies.nokv, "redis", "--workdir", database]
                compare(real, RedisServer(copies, start, copies.folder / "log"), f"moment {moment}, import")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("nokv", help="the nokv program")
    parser.add_argument("--moments", type=int, default=5, help="for each real server")
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    code = 0
    for name in REFERENCES:
        try:
            run(args.nokv, name, random.Random(f"{args.seed} {name}"), args.moments)
            print(f"append-only files {name}: equal at {args.moments} moments", flush=True)
        except (Difference, Failure) as failure:
            print(f"append-only files {name}, seed {args.seed}: FAILED: {failure}", flush=True)
            code = 1
    return code


if __name__ == "__main__":
    sys.exit(main())
