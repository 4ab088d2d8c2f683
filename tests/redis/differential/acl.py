#!/usr/bin/env python3
"""Sends the same random ACL commands and logins to NoKV and to Redis 8.8, and compares the replies and the connections.

A round starts from an `aclfile`, on an embedded server or on a gateway. An administrator and a few other connections
then change users, edit and load the file, log in, subscribe, block and start transactions. After each step, both
servers must have the same users, and the same connections in the same states. Before the first round, the categories
of all commands and the rights that data commands need for their keys are compared.
`--seed S --round N` repeats one round. Exits with 1 after a difference.
"""

import argparse
import collections
import contextlib
import hashlib
import random
import re
import select
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from resp import Client, Error, Status, Typed
from servers import RedisServer, Servers, wait_for
from templates import REDIS, Generator

ROUND_STEPS = 100
CONNECTIONS = 5
# The kinds of steps, and their weights.
STEPS = {"rules": 20, "change": 3, "password": 2, "query": 8, "dry run": 8, "file": 3, "use": 56}
TARGETS = ["server", "cluster"]
CLOSED = "closed"
BLOCKED = "blocked"
# No step changes this user, so that a round cannot lock itself out.
ADMIN = "user admin on >secret ~* &* +@all"
OPEN_DEFAULT = "user default on nopass sanitize-payload ~* &* +@all"

USERS = ["ann", "ann", "bob", "bob", "Ann", "default"]
PASSWORDS = ["p", "p", "p", "q", ""]
KEYS = ["a1", "a2", "b1", "c"]
CHANNELS = ["a1", "a2", "b1"]
HASH = hashlib.sha256(b"q").hexdigest()
LOGIN_RULES = [
    *"on on ON off nopass resetpass >p >p >q > <p <q reset clearselectors".split(),
    *f"sanitize-payload skip-sanitize-payload #{HASH} !{HASH}".split(),
]
RIGHTS = """
    ~* allkeys resetkeys resetkeys ~a* ~b? ~[ab]1 ~ %R~a* %W~a* %RW~b* %wr~c %R~* %W~?* %r~b1
    &* allchannels resetchannels resetchannels &a* &a1 &b? &
    +@all +@all allcommands -@all nocommands +@read -@read +@write -@write +@pubsub -@pubsub -@dangerous +@admin
    +@transaction +@connection -@blocking +@list -@slow +@FAST +@scripting
    +get -get +SET -set +blpop -blpop +subscribe -subscribe -exec -multi -auth -hello -reset +eval
    +acl -acl +acl|whoami -acl|whoami -acl|setuser +config|get -config|set +select|1 +select|0 -select +select +get|a1
""".split()
RARE_RULES = [
    *"bogus + - +@ +@nosuch +nosuch -get|a1 +get| +|get +acl|nosuch +acl|cat|x -acl|cat|x +get|a|b +GET|A1".split(),
    *"%R~ ( ) () (on) (>p) (reset) ((+get)) (+get)x (clearselectors) #abc !".split(),
    *["", "~a b", "&a b", "on ", "( +get  ~a* )", f"#{HASH.upper()}"],
]
# Redis crashes on a file with an unmatched parenthesis.
RARE_FILE_RULES = [rule for rule in RARE_RULES if "(" not in rule]
CATEGORIES = """
    keyspace read write set sortedset list hash string bitmap hyperloglog geo stream pubsub admin fast slow blocking
    dangerous connection transaction scripting
""".split()
CALLS = """
    GET {key}; GET {key}; SET {key} v; SET {key} v GET; STRLEN {key}; APPEND {key} v; MGET {key} {key}; DEL {key}
    COPY {key} {key}; PING; SELECT 0; ACL WHOAMI; ACL WHOAMI; SPUBLISH {channel}x m; CONFIG GET acl-pubsub-default
    EVAL return(redis.call('get',ARGV[1])) 0 {key}; EVAL return(1) 1 {key}; GET; NOSUCH x
"""
SUBSCRIPTIONS = "SUBSCRIBE {channel}; SSUBSCRIBE {channel}; PSUBSCRIBE {channel}; PSUBSCRIBE a*"
DRY_CALLS = f"{CALLS}; {SUBSCRIPTIONS}; PUBLISH {{channel}} m; UNSUBSCRIBE {{channel}}; SELECT 1; AUTH p; ACL; ACL X"
QUERIES = """
    ACL GETUSER {user}; ACL GETUSER {user}; ACL GETUSER nobody; ACL USERS; ACL LIST; ACL LOG; ACL LOG 2; ACL LOG 100
    ACL LOG 0; ACL LOG -1; ACL LOG x; ACL LOG RESET; ACL LOG 1 2; ACL GENPASS; ACL GENPASS 5; ACL GENPASS 4096
    ACL GENPASS 0; ACL GENPASS 4097; ACL GENPASS x; ACL GENPASS 1 2; ACL CAT nosuch; ACL CAT all; ACL CAT a b; ACL
    ACL HELP x; ACL WHOAMI x; ACL USERS x; ACL GETUSER; ACL SETUSER; ACL DELUSER; ACL LOAD x; ACL SAVE x
    ACL DRYRUN {user}; ACL DRYRUN nobody PING
"""
CHANGES = """
    ACL DELUSER {user}; ACL DELUSER {user} nobody {user}
    CONFIG SET acl-pubsub-default resetchannels; CONFIG SET acl-pubsub-default x
"""
OPEN_CHANNELS = "CONFIG SET acl-pubsub-default allchannels"
LOGINS = "AUTH {user} {password}; AUTH {user} p; AUTH {password}; AUTH nobody p; AUTH a b c; RESET"
HELLOS = "HELLO 2 AUTH {user} {password}; HELLO 3 AUTH {user} {password}; HELLO 3 AUTH {user}; HELLO 3"
# Inside MULTI, Redis omits the reply to a wrong password.
IN_MULTI = "EXEC; EXEC; EXEC; EXEC; DISCARD; RESET; AUTH admin secret"


class Difference(Exception):
    pass


def expect_same(what: object, theirs: Any, ours: Any) -> None:
    if theirs == ours:
        return
    if isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        theirs, ours = next(pair for pair in zip(theirs, ours, strict=True) if pair[0] != pair[1])
    raise Difference(f"{what}\n  expected: {theirs!r:.1500}\n  got:      {ours!r:.1500}")


def fields(reply: Any) -> dict[bytes, Any]:
    return dict(reply.value if isinstance(reply, Typed) else zip(reply[::2], reply[1::2], strict=True))


def comparable(command: Sequence[str], reply: Any) -> Any:
    """The reply without what depends on the server, on the clock or on chance."""
    if isinstance(reply, Error):
        # NoKV words the faults of a file so that they show no password, and names no place in a script.
        if list(command) == ["ACL", "LOAD"]:
            return reply.code
        text = re.sub(rb" script: \w{40}.*", b"", reply.text)
        return Error(text.replace(b"NOPERM ACL failure in script", b"ERR ACL failure in script"))
    if reply in (CLOSED, None, Status(b"QUEUED")):
        return reply
    match command:
        case ["HELLO", *_]:
            return fields(reply)[b"proto"]
        case ["ACL", "GENPASS", *_]:
            return re.sub(rb"[0-9a-f]", b"x", reply)
        case ["ACL", "GETUSER", _] if reply != Typed("*", None):
            return [type(reply), *(field for field in fields(reply).items() if field[0] != b"owner")]
        case ["ACL", "LOG", *_] if isinstance(reply, list):
            compared = b"count", b"reason", b"context", b"object", b"username"
            return [{name: name in compared and value for name, value in fields(entry).items()} for entry in reply]
    return reply


def read(client: Client) -> Any:
    try:
        return client.read()
    except ConnectionError:
        return CLOSED
    except TimeoutError:
        return "no reply"


@dataclass
class Side:
    """One of the two servers that are compared."""

    server: RedisServer
    file: Path
    is_gateway: bool = False

    def connect(self) -> Client:
        return Client(self.server.port, timeout=20)

    def admin(self) -> Client:
        client = self.connect()
        client.must("AUTH", "admin", "secret")
        return client


@dataclass
class Connection:
    """A connection to each side."""

    name: str
    clients: list[Client]
    # The commands that are queued, if it is inside MULTI.
    queue: list[list[str]] | None = None
    # The key for which it waits, if it is blocked.
    awaited: str | None = None
    must_log_in: bool = False

    def close(self) -> None:
        for client in self.clients:
            client.close()


def states(admin: Client) -> dict[int, dict[str, str]]:
    """What CLIENT LIST says about the open connections, by their ports."""
    found = {}
    for line in admin.must("CLIENT", "LIST").decode().splitlines():
        state = dict(word.split("=", 1) for word in line.split())
        # These flags mark a connection that is being closed.
        if set(state["flags"]).isdisjoint("Ac"):
            port = int(state["addr"].rsplit(":", 1)[1])
            found[port] = {name: state[name] for name in ("user", "sub", "psub", "ssub", "resp")}
            found[port]["state"] = BLOCKED if "b" in state["flags"] else "multi" if "x" in state["flags"] else "ready"
    return found


def port_of(client: Client) -> int:
    return int(client.socket.getsockname()[1])


class Round:
    def __init__(self, sides: list[Side], rng: random.Random, history: list[str]) -> None:
        self.sides, self.rng, self.history = sides, rng, history
        self.admin = Connection("admin", [side.admin() for side in sides])
        self.connections: list[Connection] = []
        self.opened = 0
        self.opens_channels = rng.random() < 0.3

    def close(self) -> None:
        for connection in self.admin, *self.connections:
            connection.close()

    def run(self) -> None:
        self.call(self.admin, ["CONFIG", "SET", "acl-pubsub-default", "resetchannels"])
        self.load([OPEN_DEFAULT, "user ann on >p ~* &* +@all", "user bob on >p ~a* &a* +@all"])
        self.call(self.admin, ["FLUSHALL"])
        self.call(self.admin, ["ACL", "LOG", "RESET"])
        for _ in range(ROUND_STEPS):
            if len(self.connections) < CONNECTIONS:
                self.open()
            self.step(self.rng.choice(self.connections))
            self.compare_state()

    def draw(self, templates: str) -> list[str]:
        choices = {"{key}": KEYS, "{channel}": CHANNELS, "{user}": USERS, "{password}": PASSWORDS}
        words = self.rng.choice([line for line in re.split("[;\n]", templates) if line.strip()]).split()
        return [re.sub(r"\{\w+\}", lambda name: self.rng.choice(choices[name[0]]), word) for word in words]

    def rules(self, rare: list[str]) -> list[str]:
        rules = []
        for kind in self.rng.choices([LOGIN_RULES, RIGHTS, rare, None], [5, 12, 1, 2], k=self.rng.randint(0, 4)):
            if kind:
                rules.append(self.rng.choice(kind))
            else:
                selector = f"({' '.join(self.rng.choices(RIGHTS, k=self.rng.randint(1, 4)))})"
                rules += self.rng.choice([[selector], selector.split()])
        # Only Redis applies `acl-pubsub-default` to selectors.
        return [re.sub(r"^\(", "(resetchannels ", rule) for rule in rules] if self.opens_channels else rules

    def call(self, connection: Connection, command: list[str]) -> Any:
        """Compares the replies, and returns that of Redis."""
        self.history.append(f"{connection.name}: {' '.join(w if w and ' ' not in w else repr(w) for w in command)}")
        for client in connection.clients:
            client.send([command])
        replies = [read(client) for client in connection.clients]
        queue = connection.queue
        if command == ["EXEC"] and queue and all(isinstance(r, list) and len(r) == len(queue) for r in replies):
            expect_same("the reply", *(list(map(comparable, queue, reply)) for reply in replies))
        else:
            expect_same("the reply", *(comparable(command, reply) for reply in replies))
        if queue is not None and replies[0] == Status(b"QUEUED"):
            queue.append(command)
        elif command == ["MULTI"] and replies[0] == Status(b"OK"):
            connection.queue = []
        elif command == ["RESET"]:
            connection.must_log_in = not self.is_open()
        elif "AUTH" in command[:3] and not isinstance(replies[0], Error):
            connection.must_log_in = False
        return replies[0]

    def is_open(self) -> bool:
        flags = fields(self.admin.clients[0].must("ACL", "GETUSER", "default"))[b"flags"]
        return b"on" in flags and b"nopass" in flags

    def open(self) -> None:
        self.opened += 1
        connection = Connection(f"connection {self.opened}", [side.connect() for side in self.sides])
        connection.must_log_in = not self.is_open()
        self.connections.append(connection)
        self.call(connection, ["PING"])
        if self.rng.random() < 0.8:
            self.call(connection, self.draw("AUTH {user} p; HELLO 3 AUTH {user} p"))

    def step(self, connection: Connection) -> None:
        rng = self.rng
        caller = connection if rng.random() < 0.3 and not connection.awaited else self.admin
        kind = rng.choices(list(STEPS), list(STEPS.values()))[0]
        if kind == "rules":
            self.call(caller, ["ACL", "SETUSER", rng.choice([*USERS * 8, "a b"]), *self.rules(RARE_RULES)])
        elif kind == "change":
            self.call(caller, self.draw(OPEN_CHANNELS if self.opens_channels and rng.random() < 0.5 else CHANGES))
        elif kind == "password":
            # Redis ignores a `requirepass` that equals the last one, even if the user has changed since.
            self.admin.clients[0].must("CONFIG", "SET", "requirepass", "other")
            self.call(self.admin, self.draw("CONFIG SET requirepass {password}"))
        elif kind == "query":
            self.call(caller, self.draw(QUERIES))
        elif kind == "dry run":
            self.call(caller, ["ACL", "DRYRUN", rng.choice(USERS), *self.draw(DRY_CALLS)])
        elif kind == "file":
            self.edit_file()
        elif connection.awaited:
            self.wake(connection)
        elif connection.queue is not None:
            command = self.draw(rng.choice([CALLS, CALLS, IN_MULTI]))
            # Unlike Redis 7.4 and Valkey, Redis 8.8 does not check the keys again at EXEC.
            is_unchecked = command == ["EXEC"] and self.may_have_lost_key(connection)
            self.call(connection, ["DISCARD"] if is_unchecked else command)
        elif rng.random() < 0.12:
            self.block(connection)
        else:
            templates = rng.choices([CALLS, LOGINS, HELLOS, SUBSCRIPTIONS, "MULTI"], [5, 2, 1, 2, 2])[0]
            self.call(connection, self.draw(templates))

    def may_have_lost_key(self, connection: Connection) -> bool:
        """Whether a queued command may lack the right to its key when it runs."""
        redis, queue = self.admin.clients[0], connection.queue or []
        user = states(redis)[port_of(connection.clients[0])]["user"]
        with_keys = [command for command in queue if not set(command).isdisjoint(KEYS)]
        if any(command[:2] == ["ACL", "SETUSER"] for command in queue):
            return bool(with_keys)
        verdicts = redis.pipeline([["ACL", "DRYRUN", user, *command] for command in with_keys])
        return any(isinstance(verdict, bytes) and verdict.endswith(b" key") for verdict in verdicts)

    def block(self, connection: Connection) -> None:
        key = f"{self.rng.choice('ab')}:{len(self.history)}"
        self.history.append(f"{connection.name}: BLPOP {key} 0")

        def outcome(admin: Client, client: Client) -> Any:
            def poll() -> Any:
                if select.select([client.socket], [], [], 0)[0]:
                    return read(client)
                return states(admin)[port_of(client)]["state"] == BLOCKED and BLOCKED

            client.send([["BLPOP", key, 0]])
            return wait_for(poll, "BLPOP to block or fail")

        theirs, ours = map(outcome, self.admin.clients, connection.clients)
        expect_same("the reply", theirs, ours)
        connection.awaited = key if theirs == BLOCKED else None

    def wake(self, connection: Connection) -> None:
        key, connection.awaited = str(connection.awaited), None
        self.call(self.admin, ["RPUSH", key, "v"])
        expect_same(f"the reply to the BLPOP of {connection.name}", *map(read, connection.clients))
        self.call(self.admin, ["DEL", key])

    def edit_file(self) -> None:
        self.call(self.admin, ["ACL", "SAVE"])
        theirs, ours = (side.file.read_text().splitlines() for side in self.sides)
        expect_same("the saved file", theirs, ours)
        lines = [line for line in theirs if not line.startswith("user admin ")]
        for _ in range(self.rng.randint(0, 2)):
            at = self.rng.randrange(len(lines))
            edit = self.rng.choice(["extend", "extend", "remove", "add"])
            if edit == "extend":
                lines[at] = " ".join([lines[at], *self.rules(RARE_FILE_RULES)])
            elif edit == "add":
                lines.append(
                    self.rng.choice([" ".join(["user bob on >p", *self.rules(RARE_FILE_RULES)]), "", "user", "bob on"])
                )
            # Redis opens `default` if the file lacks it.
            elif not lines[at].startswith("user default "):
                del lines[at]
        self.load(lines)

    def load(self, lines: list[str]) -> None:
        self.history.append(f"aclfile: {lines}")
        for side in self.sides:
            side.file.write_text("".join(f"{line}\n" for line in [ADMIN, *lines]))
        if self.sides[1].is_gateway:
            # A gateway reads the file with the value of its own configuration.
            self.call(self.admin, ["CONFIG", "SET", "acl-pubsub-default", "resetchannels"])
        # NoKV gives `requirepass` to a default user whose line has no password.
        self.call(self.admin, ["CONFIG", "SET", "requirepass", "other"])
        self.call(self.admin, ["CONFIG", "SET", "requirepass", ""])
        self.call(self.admin, ["ACL", "LOAD"])
        self.admin.close()
        self.admin.clients = [side.admin() for side in self.sides]

    def compare_state(self) -> None:
        expect_same("ACL LIST", *(admin.must("ACL", "LIST") for admin in self.admin.clients))
        listed = [states(admin) for admin in self.admin.clients]
        for connection in list(self.connections):
            theirs, ours = (found.get(port_of(c), CLOSED) for found, c in zip(listed, connection.clients, strict=True))
            if connection.awaited and isinstance(theirs, dict) and isinstance(ours, dict):
                # A gateway retries a blocked command from time to time, and fails it once a right is missing.
                ours["state"] = BLOCKED
                blpop = "BLPOP", connection.awaited, 0
                if self.admin.clients[0].must("ACL", "DRYRUN", theirs["user"], *blpop) != Status(b"OK"):
                    self.wake(connection)
            expect_same(f"the state of {connection.name}", theirs, ours)
            if not isinstance(theirs, dict):
                expect_same(f"the end of {connection.name}", *map(read, connection.clients))
                connection.close()
                self.connections.remove(connection)
            elif connection.must_log_in and self.is_open():
                # Redis now admits this connection. NoKV does so after RESET.
                self.call(connection, ["RESET"])
            elif theirs["state"] != "multi":
                connection.queue = None


def check_tables(sides: list[Side]) -> None:
    """The servers agree on the categories of their common commands, on some errors, and on ACL's subcommands."""
    with sides[0].admin() as theirs, sides[1].admin() as ours:
        shared = set(theirs.must("COMMAND", "LIST")) & set(ours.must("COMMAND", "LIST"))
        shared -= {name.split(b"|")[0] for name in shared if b"|" in name} | {b"debug"}
        expect_same("ACL CAT", set(), {name.encode() for name in CATEGORIES} ^ set(ours.must("ACL", "CAT")))
        a, b = (
            {(category, name) for category in CATEGORIES for name in shared & set(client.must("ACL", "CAT", category))}
            for client in (theirs, ours)
        )
        expect_same("the commands that only one server has in a category", sorted(a - b), sorted(b - a))
        for command in ["ACL", "NOSUCH"], *(["ACL", "SETUSER", "new", rule] for rule in ("%X~a", "%RR~a", "%RWR~a")):
            expect_same(command, theirs.call(*command), ours.call(*command))
        helps = (b"\n".join(line.text for line in client.must("ACL", "HELP")) for client in (theirs, ours))
        expect_same("ACL HELP", *(set(re.findall(rb"(?m)^[A-Z]+\b(?! <subcommand>)", text)) for text in helps))


def check_key_rights(sides: list[Side], rng: random.Random) -> None:
    """Data commands need the same rights for each of their keys."""
    generator = Generator(rng, list(REDIS.values()))
    commands = [command for _ in range(1000) for command in generator.draw()]
    with sides[0].admin() as theirs, sides[1].admin() as ours:
        for rights in "", "%R~*", "%W~*", "%R~* %W~*", "%R~* ~*[02468]", "%W~* ~*[02468]", "~*[02468]":
            for client in theirs, ours:
                client.must("ACL", "SETUSER", "ann", "reset", "+@all", *rights.split())
            runs = [[b"ACL", b"DRYRUN", b"ann", *command] for command in commands]
            for command, a, b in zip(commands, theirs.pipeline(runs), ours.pipeline(runs), strict=True):
                expect_same(f"ACL DRYRUN with the keys '{rights}': {command!r:.300}", a, b)


def start(servers: Servers, target: str) -> list[Side]:
    """Redis and NoKV, each with its own `aclfile`."""
    theirs, ours = files = [servers.folder / f"{target}-{name}.acl" for name in ("redis", "nokv")]
    for file in files:
        file.write_text(f"{ADMIN}\n{OPEN_DEFAULT}\n")
    conf = servers.folder / f"{target}.conf"
    conf.write_text(f'aclfile "{ours}"\n')
    options = "--config", conf
    nokv = servers.gateway(servers.cluster(1), *options) if target == "cluster" else servers.embedded(*options)
    return [Side(servers.real("redis-8.8", "--aclfile", theirs), theirs), Side(nokv, ours, target == "cluster")]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("nokv", help="the nokv program, built with the feature `cluster`")
    parser.add_argument("--steps", type=int, default=1500)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--round", type=int, help="run only this round")
    parser.add_argument("--target", choices=TARGETS, action="append", help="default: all")
    parser.add_argument("--keep-going", action="store_true", help="show the first difference of every round")
    args = parser.parse_args()
    counts = collections.Counter({"rounds": 0, "commands": 0, "differences": 0})

    @contextlib.contextmanager
    def reported(what: str) -> Iterator[list[str]]:
        history: list[str] = []
        try:
            yield history
        except Difference as difference:
            counts["differences"] += 1
            print(f"\n{what}:", *history[None if args.round is not None else -8 :], difference, sep="\n", flush=True)
        counts["commands"] += len(history)

    with Servers(args.nokv) as servers:
        targets = [(target, start(servers, target)) for target in args.target or TARGETS]
        with reported("before the first round"):
            check_tables(targets[0][1])
        with reported(f"seed {args.seed}, before the first round"):
            check_key_rights(targets[0][1], random.Random(args.seed))
        for number in range(-(-args.steps // ROUND_STEPS)) if args.round is None else [args.round]:
            if counts["differences"] and not args.keep_going:
                break
            target, sides = targets[number % len(targets)]
            counts["rounds"] += 1
            with (
                reported(f"seed {args.seed}, round {number}, {target}") as history,
                contextlib.closing(Round(sides, random.Random(f"{args.seed} {number}"), history)) as current,
            ):
                current.run()
    print(", ".join(f"{name}: {count}" for name, count in counts.items()))
    return 1 if counts["differences"] else 0


if __name__ == "__main__":
    sys.exit(main())
