#!/usr/bin/env python3
"""Counts instructions and allocations per operation with Callgrind, and compares them with a baseline.

Exits with 1 if a count has risen by a tenth, or has no baseline.
"""

import argparse
import contextlib
import json
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "redis"))
sys.path.append(str(Path(__file__).resolve().parents[1] / "support/python"))

from callgrind import Callgrind
from resp import Failure, ReplyError, TextClient, encode
from run import program
from servers import RedisServer, unwind_on_sigterm
from workloads import COMMANDS, RANDOM, SAME, VALUE

HERE = Path(__file__).resolve().parent
ENGINE = ["engine-get", "engine-set", "engine-scan"]
# Few enough that no memtable is flushed, which would happen at a different moment in each run.
KEYS = 4000
PIPELINE = 16
# The commands that make a workload's data, where it does not do that itself.
FILLS = {"get": COMMANDS["set"], "mget": COMMANDS["set"], "hgetall": COMMANDS["hset"], "queue": ["lpush", "q", VALUE]}
RISE_MAX = 0.1
# Timers allocate too, so a count near zero needs an absolute tolerance.
NOISE = 0.2


def requests(words: list[str], numbers: Iterable[int]) -> Iterator[bytes]:
    """Encodes the workload once for each number, which its first placeholder gets. The others get seeded ones."""
    rng = random.Random(1)
    for number in numbers:
        text = "\n".join(words).replace(VALUE, "v" * 100).replace(RANDOM, SAME, 1).replace(SAME, f"{number:012}")
        for command in re.sub(RANDOM, lambda _: f"{rng.randrange(KEYS):012}", text).split("\n;\n"):
            yield encode(command.split("\n"))


def send(client: TextClient, commands: list[bytes]) -> None:
    """Sends each pipeline in one write and awaits its replies, so that the server's batches are always the same."""
    for first in range(0, len(commands), PIPELINE):
        pipeline = commands[first : first + PIPELINE]
        client.socket.sendall(b"".join(pipeline))
        for _ in pipeline:
            client.read()


def run_redis(nokv: str, name: str, callgrind: Callgrind, folder: Path) -> int:
    commands = list(requests(COMMANDS[name], random.Random(2).choices(range(KEYS), k=KEYS)))
    with contextlib.ExitStack() as stack:
        command = [*callgrind.command, nokv, "redis", "--workdir", folder / "db", "--memory", "2GiB"]
        server = RedisServer(stack, command, folder / "server.log")
        client = stack.enter_context(TextClient(server.port))
        send(client, list(requests(FILLS.get(name, COMMANDS[name]), range(KEYS))))
        callgrind.start(server.child.pid)
        send(client, commands)
        callgrind.dump(server.child.pid)
    return len(commands)


def run_engine(driver: str, name: str, callgrind: Callgrind, folder: Path) -> int:
    command = [*callgrind.command, driver, name.removeprefix("engine-"), folder / "db"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as child:
        try:
            if child.stdout.readline() != b"ready\n":
                raise Failure(f"{name}: the driver failed to start")
            callgrind.start(child.pid)
            child.stdin.write(b"\n")
            if not (operations := child.stdout.readline()):
                raise Failure(f"{name}: the driver failed")
            callgrind.dump(child.pid)
            return int(operations)
        finally:
            child.kill()


def measure(name: str, args: argparse.Namespace) -> dict[str, float]:
    run, binary = (run_engine, args.engine) if name in ENGINE else (run_redis, args.nokv)
    with tempfile.TemporaryDirectory(prefix="nokv-bench-") as folder:
        callgrind = Callgrind(Path(folder))
        operations = run(binary, name, callgrind, Path(folder))
        if args.keep:
            args.keep.mkdir(parents=True, exist_ok=True)
            shutil.copy(callgrind.profile, args.keep / f"{name}.out")
        return {metric: round(total / operations, 2) for metric, total in callgrind.totals().items()}


def regressions(name: str, new: Mapping[str, float], old: Mapping[str, float]) -> list[str]:
    if not old:
        return [f"{name} has no baseline: run with --update"]
    risen = [metric for metric in new if new[metric] - old[metric] >= max(RISE_MAX * old[metric], NOISE)]
    return [f"{name}: {metric} rose from {old[metric]} to {new[metric]}" for metric in risen]


def row(name: str, new: Mapping[str, float], old: Mapping[str, float]) -> str:
    cells = [name]
    for metric, digits in ("instructions", 0), ("allocations", 2):
        cells += [f"{new[metric]:,.{digits}f}", f"{new[metric] / old[metric] - 1:+.1%}" if old.get(metric) else "-"]
    return f"| {' | '.join(cells)} |"


def arguments() -> argparse.Namespace:
    known = [*ENGINE, *COMMANDS]
    built = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target"), "release")
    parser = argparse.ArgumentParser(description=__doc__, epilog="workloads: " + " ".join(known))
    add = parser.add_argument
    add("names", metavar="WORKLOAD", nargs="*", default=known, help="`engine` and `redis` select groups (default: all)")
    add("--nokv", metavar="PROGRAM", default=built / "nokv", help="the Redis server (%(default)s)")
    add("--engine", metavar="PROGRAM", default=built / "examples/operations", help="the engine driver (%(default)s)")
    add("--baseline", metavar="FILE", type=Path, default=HERE / "instructions.json", help="default: %(default)s")
    add("--update", action="store_true", help="write the counts of the selected workloads to the baseline")
    add("--keep", metavar="DIR", type=Path, help="keep each profile as DIR/WORKLOAD.out, for callgrind_annotate")
    args = parser.parse_intermixed_args()
    args.names = [name for word in args.names for name in {"engine": ENGINE, "redis": COMMANDS}.get(word, [word])]
    if unknown := set(args.names) - set(known):
        parser.error(f"unknown workloads: {' '.join(sorted(unknown))}")
    try:
        program("valgrind")
        if set(args.names) & set(ENGINE):
            args.engine = program(str(args.engine))
        if set(args.names) & set(COMMANDS):
            args.nokv = program(str(args.nokv))
    except argparse.ArgumentTypeError as error:
        parser.error(str(error))
    return args


def main() -> int:
    args, failures = arguments(), []
    unwind_on_sigterm()
    baseline = json.loads(args.baseline.read_text()) if args.baseline.exists() else {}
    print("| workload | instructions | change | allocations | change |\n|---|---:|---:|---:|---:|")
    for name in args.names:
        new, old = measure(name, args), baseline.get(name, {})
        print(row(name, new, old), flush=True)
        if args.update:
            baseline[name] = new
            args.baseline.write_text(json.dumps(baseline, indent=2, sort_keys=True) + "\n")
        else:
            failures += regressions(name, new, old)
    for failure in failures:
        print(failure, file=sys.stderr)
    return int(bool(failures))


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (Failure, ReplyError, OSError, json.JSONDecodeError, subprocess.SubprocessError) as error:
        sys.exit(f"instructions.py: {error}")
