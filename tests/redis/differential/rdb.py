"""Moves dumps, DUMP payloads, replication streams, redis.conf and ACL files between NoKV and real servers.

Usage: rdb.py NOKV. A server that is not in $NOKV_TEST_SERVERS is reported as not run.
"""

import subprocess
import sys
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

from resp import Client, Error, Failure
from servers import RedisServer, Servers, real_program, wait_for

LATER = 4102444800000
FAST_SYNC = ("--repl-diskless-sync-delay", 0)


def expect(what: str, seen: object, wanted: object) -> None:
    if seen != wanted:
        raise Failure(f"{what}: {str(seen)[:1000]} instead of {str(wanted)[:1000]}")


def fill(client: Client) -> None:
    """Writes every type, in its compact and in its large encoding."""
    client.must("SET", "string", "ab" * 100, "PXAT", LATER)
    for size in (3, 600):
        numbers = range(1, size + 1)
        client.must("RPUSH", f"list{size}", *numbers)
        client.must("SADD", f"integers{size}", *numbers)
        client.must("SADD", f"set{size}", *(f"m{n}" for n in numbers))
        client.must("ZADD", f"zset{size}", *(word for n in numbers for word in (n / 4, f"m{n}")))
        for key in (f"hash{size}", f"expiring{size}"):
            client.must("HSET", key, *(word for n in numbers for word in (f"f{n}", n)))
        client.must("HPEXPIREAT", f"expiring{size}", LATER + size, "FIELDS", 2, "f1", "f3")
        client.pipeline([("XADD", f"stream{size}", f"{n}-1", "f", n) for n in numbers])
        client.must("XGROUP", "CREATE", f"stream{size}", "group", 0)
        client.must("XREADGROUP", "GROUP", "group", "reader", "COUNT", 2, "STREAMS", f"stream{size}", ">")


def value(client: Client, key: bytes) -> Any:
    match client.must("TYPE", key).text:
        case b"string":
            return client.must("GET", key)
        case b"list":
            return client.must("LRANGE", key, 0, -1)
        case b"set":
            return sorted(client.must("SMEMBERS", key))
        case b"zset":
            return client.must("ZRANGE", key, 0, -1, "WITHSCORES")
        case b"hash":
            fields = sorted(client.must("HKEYS", key))
            expiries = client.must("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
            return fields, client.must("HMGET", key, *fields), expiries
        case _:
            return client.must("XRANGE", key, "-", "+"), client.must("XPENDING", key, "group")


def contents(process: RedisServer) -> dict[bytes, Any]:
    with Client(process.port) as client:
        return {key: (value(client, key), client.must("PEXPIRETIME", key)) for key in client.must("KEYS", "*")}


def follow(replica: RedisServer, master: RedisServer) -> None:
    with Client(replica.port) as client:
        client.must("REPLICAOF", "127.0.0.1", master.port)
        wait_for(lambda: client.info("replication")["master_link_status"] == "up", "the full sync", 30)


def nokv(servers: Servers, *words: object, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
    return subprocess.run([servers.nokv, *map(str, words)], input=stdin, capture_output=True, cwd=servers.folder)


def data(servers: Servers, name: str) -> None:
    target = name.split("-")[0]
    real, ours = servers.real(name, *FAST_SYNC), servers.embedded()
    source = Client(real.port)
    fill(source)
    wanted = contents(real)
    follow(ours, real)
    expect("replication in", contents(ours), wanted)
    client = Client(ours.port)
    client.must("REPLICAOF", "NO", "ONE")
    replica = servers.real(name)
    follow(replica, ours)
    expect("replication out", contents(replica), wanted)

    client.must("CONFIG", "SET", "nokv-rdb-target", target)
    for giver, taker, process in ((source, client, ours), (client, source, real)):
        taker.must("FLUSHALL")
        for key, (_, expiry) in wanted.items():
            taker.must("RESTORE", key, max(expiry, 0), giver.must("DUMP", key), "ABSTTL")
        expect("payloads", contents(process), wanted)

    source.must("SAVE")
    imported = nokv(servers, "import", "--workdir", name, stdin=(real.folder / "dump.rdb").read_bytes())
    expect(f"import: {imported.stderr!r}", imported.returncode, 0)
    exported = nokv(servers, "export", "--workdir", name, "--format", "rdb", "--rdb-target", target)
    expect("version", exported.stdout[:9], b"VALKEY080" if target == "valkey" else b"REDIS0012")
    (servers.folder / "dump.rdb").write_bytes(exported.stdout)
    expect("file in and out", contents(servers.real(name, "--dir", servers.folder)), wanted)


def configuration(servers: Servers, name: str) -> None:
    """Every setting with its default, and a user whose rules name every command and category."""
    users = servers.folder / f"{name}.acl"
    users.touch()
    with Client(servers.real(name, "--aclfile", users).port) as real:
        names = real.must("COMMAND", "LIST") + [b"@" + category for category in real.must("ACL", "CAT")]
        real.must("ACL", "SETUSER", "nobody", "on", ">secret", "~*", "+@all", *(b"-" + each for each in names))
        real.must("ACL", "SAVE")
        words = real.must("CONFIG", "GET", "*")
    pairs = zip(words[::2], words[1::2], strict=True)
    conf = servers.folder / f"{name}.conf"
    conf.write_bytes(b"".join(b'%s "%s"\n' % pair for pair in pairs if pair[0] != b"dir"))
    with Client(servers.embedded("--config", conf).port) as client:
        client.must("AUTH", "nobody", "secret")
        expect("a denied command", client.call("GET", "k").code, b"NOPERM")


def redis_8(servers: Servers, name: str) -> None:
    """Released entries and idempotent producers are kept. Arrays and vector sets are refused, or skipped."""
    real, ours = servers.real(name, *FAST_SYNC), servers.embedded()
    source, client = Client(real.port), Client(ours.port)
    source.must("XGROUP", "CREATE", "s", "group", 0, "MKSTREAM")
    source.must("XCFGSET", "s", "IDMP-DURATION", 5000)
    ids = [source.must("XADD", "s", "IDMP", "producer", n, "*", "f", n) for n in range(3)]
    source.must("XREADGROUP", "GROUP", "group", "reader", "STREAMS", "s", ">")
    source.must("XNACK", "s", "group", "FAIL", "IDS", 1, ids[1])
    client.must("RESTORE", "s", 0, source.must("DUMP", "s"))
    expect("released entries", contents(ours), contents(real))
    expect("a repeated request", client.must("XADD", "s", "IDMP", "producer", 1, "*", "f", 1), ids[1])

    source.must("ARSET", "sparse", 5, "x", 1.5, 7)
    source.must("SAVE")
    words = ("import", "--workdir", "skipped", real.folder / "dump.rdb")
    why = b"key sparse of database 0 has the unsupported type array"
    refused = nokv(servers, *words)
    expect("refusal", (refused.returncode != 0, why in refused.stderr), (True, True))
    expect("a database after the refusal", (servers.folder / "skipped").exists(), False)
    skipped = nokv(servers, *words, "--skip-unsupported")
    expect("skipping", (skipped.returncode, why in skipped.stderr), (0, True))
    expect("RESTORE", type(client.call("RESTORE", "a", 0, source.must("DUMP", "sparse"))), Error)

    client.must("REPLICAOF", "127.0.0.1", real.port)
    wait_for(lambda: why in client.must("INFO", "replication"), "the refusal", 30)
    client.must("CONFIG", "SET", "nokv-skip-unsupported", "yes")
    wait_for(lambda: client.info("replication")["master_link_status"] == "up", "the full sync", 30)
    syncs = source.info("stats")["sync_full"]
    source.must("VADD", "vectors", "VALUES", 2, 1, 2, "element")
    source.must("SET", "replaced", 1)
    source.must("RENAME", "sparse", "replaced")
    expect("acknowledgements", source.must("WAIT", 1, 30000), 1)
    expect("keys", client.must("KEYS", "*"), [b"s"])
    expect("full syncs", source.info("stats")["sync_full"], syncs)
    expect("released entries", value(client, b"s"), value(source, b"s"))


def main() -> int:
    cases = [(case, name) for name in ("redis-7.4", "redis-8.8", "valkey-9.1") for case in (data, configuration)]
    failures = 0
    for case, name in [*cases, (redis_8, "redis-8.8")]:
        result = "not run"
        if real_program(name):
            try:
                with Servers(Path(sys.argv[1])) as servers:
                    case(servers, name)
                    servers.check()
                result = "ok"
            except Failure as failure:
                result, failures = f"FAILED: {failure}", failures + 1
        print(f"{case.__name__} {name}: {result}")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
