#!/usr/bin/env python3
"""Moves databases between a Linux build and a Windows build under Wine, and stops the Windows build with Ctrl-C.

Usage: windows.py NOKV NOKV.EXE. `.ci/windows` runs it, with Wine set up.
"""

import contextlib
import json
import random
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from resp import Client, Error, Status

LINUX = [sys.argv[1]]
WINDOWS = ["wine", sys.argv[2]]
GOLDEN = Path(__file__).resolve().parents[2] / "compat/golden/2c43f6e2/redis.tar.gz"
TIMEOUT_S = 300

Program = list[str]
Records = dict[str, str]


def place(program: Program, path: Path) -> str:
    return "Z:" + str(path).replace("/", "\\") if program is WINDOWS else str(path)


def run(program: Program, db: Path, *args: str, stdin: str = "") -> str:
    command = [*program, *args, "--workdir", place(program, db)]
    done = subprocess.run(command, input=stdin.encode(), capture_output=True, timeout=TIMEOUT_S)
    assert done.returncode == 0, (command, done.returncode, done.stderr)
    return done.stdout.decode()


class Server(Client):
    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout
        self.process = process
        port = int(process.stdout.readline().split()[-1])
        super().__init__(port, timeout=TIMEOUT_S)


@contextlib.contextmanager
def start(program: Program, db: Path, *args: str) -> Iterator[subprocess.Popen[bytes]]:
    """Kills the process at the end, if it still runs."""
    command = [*program, *args, "--workdir", place(program, db)]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def serve(program: Program, db: Path) -> Iterator[Server]:
    with start(program, db, "redis", "--addr", "127.0.0.1:0") as process:
        yield Server(process)


def new_records(rng: random.Random, count: int) -> Records:
    """One value in ten is large enough for the value log."""
    sizes = rng.choices([20, 5000], [9, 1], k=count)
    return {f"ключ-{rng.randrange(3000)}": rng.randbytes(size).hex() for size in sizes}


def verify(program: Program, db: Path, expected: Records) -> None:
    run(program, db, "check")
    found = dict(line.split("\t") for line in run(program, db, "export", "--format", "tsv").split("\n")[:-1])
    assert found == expected, f"{program[0]}: {len(found)} records, and {len(expected)} expected"


def move(work: Path) -> str:
    """Each system reads a copy of what the other left, adds tables, and is killed with writes in the WAL."""
    rng, expected = random.Random(1), Records()
    db = work / "données 0"
    for turn, (writer, reader) in enumerate([(LINUX, WINDOWS), (WINDOWS, LINUX)] * 2, start=1):
        records = new_records(rng, 1000)
        run(writer, db, "import", "--format", "tsv", stdin="".join(f"{k}\t{v}\n" for k, v in records.items()))
        run(writer, db, "compact")
        expected |= records
        checkpoint = work / f"checkpoint {turn}"
        run(writer, db, "checkpoint", place(writer, checkpoint))
        verify(reader, checkpoint, expected)
        with serve(writer, db) as server:
            for key, value in new_records(rng, 200).items():
                assert server.call("SET", key, value) == Status(b"OK")
                expected[key] = value
        db = Path(shutil.copytree(db, work / f"données {turn}"))
        verify(reader, db, expected)
    return f"4 moves of a killed database and 4 of a checkpoint keep all {len(expected)} records"


def golden(work: Path) -> str:
    """The suite `cluster` compares the replies on Linux with the recorded ones."""
    replies = []
    for program in (LINUX, WINDOWS):
        home = work / f"golden {len(replies)}"
        with tarfile.open(GOLDEN) as archive:
            archive.extractall(home)
        commands = [line.split("\t")[0] for line in (home / "expected.txt").read_text().splitlines()]
        with serve(program, home / "db") as server:
            replies.append([server.call(*command.split(" ")) for command in commands])
    for command, on_linux, on_windows in zip(commands, *replies, strict=True):
        failed = isinstance(on_windows, Error) and on_windows.code == b"ERR"
        assert on_linux == on_windows and not failed, (command, on_linux, on_windows)
    return f"the Redis data of commit 2c43f6e2 gives the same {len(commands)} replies"


def ctrl_c(work: Path) -> str:
    """Wine turns SIGINT into CTRL_C_EVENT."""
    db = work / "stopped"
    with serve(WINDOWS, db) as server:
        assert server.call("SET", "k", "v") == Status(b"OK")
        server.process.send_signal(signal.SIGINT)
        _, notes = server.process.communicate(timeout=TIMEOUT_S)
        assert server.process.returncode == 0 and b"all its writes are on disk" in notes, notes
    verify(LINUX, db, {"k": "v"})

    db = work / "workload"
    with start(WINDOWS, db, "workload", "--ops", "1000000000000", "--json", "--metrics-addr", "0") as process:
        assert process.stderr
        address = process.stderr.readline().decode().split("http://")[1].split(": ")[0]
        stats = [*LINUX, "stats", "--expvar", address, "--json"]
        while json.loads(subprocess.check_output(stats))["engine"]["counters"]["writes"] < 100:
            time.sleep(0.05)
        process.send_signal(signal.SIGINT)
        report, _ = process.communicate(timeout=TIMEOUT_S)
        assert process.returncode == 130 and json.loads(report)["writes"] >= 100, (process.returncode, report)
    return "Ctrl-C stops the server and a workload cleanly"


with tempfile.TemporaryDirectory() as temporary:
    for check in (move, golden, ctrl_c):
        print(f"ok: {check(Path(temporary))}", flush=True)
