"""Clients that are configured for Sentinel: python sentinel.py PROGRAM [IOREDIS_SCRIPT].

It starts its own servers, kills gateways, and cuts one off from its cluster.
"""

import subprocess
import sys

import gateways
import redis
from gateways import World, same, until
from redis.sentinel import MasterNotFoundError, Sentinel


def sentinel(servers, password=None, protocol=2):
    options = {"password": password, "protocol": protocol, "socket_timeout": 20, "decode_responses": True}
    return Sentinel([server.address for server in servers], sentinel_kwargs=options, **options)


def attempt(call, *errors):
    try:
        return call()
    except errors:
        return None


def await_sentinels(server, name, count, password=None):
    client = server.client(password=password)
    until("all gateways are known", lambda: len(client.sentinel_sentinels(name)) == count)


def single_server(world):
    server = world.redis("--workdir", str(world.root / "db"))
    for protocol in 2, 3:
        found = sentinel([server], protocol=protocol)
        same(found.discover_master("mymaster"), server.address)
        same(found.master_for("mymaster").set("k", protocol), True)
        same(found.slave_for("mymaster").get("k"), str(protocol))
        same(attempt(lambda found=found: found.discover_master("other"), MasterNotFoundError), None)


def failover(world, doomed, name, password, protocol):
    """Kills the master, which is the oldest gateway, and returns its successor."""
    survivor = world.gateway()
    await_sentinels(survivor, name, 1, password)
    await_sentinels(doomed, name, 1, password)
    same(sentinel([survivor], password).discover_master(name), doomed.address)
    found = sentinel([doomed, survivor], password, protocol)
    same(found.discover_master(name), doomed.address)
    same(found.discover_slaves(name), [survivor.address])
    master = found.master_for(name)
    same(master.role()[0], "master")
    same(master.set("count", 1), True)
    same(found.slave_for(name).get("count"), "1")
    events = survivor.client(password=password).pubsub(ignore_subscribe_messages=True)
    events.subscribe("+switch-master")
    events.get_message(timeout=gateways.TIMEOUT)

    doomed.kill()
    same(until("a write", lambda: attempt(lambda: master.incr("count"), redis.ConnectionError)), 2)
    same(master.info("server")["tcp_port"], survivor.port)
    message = until("+switch-master", lambda: events.get_message(timeout=1))
    same(message["data"], f"{name} 127.0.0.1 {doomed.port} 127.0.0.1 {survivor.port}")
    same(found.discover_slaves(name), [])
    return survivor


def ioredis(world, doomed, script, name, password):
    survivor = world.gateway()
    await_sentinels(doomed, name, 1, password)
    subprocess.run(["node", script, name, password, str(doomed.port), str(doomed.child.pid)], check=True)
    return survivor


def cut_off(world, gateway, name, password):
    found = sentinel([gateway], password)
    same(found.discover_master(name), gateway.address)
    connection = redis.Connection(*gateway.address, password=password, socket_timeout=gateways.TIMEOUT)
    connection.connect()
    world.link.whole.clear()
    same(attempt(connection.read_response, redis.ConnectionError), None)
    same(attempt(lambda: found.discover_master(name), MasterNotFoundError), None)
    same(gateway.client(password=password).sentinel_get_master_addr_by_name(name), None)
    world.link.whole.set()
    same(until("a master", lambda: attempt(lambda: found.discover_master(name), MasterNotFoundError)), gateway.address)


def main():
    with World(sys.argv[1]) as world:
        single_server(world)
        world.start_cluster()
        survivor = world.gateway()
        survivor = failover(world, survivor, "mymaster", None, 2)
        survivor.client().config_set("nokv-sentinel-master", "jobs", "requirepass", "secret")
        same(attempt(lambda: sentinel([survivor]).discover_master("jobs"), MasterNotFoundError), None)
        survivor = failover(world, survivor, "jobs", "secret", 3)
        if len(sys.argv) > 2:
            survivor = ioredis(world, survivor, sys.argv[2], "jobs", "secret")
        cut_off(world, survivor, "jobs", "secret")
    print(f"Sentinel: {gateways.checks} checks")


main()
