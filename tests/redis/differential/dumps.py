"""Takes dumps at random moments of aged data. What a real server saves must load to equal data in NoKV, and back.

Both servers run the same random commands, and keep their keys from one moment to the next. At each moment:
- NoKV starts from the real server's dump, saves it again, and a real server starts from that;
- a real server starts from the dump of the NoKV server that ran the commands.

`--seed S` repeats a run. Exits with 1 after a difference.
"""

import argparse
import random
import shutil
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from commands import Difference, compare_keys
from resp import Client, Failure
from servers import RedisServer, Servers
from templates import QUEUES, REDIS, Command, Generator

REFERENCES = ["redis-7.4", "redis-8.8", "valkey-9.1"]


def job_queue(rng: random.Random, moment: int) -> list[Command]:
    """Delivers, deletes and trims entries of a stream, which leaves tombstones and dangling pending entries."""
    lines = ["XGROUP CREATE jobs workers 0 MKSTREAM"]
    for number in range(1, rng.randint(2, 150)):
        recent = f"{moment}-{max(1, number - rng.randrange(20))}"
        steps = [
            "XREADGROUP GROUP workers alice COUNT 3 STREAMS jobs >",
            f"XACK jobs workers {recent}",
            f"XDEL jobs {recent}",
            f"XTRIM jobs MAXLEN {rng.randrange(150)}",
        ]
        lines += [f"XADD jobs {moment}-{number} job {number}", rng.choice(steps)]
    return [line.encode().split() for line in lines]


def aging(rng: random.Random, moment: int) -> list[Command]:
    generator = Generator(rng, rng.choices([*REDIS.values(), QUEUES], k=4))
    commands = generator.near_limits() if rng.random() < 0.2 else []
    commands += [command for _ in range(rng.randint(1, 300)) for command in generator.draw()]
    return [command for command in commands if not command[0].startswith(b"FLUSH")] + job_queue(rng, moment)


def save(server: RedisServer, folder: Path) -> Path:
    """Puts a dump of `server` into the new directory `folder`."""
    with Client(server.port) as client:
        client.must("SAVE")
        source = Path(client.must("CONFIG", "GET", "dir")[1].decode())
    folder.mkdir()
    shutil.move(source / "dump.rdb", folder)
    return folder


def compare(expected: RedisServer, actual: RedisServer, where: str) -> None:
    # A dump keeps as much of a stream's history as a replica does.
    compare_keys(expected, actual, where, True)


def run(nokv: str, name: str, rng: random.Random, moments: int) -> None:
    target = ["--nokv-rdb-target", name.split("-")[0]]
    with Servers(nokv) as servers:
        # A high `hz` makes blocking commands time out promptly.
        real = servers.real(name, "--hz", 500)
        ours = servers.embedded(*target)
        for moment in range(1, moments + 1):
            commands = aging(rng, moment)
            for server in real, ours:
                with Client(server.port) as client:
                    # One at a time: Valkey 9.1 can stop in the middle of such a pipeline.
                    for words in commands:
                        client.call(*words)
            with Servers(nokv) as copies:
                command = [copies.nokv, "redis", "--dir", save(real, copies.folder / "in"), *target]
                loaded = RedisServer(copies, command, copies.folder / "log")
                compare(real, loaded, f"moment {moment}, in")
                back = copies.real(name, "--dir", save(loaded, copies.folder / "back"))
                compare(real, back, f"moment {moment}, in and back")
                out = copies.real(name, "--dir", save(ours, copies.folder / "out"))
                compare(ours, out, f"moment {moment}, out")
        servers.check()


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
            print(f"dumps {name}: equal at {args.moments} moments", flush=True)
        except (Difference, Failure) as failure:
            print(f"dumps {name}, seed {args.seed}: FAILED: {failure}", flush=True)
            code = 1
    return code


if __name__ == "__main__":
    sys.exit(main())
