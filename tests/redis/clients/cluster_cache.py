"""maxmemory and CLIENT TRACKING through several gateways: python cluster_cache.py PROGRAM."""

import sys
import threading
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "support/python"))

import gateways
import redis
from gateways import World, same, until
from resp import TextClient

VALUE = "x" * 1000
LIMIT = 200_000
NO_ROOM = "command not allowed when used memory > 'maxmemory'."


class Raw(TextClient):
    """A connection that shows replies and pushes in the order of their arrival."""

    def __init__(self, gateway, *commands):
        super().__init__(gateway.port, gateways.TIMEOUT)
        for command in commands:
            self.ask(command)

    def ask(self, command):
        self.socket.sendall(command.encode() + b"\r\n")
        return self.read()

    def expect(self, *keys):
        same(self.read(), ["invalidate", list(keys) or None])


def tracker(gateway, options=""):
    return Raw(gateway, "HELLO 3", f"CLIENT TRACKING ON {options}")


def tracking_modes(world, one, two):
    """Invalidations arrive in commit order, so one that must not come would come before the next expected one."""
    writer, neighbour, cache = two.client(), one.client(), tracker(one)
    for write in (
        lambda: writer.set("k", 1),
        lambda: writer.eval("redis.call('incr', 'k')", 0),
        lambda: neighbour.incr("k"),
        lambda: world.command("set", "k", "4"),
        lambda: writer.delete("k"),
    ):
        cache.ask("GET k")
        write()
        cache.expect("k")
    writer.hset("h", "f", 1)
    same(cache.ask("HGET h f"), "1")
    writer.hset("h", "f", 2)
    cache.expect("h")
    same([cache.ask("GET k"), cache.ask("SET k 1")], [None, "OK"])
    cache.expect("k")

    for options, prepare in ("OPTIN", "CLIENT CACHING YES"), ("OPTOUT", "CLIENT CACHING NO"):
        cache = tracker(one, options)
        same([cache.ask(f"{prepare}\nGET OPTIN\nGET OPTOUT"), cache.read(), cache.read()], ["OK", None, None])
        writer.set("OPTOUT" if options == "OPTIN" else "OPTIN", 1)
        writer.set(options, 1)
        writer.delete("OPTIN", "OPTOUT")
        cache.expect(options)

    for options in "NOLOOP", "NOLOOP BCAST PREFIX p:":
        cache = tracker(one, options)
        cache.ask("MGET p:own p:other")
        same(cache.ask("SET p:own 1"), "OK")
        writer.set("unrelated", 1)
        writer.set("p:other", 1)
        cache.expect("p:other")

    listener = Raw(one)
    cache = Raw(one, f"CLIENT TRACKING ON REDIRECT {listener.ask('CLIENT ID')}", "SELECT 3", "GET k")
    listener.ask("SUBSCRIBE __redis__:invalidate")
    two.client(db=3).set("k", 1)
    same(listener.read(), ["message", "__redis__:invalidate", ["k"]])

    cache = tracker(one)
    writer.swapdb(1, 2)
    cache.expect()
    writer.flushall()
    cache.expect()


def tracking_failures(world, one):
    # The gateway that set the expiry deletes nothing.
    doomed, cache = world.gateway(), tracker(one)
    doomed.client().set("e", 1, px=2000)
    if cache.ask("GET e"):
        doomed.kill()
        cache.expect("e")
    doomed.kill()
    same(cache.ask("GET e"), None)

    world.link.whole.clear()
    cache.expect()
    world.link.whole.set()
    cache.expect()


def no_cache_stays_stale(one, two):
    """A client that reads again after each invalidation must reach the last value, despite any race."""
    for options in "", "BCAST":
        writer, last = two.client(), 300
        writer.set("n", 0)
        cache = tracker(one, options)
        thread = threading.Thread(target=lambda writer=writer, last=last: [writer.incr("n") for _ in range(last)])
        thread.start()
        while True:
            reply = cache.ask("GET n")
            while isinstance(reply, list):
                reply = cache.read()
            if int(reply) == last:
                break
            same(cache.read()[0], "invalidate")
        thread.join()


def used(client):
    return client.info("memory")["used_memory"]


def refusal(call):
    try:
        call()
    except redis.ResponseError as error:
        return str(error)
    return ""


def fill(client, prefix, count, **options):
    pipeline = client.pipeline(transaction=False)
    for n in range(count):
        pipeline.set(f"{prefix}:{n:03}", VALUE, **options)
    pipeline.execute()


def alive(client, prefix):
    return len(client.keys(f"{prefix}:*"))


def sizes_and_refusals(world, one, two):
    a, b = one.client(), two.client()
    embedded = world.redis("--workdir", str(world.root / "db")).client()
    for client in a, embedded:
        client.flushall()
        client.hset("before", mapping={"f": VALUE})
        client.config_set("maxmemory", LIMIT)
        until("the first scan", lambda client=client: 1000 < used(client) < 2000)
        client.rpush("list", *range(100))
        client.zadd("zset", {"a": 1, "b": 2})
        client.set("string", VALUE)
        client.move("string", 5)
        client.rename("list", "renamed")
        client.hdel("before", "f")
    same(b.config_get("maxmemory"), {"maxmemory": str(LIMIT)})
    until("the size of an embedded server", lambda: used(a) == used(b) == used(embedded))

    same(refusal(lambda: fill(a, "k", 400)).endswith(NO_ROOM), True)
    until("a size near the limit", lambda: LIMIT < used(b) < LIMIT * 1.05)
    for client in a, b:
        same(refusal(lambda client=client: client.set("more", 1)), NO_ROOM)
        same(NO_ROOM in refusal(client.pipeline().set("more", 1).execute), True)
        same(NO_ROOM in refusal(lambda client=client: client.eval("redis.call('set', KEYS[1], 1)", 1, "more")), True)
        same(client.eval("return redis.call('get', KEYS[1])", 1, "k:000"), VALUE)
    a.config_set("maxmemory-policy", "volatile-lru")
    same(refusal(lambda: b.set("more", 1)), NO_ROOM)
    same(a.delete(*(f"k:{n:03}" for n in range(20))), 20)
    same(b.set("more", 1), True)


def policies(one, two):
    a, b = one.client(), two.client()
    for scope in "allkeys", "volatile":
        for kind in "random", "lru", "lfu", "lrm", *(["ttl"] if scope == "volatile" else []):
            a.flushall()
            a.config_set("maxmemory", 10 * LIMIT, "maxmemory-policy", f"{scope}-{kind}", "lfu-log-factor", 0)
            before = b.info("stats")["evicted_keys"]
            fill(a, "plain", 40)
            fill(a, "cold", 200, ex=1000)
            # Recency has a resolution of 64 ms.
            until("time passes", lambda: a.pttl("cold:199") < 999_700)
            for client, prefix in (a, "a"), (b, "b"):
                fill(client, prefix, 20, ex=2000)
                for _ in range(3):
                    client.mget([f"{prefix}:{n:03}" for n in range(20)])
            if kind == "lrm":
                a.mget([f"cold:{n:03}" for n in range(200)])
            b.config_set("maxmemory", LIMIT)
            until(f"{scope}-{kind} evicts", lambda: 0.9 * LIMIT < used(a) <= LIMIT)
            until("evicted_keys", lambda n=before: b.info("stats")["evicted_keys"] - n == 280 - a.dbsize())
            if scope == "volatile":
                same(alive(a, "plain"), 40)
            if kind != "random":
                same((kind, alive(a, "a"), alive(a, "b")), (kind, 20, 20))


def a_replica_evicts_nothing(world, one, two):
    server = world.redis("--workdir", str(world.root / "master"))
    master, a, b = server.client(), one.client(), two.client()
    a.flushall()
    a.config_set("maxmemory-policy", "allkeys-random")
    fill(master, "copied", 300)
    a.replicaof(*server.address)
    until("the full sync", lambda: b.info("replication").get("master_link_status") == "up")
    fill(master, "streamed", 100)
    until("all keys count", lambda: used(b) > 400 * len(VALUE))
    cache = tracker(two)
    same(cache.ask("GET k"), None)
    master.set("k", 1)
    cache.expect("k")
    same(b.dbsize(), 401)
    a.replicaof("NO", "ONE")
    until("the new master evicts", lambda: used(b) <= LIMIT)


def eviction_outlives_gateways(world, one, two):
    a = one.client()
    a.flushall()
    a.config_set("maxmemory-policy", "allkeys-lru", "notify-keyspace-events", "Ee")
    a.hset("old", mapping={str(n): VALUE for n in range(50)})
    third = world.gateway()
    cache, events = tracker(third), Raw(third, "SUBSCRIBE __keyevent@0__:evicted")
    same(cache.ask("HLEN old"), 50)
    fill(a, "first", 600)
    cache.expect("old")
    until("an event", lambda: events.read()[2] == "old")
    one.kill()
    two.kill()
    c = third.client()
    fill(c, "second", 600)
    until("the survivor evicts", lambda: 0.9 * LIMIT < used(c) == sum(len(k) + 1032 for k in c.keys()) <= LIMIT)


def main():
    with World(sys.argv[1]) as world:
        world.start_cluster()
        one, two = world.gateway(), world.gateway()
        world.command("cluster", "split", "k")
        tracking_modes(world, one, two)
        no_cache_stays_stale(one, two)
        tracking_failures(world, one)
        sizes_and_refusals(world, one, two)
        policies(one, two)
        a_replica_evicts_nothing(world, one, two)
        eviction_outlives_gateways(world, one, two)
    print(f"maxmemory and CLIENT TRACKING on a cluster: {gateways.checks} checks")


main()
