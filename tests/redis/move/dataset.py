"""The data of a move: keys of every type, a load that changes them, and a comparison of two servers."""

import random
import sys
import threading
import time
from collections.abc import Iterator
from typing import Any

from resp import Client, Error, Failure

Command = list[object]
Contents = dict[tuple[int, bytes], Any]

DATABASES = [0, 1, 5, 6]
DAY_MS = 86_400_000
# The longest life of the keys and fields that expire during the load.
BRIEF_MS = 300
LIBRARY = "#!lua name=moved\nredis.register_function('version', function() return %d end)"
SCRIPT = "redis.call('incr', KEYS[1]) return redis.call('lpush', KEYS[2], redis.call('time')[2])"
READS: dict[bytes, Command] = {
    b"string": ["GET"],
    b"list": ["LRANGE", 0, -1],
    b"set": ["SMEMBERS"],
    b"hash": ["HGETALL"],
    b"zset": ["ZRANGE", 0, -1, "WITHSCORES"],
}


def change(rng: random.Random, number: int) -> list[Command]:
    """A few commands on the keys with this number. Many are wrong if they are applied twice or skipped."""
    s, n, h, f, q, e, z, x, p = (f"{kind}:{number}" for kind in "snhfqezxp")
    member, other = f"m{rng.randrange(30)}", f"m{rng.randrange(30)}"
    value = rng.randbytes(rng.choice([0, 3, 20, 200]))
    life = rng.choice([rng.randint(1, BRIEF_MS), DAY_MS + rng.randrange(DAY_MS)])
    choices: list[list[Command]] = [
        [["SET", s, value]],
        [["SET", s, value, "PX", life], ["APPEND", s, member]],
        [["SETBIT", s, rng.randrange(999), 1], ["SETRANGE", s, 5, member]],
        [["INCR", n], ["INCR", "total"]],
        [["HSET", h, member, value, other, 1], ["HINCRBY", h, "count", 3]],
        [["HDEL", h, member], ["HINCRBYFLOAT", h, "float", 0.5]],
        [["HSET", f, member, value, other, value], ["HPEXPIRE", f, life, "FIELDS", 1, member]],
        [["HPERSIST", f, "FIELDS", 1, member]],
        [["RPUSH", q, value, member, other], ["LPOP", q]],
        [["RPUSH", "queue", number, member], ["LMOVE", "queue", q, "LEFT", "RIGHT"]],
        [["LREM", q, 1, member], ["LTRIM", q, 0, 40], ["LINSERT", q, "BEFORE", other, value]],
        [["SADD", e, member, other, number], ["SPOP", e]],
        [["SUNIONSTORE", f"u:{number}", e, "e:0"]],
        [["ZADD", z, rng.random(), member, rng.randrange(9), other], ["ZINCRBY", z, 1.5, member]],
        [["ZPOPMIN", z], ["ZREMRANGEBYRANK", z, 20, -1]],
        [["XADD", x, "MAXLEN", 50, "*", member, value], ["XADD", x, "*", other, number]],
        [
            ["XGROUP", "CREATE", x, "g", 0, "MKSTREAM"],
            ["XREADGROUP", "GROUP", "g", member, "COUNT", 2, "STREAMS", x, ">"],
        ],
        [["PFADD", p, member, value]],
        [["PEXPIRE", rng.choice([s, h, q, e, z, x]), life]],
        [["DEL", rng.choice([s, h, f, q, e, z, x])]],
        [["COPY", rng.choice([s, h, f, z]), f"c:{number}", "REPLACE"], ["RENAME", q, f"r:{number}"]],
        [["MULTI"], ["DECR", n], ["INCR", "total"], ["RPUSH", q, member], ["EXEC"]],
        [["EVAL", SCRIPT, 2, n, q]],
    ]
    return rng.choice(choices)


def run(client: Client, commands: list[Command]) -> None:
    """Runs commands. Only those errors are accepted that random keys cause."""
    for command, reply in zip(commands, client.pipeline(commands), strict=True):
        # A stream may expire between the creation of its group and the read.
        expected = (b"BUSYGROUP", b"NOGROUP", b"ERR no such key")
        if isinstance(reply, Error) and not reply.text.startswith(expected):
            raise Failure(f"{command}: {reply.text!r}")


def fill(client: Client, keys: int, elements: int, seed: int) -> None:
    """Stores about `keys` keys, and one collection of each type with `elements` elements."""
    rng = random.Random(seed)
    client.must("FUNCTION", "LOAD", LIBRARY % 0)
    for start in range(0, 2 * keys, 100):
        commands = [command for _ in range(100) for command in change(rng, rng.randrange(numbers(keys)))]
        run(client, [["SELECT", DATABASES[start // 100 % len(DATABASES)]], *commands])
    client.must("SELECT", 0)
    for start in range(0, elements, 500):
        names = range(start, min(start + 500, elements))
        pairs = [word for name in names for word in (name, f"m{name}")]
        commands = [["RPUSH", "big:q", *names], ["SADD", "big:e", *names], ["HSET", "big:h", *pairs]]
        run(client, [*commands, ["ZADD", "big:z", *pairs], *(["XADD", "big:x", "*", "n", name] for name in names)])


def numbers(keys: int) -> int:
    return max(1, keys // (8 * len(DATABASES)))


class Load(threading.Thread):
    """Writes about `rate` commands per second to a master, from `__enter__` to `__exit__`."""

    def __init__(self, port: int, keys: int, rate: int, seed: int) -> None:
        super().__init__(daemon=True)
        self.port, self.keys, self.rate, self.rng = port, keys, rate, random.Random(seed + 1)
        self.stopping = threading.Event()
        self.commands = 0
        self.error: Exception | None = None

    def __enter__(self) -> "Load":
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        self.join()
        if self.error:
            raise self.error
        time.sleep(BRIEF_MS / 1000)

    def run(self) -> None:
        try:
            with Client(self.port) as client:
                for commands in self.rounds():
                    run(client, commands)
                    self.commands += len(commands)
                    if self.stopping.wait(len(commands) / self.rate):
                        return
        except (OSError, Failure) as error:
            self.error = error

    def rounds(self) -> Iterator[list[Command]]:
        rng = self.rng
        rare: list[Command] = [["SWAPDB", 1, 5], ["FUNCTION", "LOAD", "REPLACE", LIBRARY % 1], ["FLUSHDB"]]
        for count in range(1, sys.maxsize):
            yield [["SELECT", rng.choice(DATABASES)]] + [
                command for _ in range(25) for command in change(rng, rng.randrange(numbers(self.keys)))
            ]
            if count % 20 == 0:
                yield [["SELECT", 6], rare[count // 20 % len(rare)]]


def stream(info: list[Any]) -> Any:
    """What `XINFO STREAM FULL` says, without what Redis does not replicate: times, and consumers that got no entry."""

    def fields(flat: list[Any]) -> dict[bytes, Any]:
        return dict(zip(flat[::2], flat[1::2], strict=True))

    of = fields(info)
    groups = [
        (
            group[b"name"],
            group[b"last-delivered-id"],
            [(entry, consumer, count) for entry, consumer, _, count in group[b"pending"]],
        )
        for group in map(fields, of[b"groups"])
    ]
    return of[b"entries"], of[b"last-generated-id"], of[b"entries-added"], groups


def read_command(key: bytes, kind: bytes) -> Command:
    """The command that returns the whole value of a key of this type."""
    return [READS[kind][0], key, *READS[kind][1:]] if kind in READS else ["XINFO", "STREAM", key, "FULL", "COUNT", 0]


def functions(client: Client) -> list[bytes]:
    return sorted(library[-1] for library in client.must("FUNCTION", "LIST", "WITHCODE"))


def contents(port: int, databases: int = 16) -> Contents:
    """The type, expiry time and value of every key, and the function libraries."""
    found: Contents = {}
    with Client(port) as client:
        for db in range(databases):
            client.must("SELECT", db)
            names = client.must("KEYS", "*")
            for start in range(0, len(names), 200):
                keys = names[start : start + 200]
                kinds = [kind.text for kind in client.pipeline([["TYPE", key] for key in keys])]
                expiries = client.pipeline([["PEXPIRETIME", key] for key in keys])
                commands = [read_command(key, kind) for key, kind in zip(keys, kinds, strict=True)]
                for key, kind, expiry, value in zip(keys, kinds, expiries, client.pipeline(commands), strict=True):
                    # A hash whose last field has expired may still have been listed.
                    if kind != b"none" and value != []:
                        found[db, key] = (kind, expiry, normalized(client, key, kind, value))
        found[-1, b"functions"] = functions(client)
    return found


def normalized(client: Client, key: bytes, kind: bytes, value: Any) -> Any:
    if isinstance(value, Error):
        raise Failure(f"{key!r}: {value.text!r}")
    if kind == b"set":
        return sorted(value)
    if kind == b"zset":
        return list(zip(value[::2], map(float, value[1::2]), strict=True))
    if kind == b"stream":
        return stream(value)
    if kind == b"hash":
        expiries = client.must("HPEXPIRETIME", key, "FIELDS", len(value) // 2, *value[::2])
        return sorted(zip(value[::2], value[1::2], expiries, strict=True))
    return value


def compare(what: str, expected: Contents, found: Contents) -> None:
    wrong = sorted(key for key in expected.keys() | found.keys() if expected.get(key) != found.get(key))
    if wrong:
        shown = (f"\n  {key}\n    {expected.get(key)!r:.600}\n    {found.get(key)!r:.600}" for key in wrong[:3])
        raise Failure(f"{what}: {len(wrong)} of {len(expected)} keys differ (expected, found):{''.join(shown)}")
