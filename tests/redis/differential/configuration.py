#!/usr/bin/env python3
"""Starts NoKV, Redis and Valkey on the same configuration files and arguments, and compares what they have read.

Each layout gets a fresh directory, in which the server is started. Every file of `FILES` defines a user with its own
number, and sets `hz` to it. So the users show which files were read, and `hz` which was the last.
Exits with 1 after a difference.
"""

import argparse
import contextlib
import shutil
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from resp import Client, Failure
from servers import RedisServer, Servers, real_program

PEERS = ["redis-8.8", "valkey-9.1"]
REFUSED = "no start"
FILES = [
    *"conf.d/top.conf data/conf.d/10-a.conf data/conf.d/9-b.conf data/conf.d/B.conf data/conf.d/_off.conf".split(),
    *"data/conf.d/.hidden.conf data/conf.d/a*.conf data/conf.d/app/r.conf data/conf.d/app-old/r.conf".split(),
    *["data/conf.d/two words.conf", "data/below/conf.d/deep.conf", "etc/beside/b.conf"],
]
PATTERNS = r"""
    * *.conf **.conf ?-*.conf ??-*.conf [!_]*.conf [^_]*.conf [0-9]* [!0-9]* [[:digit:]]*.conf [[:upper:]_]*
    [![:alpha:]]* []_]* [a-]* .*.conf ?hidden.conf [.]hidden.conf a\*.conf \B*.conf */r.conf **/r.conf app*/* app/../B*
    none/* *.none {B,9-b}.con? B.conf none.conf ../below/*/*.conf
""".split()
SETTINGS = "hz maxmemory masterauth masteruser timeout appendonly appendfsync dbfilename notify-keyspace-events".split()
LINES = [
    *(f"maxmemory {size}" for size in "1k 1kb 2M 2mB 3g 3GB 7b 010 -1 '1k' 0x10".split()),
    *(f"timeout {number}" for number in "7 -1 7s 1k '7' 99999999999".split()),
    *(f"appendonly {word}" for word in "YES No true 1 ''".split()),
    *(f"masterauth {word}" for word in r"""a#b #a "a\x41\n\q" 'a\'b' 'a\nb' a"b" "a"b "a 'a a\b "\x4" "" ä""".split()),
    *["masterauth a b", "masterauth a # note", 'masterauth "a b"', "masterauth", " \tMasterAuth\t a \r", '"hz" 7'],
    *["hz 7\nhz 8", "# hz 7", "  # hz 7", "hz=7", "APPENDFSYNC Always", "dbfilename a/b", "include", "include a b"],
    *["notify-keyspace-events KEA", 'notify-keyspace-events ""', "dir", 'dir ""', "include ''"],
]
ARGUMENTS = [
    ["--masterauth", "a b"],
    ["--masterauth", '"a"'],
    ["--masterauth", r"a\x41'"],
    ["--masterauth", ""],
    ["--masterauth", "--hz"],
    ["--masterauth", "a", "b"],
    ["--masterauth", "a\nhz 7"],
    ["--masterauth 'a b'"],
    ["--hz", "7", "--hz", "8"],
    ["--HZ", "7"],
    ["--save", "--hz", "7"],
    ["--user", "ann", "on", ">p", "--user", "bob"],
    ["--include", "conf.d/*.conf", "--dir", "data"],
    ["--dir", "data", "--include", "conf.d/*.conf"],
    ["--dir", "data", "--dir", "below", "--include", "conf.d/*.conf"],
]


@dataclass
class Layout:
    text: str
    arguments: list[str] = field(default_factory=list)
    # The manual says that NoKV does not start where the others do.
    is_refused: bool = False
    # The others refuse `text`, and get this spelling of it.
    their_text: str | None = None


LAYOUTS = [
    *(Layout(f"dir data\ninclude conf.d/{pattern}") for pattern in PATTERNS),
    Layout('dir data\ninclude "conf.d/two w*"'),
    Layout("include conf.d/*.conf\ndir data"),
    Layout("dir data\ndir below\ninclude conf.d/*.conf"),
    Layout("dir data\ndir none"),
    Layout("dir data", ["--dir", "below"]),
    Layout("dir data", ["--include", "conf.d/B.conf"]),
    Layout("include etc/moves.conf\ninclude conf.d/*.conf"),
    Layout("aclfile users.acl\ndir data"),
    Layout("include beside/b.conf"),
    Layout("include links/*.conf"),
    Layout("include beside/*.conf", is_refused=True),
    Layout("dir data\ninclude conf.d/top*", is_refused=True),
    Layout("include links/secret.conf/*", is_refused=True),
    Layout("maxmemory 1.5gb", their_text="maxmemory 1536mb"),
    Layout("maxmemory 1t", their_text="maxmemory 1000g"),
    Layout("timeout +7", their_text="timeout 7"),
    Layout("timeout 010", their_text="timeout 10"),
    *map(Layout, LINES),
    *(Layout("", arguments) for arguments in ARGUMENTS),
]


def create(root: Path, text: str) -> None:
    files = {name: f"user u{number}\nhz {number}\n" for number, name in enumerate(FILES, 20)}
    files["etc/redis.conf"] = f"bind 127.0.0.1\nappendonly no\n{text}\n"
    files["etc/moves.conf"] = "dir data\n"
    files["users.acl"], files["data/users.acl"] = "user top\n", "user data\n"
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(content)
    (root / "links").mkdir()
    (root / "links/secret.conf").symlink_to("missing")


def observe(command: list[object], root: Path, text: str, arguments: list[str]) -> Any:
    create(root, text)
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, root)
        server = RedisServer(stack, [*command, root / "etc/redis.conf", *arguments], root / "log", wait=False)
        try:
            server.wait_ready()
        except Failure:
            if server.child.poll() is None:
                raise
            return REFUSED
        with Client(server.port) as client:
            seen = {name: client.must("CONFIG", "GET", name)[1] for name in SETTINGS}
            return {**seen, "users": sorted(client.must("ACL", "USERS"))}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nokv")
    differences = 0
    with Servers(parser.parse_args().nokv) as servers:
        root = servers.folder / "layout"
        programs = [real_program(name) for name in PEERS]
        if None in programs:
            raise Failure(f"{PEERS} must be in $NOKV_TEST_SERVERS; .ci/servers installs them")
        nokv: list[object] = [servers.nokv, "redis", "--workdir", "db", "--config"]
        for layout in LAYOUTS:
            their_text = layout.their_text or layout.text
            theirs = [observe([program], root, their_text, layout.arguments) for program in programs]
            ours = observe(nokv, root, layout.text, layout.arguments)
            # Where Redis and Valkey disagree, either is right.
            is_right = ours == REFUSED and REFUSED not in theirs if layout.is_refused else ours in theirs
            if not is_right:
                differences += 1
                print(f"{layout}\n  Redis and Valkey: {theirs}\n  NoKV: {ours}")
    print(f"{len(LAYOUTS)} configurations, {differences} differences")
    return int(differences > 0)


if __name__ == "__main__":
    sys.exit(main())
