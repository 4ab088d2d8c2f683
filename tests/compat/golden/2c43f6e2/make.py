#!/usr/bin/env python3
"""make.py NOKV: writes the archives of this directory with that program. README.md says what they hold."""
import json, os, socket, subprocess, sys, tempfile, time

NOKV, HERE = os.path.abspath(sys.argv[1]), os.path.dirname(os.path.abspath(__file__))
# No test listens on this host, so the recorded addresses are dead when the directories are opened.
HOST = "127.0.0.229"
FAR_MS = 3_786_912_000_123  # in 2090
running = []


def nokv(*args):
    return subprocess.run([NOKV, *map(str, args)], check=True, stdout=subprocess.PIPE, text=True).stdout


def start(port, *args):
    running.append(subprocess.Popen([NOKV, *map(str, args), "--addr", f"{HOST}:{port}"], stdout=subprocess.PIPE))
    running[-1].stdout.readline()


def kill_all():
    for process in running:
        process.kill()
    while running:
        running.pop().wait()


class Redis:
    """Replies read as in the tests: `+OK`, `:1`, `text`, `nil`, `[a b]`."""

    def __init__(self, port):
        self.file = socket.create_connection((HOST, port)).makefile("rwb")

    def __call__(self, line):
        self.file.write(line.encode() + b"\r\n")
        self.file.flush()
        reply = self.read()
        assert not reply.startswith("-"), (line, reply)
        return reply

    def read(self):
        line = self.file.readline().decode().rstrip()
        if line in ("$-1", "*-1"):
            return "nil"
        if line[0] == "$":
            return self.file.read(int(line[1:]) + 2)[:-2].decode()
        if line[0] == "*":
            return "[" + " ".join(self.read() for _ in range(int(line[1:]))) + "]"
        return line


def words(pattern, count):
    return " ".join(pattern.format(n) for n in range(count))


def fill(redis):
    """Every type, small and large, with and without a deadline, in three databases."""
    for db in (0, 1, 7):
        large = 600 if db == 0 else 3
        for line in [
            f"SELECT {db}",
            f"MSET a:string in-{db} a:changed old a:deleted old z:number 41 z:empty ''",
            "INCR z:number",
            f"SET m:long {'0123456789' * large * 10}",
            "SETBIT bitmap 7 1", "SETBIT bitmap 100 1", "SETBIT bitmap 250 1",
            "HSET hash:small name ada born 1815", f"HSET hash:large {words('field{0} value{0}', large)}",
            "RPUSH list:small a b c", f"RPUSH list:large {words('item{}', large)}", "LPOP list:large",
            "SADD set:numbers 3 1 2", f"SADD set:large {words('member{}', large)}",
            "ZADD zset:small 1.5 a -2 b inf c", f"ZADD zset:large {words('{0}.25 member{0}', large)}",
            *(f"XADD stream {n}-1 reading {n}" for n in range(1, 9)), "XDEL stream 2-1",
            "XGROUP CREATE stream workers 0", "XGROUP CREATE stream idle $",
            "XREADGROUP GROUP workers ann COUNT 3 STREAMS stream >",
            "XREADGROUP GROUP workers bob COUNT 2 STREAMS stream >", "XACK stream workers 1-1",
            "PFADD hll:sparse a b c", f"PFADD hll:dense {words('e{}', large * 8)}",
            "GEOADD geo 13.361389 38.115556 palermo 15.087269 37.502669 catania",
            "BF.RESERVE bloom 0.01 100", f"BF.MADD bloom {words('b{}', 150)}",
            """JSON.SET json $ '{"name":"ada","tags":["a",1,2.5,null],"nested":{"ok":true}}'""",
            f"SET ttl:absolute v PXAT {FAR_MS}", "SET ttl:relative v EX 1500000000",
            "HSET ttl:hash f v", f"PEXPIREAT ttl:hash {FAR_MS + 5000}",
            "ZADD ttl:zset 1 a", "EXPIRE ttl:zset 1600000000",
            "SET ttl:persisted v EX 1000", "PERSIST ttl:persisted",
            "RPUSH list:old x y", "RENAME list:old renamed",
            "SET passed:string v PX 50", "SADD passed:set a b", "PEXPIRE passed:set 50",
        ]:
            redis(line)
    redis("""FUNCTION LOAD "#!lua name=golden\\nredis.register_function('twice', function(keys, args) return 2 * args[1] end)" """)
    redis("SELECT 0")
    time.sleep(1)


def change(redis):
    for line in [
        "SELECT 0", "SET a:changed new", "DEL a:deleted set:numbers", "HDEL hash:large field7", "RPUSH list:small d",
        "ZINCRBY zset:large 1000 member1", "XADD stream 9-1 reading 9", f"PEXPIREAT z:number {FAR_MS + 9000}", "SADD z:added a",
    ]:
        redis(line)


def questions(redis, key):
    """Commands whose replies show all that a key holds, in an order that does not depend on how it is stored."""
    kind = redis(f"TYPE {key}")[1:]
    listed = lambda command: " ".join(sorted(redis(f"{command} {key}")[1:-1].split()))
    yield from (f"TYPE {key}", f"PEXPIRETIME {key}")
    if key == "bitmap":
        yield from (f"STRLEN {key}", f"BITFIELD_RO {key} " + words("GET u32 #{}", 8))
    elif key.startswith("hll:"):
        yield f"PFCOUNT {key}"
    elif key == "bloom":
        yield from (f"BF.CARD {key}", f"BF.INFO {key} CAPACITY", f"BF.MEXISTS {key} {words('b{}', 300)}")
    elif key == "json":
        yield f"JSON.GET {key}"
    elif kind == "hash":
        yield from (f"HLEN {key}", f"HMGET {key} {listed('HKEYS')}")
    elif kind == "set":
        yield from (f"SCARD {key}", f"SMISMEMBER {key} {listed('SMEMBERS')}")
    elif kind == "stream":
        yield from (f"XRANGE {key} - +", f"XINFO GROUPS {key}", f"XPENDING {key} workers")
        yield from (f"XREADGROUP GROUP workers {name} STREAMS {key} 0" for name in ("ann", "bob"))
    else:
        yield {"string": f"GET {key}", "list": f"LRANGE {key} 0 -1", "zset": f"ZRANGE {key} 0 -1 WITHSCORES"}[kind]
    if key == "geo":
        yield from (f"GEOHASH {key} palermo catania", f"GEODIST {key} palermo catania km")


def record(redis, path):
    """Writes `command TAB reply` for all content."""
    with open(path, "w") as out:
        ask = lambda line: print(line, redis(line), sep="\t", file=out)
        ask("FCALL twice 0 21")
        for db in (7, 2, 1, 0):
            ask(f"SELECT {db}")
            ask("KEYS *")
            for key in sorted(redis("KEYS *")[1:-1].split()):
                for line in questions(redis, key):
                    ask(line)
            for key in ("passed:string", "passed:set", "passed:later", "passed:hash"):
                ask(f"PEXPIRETIME {key}")


def expire_while_down(redis):
    for line in ["SET passed:later v PX 3000", "HSET passed:hash f v", "PEXPIRE passed:hash 3000"]:
        redis(line)


def start_cluster(home, *flags):
    """Starts three nodes with four regions of data, and a Redis server. Returns the flag that names the cluster."""
    for n in (1, 2, 3):
        peers = [f"--peer={other}={HOST}:{20160 + other}" for other in (1, 2, 3) if other != n]
        start(20160 + n, "serve", "--workdir", f"{home}/n{n}", "--store-id", n, *peers, *flags)
    at = f"--pd-addr={HOST}:20161,{HOST}:20162,{HOST}:20163"
    nokv("cluster", "init", at)
    nokv("cluster", "status", "--wait", at)
    for key in ("hash:m", "plain:3", "t"):
        nokv("cluster", "split", key, at)
    for n in range(6):
        nokv("set", f"plain:{n}", f"value-{n}", at)
    start(6380, "redis", at)
    return at


def cluster(name, *flags):
    """Three nodes, four regions of data, a Redis server, and a full and an incremental backup in NAME."""
    os.mkdir(name)
    at = start_cluster(f"{name}-nodes", *flags)
    redis = Redis(6380)
    fill(redis)
    record(redis, f"{name}/expected-1.txt")
    nokv("cluster", "backup", f"{name}/backups", at)
    change(redis)
    record(redis, f"{name}/expected-2.txt")
    expire_while_down(redis)
    nokv("cluster", "backup", f"{name}/backups", at)
    kill_all()
    with open(f"{name}/backups/backup-000002.manifest") as manifest:
        backup = json.loads(manifest.readline())
    assert name == f"backup-format-{backup['format']}" and backup["since"], backup


def two_voters():
    """A second node joins, and gets votes."""
    at = f"--pd-addr={HOST}:20161"
    start(20161, "serve", "--workdir", "two-voters/n1", "--store-id", 1)
    nokv("cluster", "init", at)
    for key in "hpt":
        nokv("cluster", "split", key, at)
    for key in "aiqz":
        nokv("set", key, key, at)
    start(20162, "serve", "--workdir", "two-voters/n2", "--store-id", 2, "--join", f"{HOST}:20161")
    while not any(region["leader"] == 2 for region in json.loads(nokv("cluster", "regions", "--json", at))["regions"]):
        time.sleep(1)
    kill_all()


def directory():
    os.mkdir("redis")
    start(6380, "redis", "--workdir", "redis/db")
    fill(Redis(6380))
    # The first part is in tables after this, and the rest only in the log.
    running[0].terminate()
    assert running.pop().wait() == 0
    start(6380, "redis", "--workdir", "redis/db", "--sync", "always")
    redis = Redis(6380)
    change(redis)
    record(redis, "redis/expected.txt")
    expire_while_down(redis)
    kill_all()


def pack(name, into):
    flags = "--sparse --hole-detection=raw --sort=name --owner=0 --group=0 --numeric-owner"
    subprocess.run(["tar", *flags.split(), "-C", name, "-czf", f"{into}/{name}.tar.gz", "."], check=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as work:
        os.chdir(work)
        try:
            cluster("backup-format-2")
            cluster("backup-format-1", "--level", 2)
            two_voters()
            directory()
        finally:
            kill_all()
        os.rename("backup-format-2-nodes", "cluster")
        os.link("backup-format-2/expected-2.txt", "cluster/expected.txt")
        for name in ("cluster", "backup-format-1", "backup-format-2", "two-voters", "redis"):
            pack(name, HERE)
