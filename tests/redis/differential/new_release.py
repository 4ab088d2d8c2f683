#!/usr/bin/env python3
"""Lists what the source tree of a Redis or Valkey release has, and NoKV lacks for moving in from it.

The program is asked about each RDB type and opcode of `src/rdb.h`, each setting of `src/config.c`, each line of the
stock configuration file, and each write command of `src/commands`. A command needs work only if that server replicates
it as it is. Exits with 1 if anything is listed.
"""

import argparse
import json
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path


def import_error(program: str, contents: bytes) -> str:
    """What `nokv import` says of a file."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "input").write_bytes(contents)
        words = [program, "import", "--workdir", "db", "input"]
        return subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False).stderr


def start_error(program: str, lines: list[str]) -> str:
    """What the server says if it does not start with these settings."""
    with tempfile.TemporaryDirectory() as folder, socket.socket() as client:
        Path(folder, "conf").write_text("".join(line + "\n" for line in lines))
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        words = [program, "redis", "--config", "conf", "--dir", ".", "--pidfile", "", "--addr", f"127.0.0.1:{port}"]
        with subprocess.Popen(words, cwd=folder, stderr=subprocess.PIPE, text=True) as server:
            while server.poll() is None:
                if client.connect_ex(("127.0.0.1", port)) == 0:
                    server.kill()
                    return ""
                time.sleep(0.01)
            return " ".join(server.communicate()[1].split())


def formats(program: str, source: Path) -> Iterator[str]:
    header = (source / "src/rdb.h").read_text()
    numbers = {name: int(number) for name, number in re.findall(r"(RDB_\w+)\s+=?\s*(\d+)\b", header)}
    version = numbers["RDB_VERSION"]
    magic = f"REDIS{version:04}" if version < 80 else f"VALKEY{version:03}"
    for name, number in numbers.items():
        if name.startswith(("RDB_TYPE_", "RDB_OPCODE_")):
            said = import_error(program, magic.encode() + bytes([number]) + b"\x01k")
            if f"{number} of RDB version" in said:
                yield f"format: {name} ({number})"


def settings(program: str, source: Path) -> Iterator[str]:
    for name in re.findall(r'create\w+Config\("([^"]+)"', (source / "src/config.c").read_text()):
        # The second line keeps the server from starting with a setting that takes any value.
        if "there is no setting" in start_error(program, [f"{name} ?", "port ?"]):
            yield f"setting: {name}"

    for file in [*source.glob("redis.conf"), *source.glob("valkey.conf")]:
        lines = [line for line in file.read_text().splitlines() if line.strip() and not line.startswith("#")]
        if start_error(program, lines):
            yield from (f"{file.name}: {line}" for line in lines if start_error(program, [line]))


def commands(program: str, source: Path) -> Iterator[str]:
    for file in sorted((source / "src/commands").glob("*.json")):
        ((name, command),) = json.loads(file.read_text()).items()
        if "WRITE" in command.get("command_flags", []):
            words = [*command.get("container", "").split(), name]
            words += ["1"] * (abs(command["arity"]) - len(words))
            request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
            if re.search("unknown (sub)?command", import_error(program, request.encode())):
                yield f"write command: {file.stem}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the program nokv")
    parser.add_argument("source", type=Path, help="the folder that holds src/rdb.h")
    arguments = parser.parse_args()

    program = str(arguments.program.resolve())
    lacking = [line for check in (formats, settings, commands) for line in check(program, arguments.source)]
    print("\n".join(lacking) or "nothing is lacking")
    return 1 if lacking else 0


if __name__ == "__main__":
    sys.exit(main())
