#!/usr/bin/env python3
"""Sends the same random data commands to NoKV and to a real server, and compares the replies and the resulting keys.

The reference is Redis 8.8, and Valkey 9.1 for what only Valkey has. Commands go to an embedded server, with and without
packed collections, and to a cluster, in RESP2 and RESP3: alone, pipelined, in MULTI and from scripts. Meanwhile Redis
7.4 and Valkey replicate the embedded server, and NoKV replicates the references.

A run consists of rounds that start with no keys, with collections near the limits of the packed form, or with busy
queues. Some write strings near the limits of chunks in database 1. Before the first round, every target is taken
across each of these limits.
`--seed S --round N` repeats one. Exits with 1 after a difference.
"""

import argparse
import collections
import contextlib
import random
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from limits import across_limits, ordered_writes
from replies import agree, pairs_of, plain
from resp import Client, Error, Status
from servers import RedisServer, Servers, wait_for
from templates import CHUNKS, EXPIRING, QUEUES, REDIS, VALKEY, Command, Generator

ROUND_COMMANDS = 250
# A cluster takes its time from timestamps, which may be ahead of the clock.
CLOCK_SKEW_SECONDS = 3
TARGETS = ["server", "replicated", "cluster"]
MODES = ["alone", "pipeline", "multi", "script"]
SCRIPT = b"redis.setresp(%d) return redis.pcall(unpack(ARGV))"
DATA_GROUPS = set(b"string bitmap generic hash list set sorted-set geo hyperloglog stream".split())
# These depend on chance, on the storage format or on other servers. DUMP and RESTORE are called by a script.
NOT_DRAWN = set(b"DUMP RESTORE MIGRATE OBJECT RANDOMKEY WAIT WAITAOF PFDEBUG PFSELFTEST".split())
# Without an argument, these would depend on chance or on the clock, or BITCOUNT would have Valkey's form.
NOT_DAMAGED = set(b"BITCOUNT SPOP SRANDMEMBER HRANDFIELD ZRANDMEMBER auto one lex".split())


class Difference(Exception):
    def __init__(self, command: Command, theirs: Any, ours: Any, where: str) -> None:
        super().__init__(f"{where}: {shown(command)}\n  expected: {theirs!r:.1500}\n  got:      {ours!r:.1500}")
        self.command = command


@dataclass
class Pair:
    """A reference and a NoKV server, and pairs of servers that must hold the same data as each other."""

    name: str
    families: dict[str, str]
    real: RedisServer
    ours: RedisServer
    # Each is a master, a replica of it, and the server that the replica is compared with.
    replicas: list[tuple[RedisServer, RedisServer, RedisServer]] = field(default_factory=list)


def shown(command: Command) -> str:
    words = [word if len(word) <= 300 else b"<%d-bytes>" % len(word) for word in command]
    return " ".join(repr(word)[2:-1] if word and b" " not in word else repr(word)[1:] for word in words)


def as_script(command: Command, protocol: int, declares_key: bool) -> Command:
    if command[0] == b"EVAL":
        return command
    keys = command[1:2] if declares_key else []
    return [b"EVAL", SCRIPT % protocol, b"%d" % len(keys), *keys, *command]


def run_batch(client: Client, mode: str, commands: list[Command]) -> list[Any]:
    """One reply for each command."""
    if mode == "alone":
        return [client.call(*command) for command in commands]
    if mode != "multi":
        return client.pipeline(commands)
    _, *queued, replies = client.pipeline([[b"MULTI"], *commands, [b"EXEC"]])
    if isinstance(replies, list):
        return replies
    return [reply if isinstance(reply, Error) else Status(replies.code) for reply in queued]


def reads_of(client: Client, is_replica: bool) -> list[Command]:
    """Commands that show all that the selected database holds. Replicas keep less about a stream's history."""
    keys = sorted(client.must("KEYS", "*"))
    reads = [[b"KEYS", b"*"]]
    for key, kind in zip(keys, client.pipeline([["TYPE", key] for key in keys]), strict=True):
        reads.append([b"PEXPIRETIME", key])
        match kind.text:
            case b"string":
                reads.append([b"PFCOUNT" if key.startswith(b"p") else b"GET", key])
            case b"list":
                reads.append([b"LRANGE", key, b"0", b"-1"])
            case b"set":
                reads.append([b"SMEMBERS", key])
            case b"zset":
                reads.append([b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"])
            case b"hash":
                names = client.must("HKEYS", key)
                reads += [[b"HGETALL", key], [b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(names), *names]]
            case b"stream" if is_replica:
                reads.append([b"XRANGE", key, b"-", b"+"])
                for group in client.must("XINFO", "GROUPS", key):
                    for consumer in b"alice", b"bob", b"carol":
                        reads.append([b"XPENDING", key, group[1], b"-", b"+", b"1000", consumer])
            case b"stream":
                reads.append([b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"])
    return reads


def compare_keys(
    expected: RedisServer, actual: RedisServer, where: str, is_replica: bool, is_redis: bool = True
) -> None:
    with Client(expected.port) as theirs, Client(actual.port) as ours:
        for db in 0, 1:
            for client in theirs, ours:
                client.must("SELECT", db)
            reads = reads_of(theirs, is_replica or not is_redis)
            for command, a, b in zip(reads, theirs.pipeline(reads), ours.pipeline(reads), strict=True):
                if not agree(command, a, b, True):
                    raise Difference(command, a, b, f"{where}, database {db}")


def catch_up(master: RedisServer, replica: RedisServer) -> None:
    """Waits until the replica has applied the master's stream. It must not have needed another full sync."""
    with Client(master.port) as source, Client(replica.port) as copy:
        offset = int(source.info("replication")["master_repl_offset"])

        def is_there() -> bool:
            state = copy.info("replication")
            return state["master_link_status"] == "up" and int(state["slave_repl_offset"]) >= offset

        wait_for(is_there, f"{replica.folder.name} to follow {master.folder.name}")
        # A NoKV replica that cannot apply a command asks for a full sync, and a real one counts an error.
        stats = source.info("stats") | source.info("replication")
        if int(stats.get("sync_full", 0)) > int(stats["connected_slaves"]):
            raise Difference([b"INFO", b"sync_full"], stats["connected_slaves"], stats["sync_full"], master.folder.name)
        if (errors := copy.info("stats").get("unexpected_error_replies", "0")) != "0":
            raise Difference([b"INFO", b"unexpected_error_replies"], "0", errors, replica.folder.name)


def run_round(pair: Pair, rng: random.Random, history: list[Command], counts: collections.Counter[str]) -> None:
    protocol = rng.choice([2, 3])
    families = rng.choices(list(pair.families.values()), k=rng.choice([1, 1, 2, 4]))
    start = rng.choices(["empty", "limits", "chunks", "queues"], [5, 3, 1, 1])[0]
    if start == "chunks" and pair.families is REDIS:
        families = [CHUNKS]
    elif start == "queues" and pair.families is REDIS:
        families = [QUEUES] * 6 + [REDIS[rng.choice(["lists", "streams", "groups", "keys"])]]
    generator = Generator(rng, families)
    with Client(pair.real.port, protocol) as theirs, Client(pair.ours.port, protocol) as ours:
        for client in theirs, ours:
            client.must("FLUSHALL")
            # Strings of database 0 are never split.
            client.must("SELECT", int(start == "chunks"))
        filling = {"limits": generator.near_limits, "queues": generator.busy_queues}.get(start, list)()
        for command, a, b in zip(filling, theirs.pipeline(filling), ours.pipeline(filling), strict=True):
            if a != b:
                raise Difference(command, a, b, "filling")
        while len(history) < ROUND_COMMANDS:
            mode = rng.choice(MODES)
            commands = [command for _ in range(rng.randint(1, 20)) for command in generator.draw()]
            damaged = rng.randrange(len(commands) * 3)
            if damaged < len(commands) and NOT_DAMAGED.isdisjoint(commands[damaged][:2]):
                commands[damaged] = generator.damage(commands[damaged])
            sent = [as_script(c, protocol, rng.random() < 0.5) for c in commands] if mode == "script" else commands
            sent = [[name.lower() if rng.random() < 0.125 else name, *words] for name, *words in sent]
            replies = zip(commands, run_batch(theirs, mode, sent), run_batch(ours, mode, sent), strict=True)
            for at, (command, a, b) in enumerate(replies):
                history.append(command)
                counts.update([mode, f"RESP{protocol}", pair.name, "commands"] + ["errors"] * isinstance(a, Error))
                if not agree(command, a, b, at != damaged and pair.families is REDIS):
                    raise Difference(command, a, b, f"{mode}, RESP{protocol}")
    compare_keys(pair.real, pair.ours, "at the end", False, pair.families is REDIS)
    for master, replica, expected in pair.replicas:
        catch_up(master, replica)
        if expected is not master:
            catch_up(master, expected)
        compare_keys(expected, replica, f"replica {replica.folder.name}", True)


def check_expiry(pair: Pair, rng: random.Random) -> None:
    """Both servers drop the keys that expire, and give the others the same deadlines."""
    generator = Generator(rng, [EXPIRING])
    commands = [command for _ in range(30) for command in generator.draw()]
    with Client(pair.real.port) as theirs, Client(pair.ours.port) as ours:
        start = time.monotonic()
        for client in theirs, ours:
            client.must("FLUSHALL")
            client.pipeline(commands)
        wait_for(lambda: not any(client.must("EXISTS", *"abcd") for client in (theirs, ours)), "keys to expire")
        # DBSIZE may count an expired key until something removes it.
        for client in theirs, ours:
            client.must("DEL", *"abcd")
        if (a := theirs.must("DBSIZE")) != (b := ours.must("DBSIZE")):
            raise Difference([b"DBSIZE"], a, b, "after expiry")
        reads = [[name, key] for key in theirs.must("KEYS", "*") for name in (b"PTTL", b"PEXPIRETIME")]
        for read, a, b in zip(reads, theirs.pipeline(reads), ours.pipeline(reads), strict=True):
            if abs(a - b) > 1000 * (time.monotonic() - start + CLOCK_SKEW_SECONDS):
                raise Difference(read, a, b, "after expiry")
    compare_keys(pair.real, pair.ours, "after expiry", False)


def await_packing(ours: Client) -> None:
    """A gateway packs collections only once it has heard from the others."""
    probe = [["FLUSHALL"], ["HSET", "k", "b", 1, "a", 1], ["HKEYS", "k"]]
    wait_for(lambda: ours.pipeline(probe)[2] == [b"b", b"a"], "packed collections")


def check_limits(pair: Pair) -> None:
    """Values have the same contents just below, at and just above each limit at which their stored form changes."""
    with Client(pair.real.port) as theirs, Client(pair.ours.port) as ours:
        await_packing(ours)
        for client in theirs, ours:
            client.must("FLUSHALL")
            client.must("SELECT", 1)
        for command in across_limits():
            if not agree(command, a := theirs.must(*command), b := ours.call(*command), True):
                raise Difference(command, a, b, "at a limit")
        for write, reads in ordered_writes():
            for command in (line.encode().split() for line in (write, *reads)):
                if (a := theirs.must(*command)) != (b := ours.call(*command)):
                    raise Difference(command, a, b, f"order after {write[:40]}")


def check_order(pair: Pair, rng: random.Random) -> None:
    """Hashes and sets around Redis's limits have its order for as long as it uses a listpack or an intset."""
    with Client(pair.real.port) as theirs, Client(pair.ours.port) as ours:
        await_packing(ours)
        for client in theirs, ours:
            client.must("FLUSHALL")
        for key, limit, width in (b"hash", 512, rng.choice([8, 64])), (b"set", 128, 64), (b"integers", 512, 0):
            names = [(b"%d" % n).rjust(width, b"x") for n in rng.sample(range(-(10**6), 10**6), limit + 2)]
            last = rng.choice([names.pop(), b"y" * 65])
            add, remove = (b"HSET", b"HDEL") if key == b"hash" else (b"SADD", b"SREM")
            reads = {
                b"hash": [[b"HGETALL", key], [b"HKEYS", key], [b"HVALS", key]],
                b"set": [[b"SMEMBERS", key]],
                b"integers": [[b"SMEMBERS", key], [b"SINTER", key, key], [b"SUNION", key], [b"SDIFF", key, b"none"]],
            }[key]
            steps = [(add, names[: limit - 1]), (remove, names[3:5]), (add, names[:5]), (add, names[limit - 1 : limit])]
            for name, some in [*steps, (remove, names[:1]), (add, [last]), (add, names[:1]), (remove, names[9:])]:
                words = [word for each in some for word in [each] * (2 if name == b"HSET" else 1)]
                for command in [name, key, *words], *reads:
                    a, b = theirs.call(*command), ours.call(*command)
                    # A set that was an intset may be in another order as a listpack.
                    has_order = theirs.must("OBJECT", "ENCODING", key) == (b"listpack" if width else b"intset")
                    if not (a == b if has_order else agree(command, a, b, True)):
                        raise Difference(command, a, b, f"order after {name.decode()} of {len(some)}")


def check_table(pair: Pair) -> None:
    """Every data command is drawn, and COMMAND INFO describes it as Redis does."""
    generator = Generator(random.Random(0), [*REDIS.values(), *VALKEY.values()])
    drawn = {command[0] for _ in range(20000) for command in generator.draw()}
    with Client(pair.real.port, 3) as theirs, Client(pair.ours.port, 3) as ours:
        known = {name: dict(pairs_of(doc))[b"group"] for name, doc in pairs_of(theirs.must("COMMAND", "DOCS"))}
        for name in sorted(name for name, group in known.items() if group in DATA_GROUPS):
            if name.upper() in NOT_DRAWN:
                continue
            if name.upper() not in drawn:
                raise Difference([name], "a template", None, "templates.py")
            a, b = (description(client.must("COMMAND", "INFO", name)[0]) for client in (theirs, ours))
            if a != b:
                raise Difference([b"COMMAND", b"INFO", name], a, b, "command table")


def description(info: Any) -> Any:
    """An entry of COMMAND INFO, without the notes of its key specifications."""
    if not isinstance(info, list):
        return info
    *head, specs, subcommands = plain(info, False)
    specs = [[pair for pair in spec.value if pair[0] != b"notes"] for spec in getattr(specs, "value", specs)]
    # They are a set, which `plain` has sorted with their notes.
    specs.sort(key=repr)
    subcommands = sorted(map(description, getattr(subcommands, "value", subcommands)), key=repr)
    return [getattr(part, "value", part) for part in head], specs, subcommands


def start(servers: Servers, targets: list[str]) -> list[list[Pair]]:
    """For each target, the pairs for Redis and for Valkey."""
    # A high `hz` makes blocking commands time out promptly.
    options = ["--hz", 500, "--locale-collate", "C", "--repl-diskless-sync-delay", 0]

    def follow(master: RedisServer, replica: RedisServer) -> RedisServer:
        with Client(replica.port) as client:
            client.must("REPLICAOF", "127.0.0.1", master.port)
        catch_up(master, replica)
        return replica

    references = [("redis-8.8", REDIS), ("valkey-9.1", VALKEY)]
    pairs = []
    for target in targets:
        ours = servers.gateway(servers.cluster()) if target == "cluster" else servers.embedded()
        pairs.append([Pair(target, families, servers.real(name, *options), ours) for name, families in references])
        if target != "replicated":
            continue
        copies = [follow(ours, servers.real(name)) for name in ("redis-7.4", "valkey-9.1")]
        for pair, (name, _) in zip(pairs[-1], references, strict=True):
            pair.replicas = [(ours, copy, ours) for copy in copies]
            # Redis does not replicate every change of a consumer group, so its own replica is the reference.
            expected = follow(pair.real, servers.real(name))
            pair.replicas.append((pair.real, follow(pair.real, servers.embedded()), expected))
    return pairs


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("nokv", help="the nokv program, built with the feature `cluster`")
    parser.add_argument("--commands", type=int, default=10000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--round", type=int, help="run only this round")
    parser.add_argument("--target", choices=TARGETS, action="append", help="default: all")
    parser.add_argument("--keep-going", action="store_true", help="show the first difference of every command")
    args = parser.parse_args()
    counts: collections.Counter[str] = collections.Counter()
    differences: collections.Counter[bytes] = collections.Counter()

    @contextlib.contextmanager
    def reported(what: str, history: list[Command]) -> Iterator[None]:
        try:
            yield
        except Difference as difference:
            name, *words = difference.command
            differences[name] += 1
            if differences[name] == 1:
                keys = {word for word in words if len(word) == 2 or word == words[0]}
                before = [command for command in history if keys.intersection(command[1:3])]
                print(f"\n{what}:", *map(shown, before[-8:]), difference, sep="\n", flush=True)

    with Servers(args.nokv) as servers:
        pairs = start(servers, args.target or TARGETS)
        with reported("before the first round", []):
            check_table(pairs[0][0])
        for pair, _ in pairs:
            with reported(f"before the first round, {pair.name}", []):
                check_limits(pair)
        for number in range(-(-args.commands // ROUND_COMMANDS)) if args.round is None else [args.round]:
            if differences and not args.keep_going:
                break
            rng = random.Random(f"{args.seed} {number}")
            history: list[Command] = []
            pair = pairs[number % len(pairs)][rng.random() < 0.1]
            with reported(f"seed {args.seed}, round {number}, {pair.name} against {pair.real.folder.name}", history):
                run_round(pair, rng, history, counts)
                # Each target takes its turn.
                turn = number // len(pairs) % 4
                if turn == 0:
                    check_expiry(pair, rng)
                elif turn == 1:
                    check_order(pair, rng)
        servers.check()
    print(", ".join(f"{name}: {count}" for name, count in sorted(counts.items())))
    print(f"differences: {differences.total()}", *(f"{name.decode()} {n}" for name, n in differences.items()))
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
