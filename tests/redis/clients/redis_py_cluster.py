"""redis-py in Redis Cluster mode: python redis_py_cluster.py HOST PORT OTHER_PORT PROTOCOL

The two ports are gateways of one cluster, the older one first.
"""
import sys

from redis.cluster import RedisCluster

host, port, other_port, protocol = sys.argv[1], *map(int, sys.argv[2:5])
checks = 0


def same(found, wanted):
    global checks
    checks += 1
    assert found == wanted, f"{found!r} is not {wanted!r}"


def connect(at):
    return RedisCluster(host=host, port=at, protocol=protocol, decode_responses=True)


r, other = connect(port), connect(other_port)
r.flushall()
for client in r, other:
    same([node.port for node in client.get_primaries()], [port])
    same([node.port for node in client.get_replicas()], [other_port])
same(r.cluster_info()["cluster_state"], "ok")
same(len(r.cluster_nodes()), 2)
same(len(r.cluster_shards()), 2)
for key in ["a", "{user}:1", "a{}b", "a{{b}}", "}{", ""]:
    same(r.cluster_keyslot(key), r.keyslot(key))

keys = [f"key:{n}" for n in range(50)]
pipe = r.pipeline()
for key in keys:
    pipe.incr(key)
same(pipe.execute(), [1] * 50)
same(other.mget_nonatomic(keys), ["1"] * 50)
same(sorted(other.scan_iter()), sorted(keys))
same(other.dbsize(target_nodes=RedisCluster.PRIMARIES), 50)
same(r.cluster_countkeysinslot(r.keyslot("key:7")), 1)
same(r.cluster_get_keys_in_slot(r.keyslot("key:7"), 5), ["key:7"])
same([r.hset("h", "f", "v"), other.hgetall("h")], [1, {"f": "v"}])
same(r.eval("return redis.call('incrby', KEYS[1], 2)", 1, "key:1"), 3)
same(r.pipeline(transaction=True).incr("{t}a").incr("{t}b").execute(), [1, 1])
with r.lock("lock", timeout=60):
    same(other.lock("lock").acquire(blocking=False), False)

listener = other.pubsub()
listener.subscribe("news")
same(listener.get_message(timeout=30)["type"], "subscribe")
r.publish("news", "hello")
same(listener.get_message(timeout=30)["data"], "hello")
r.flushall()
print(f"redis-py, cluster mode, RESP{protocol}: {checks} checks")
