"""Sessions as Spring keeps them: a hash for each, an index by time, an event when one expires."""

import sys
import time

import redis

client = redis.Redis(port=int(sys.argv[1]), decode_responses=True)


def save(number, seconds):
    key = f"spring:session:sessions:{number}"
    pipe = client.pipeline()
    pipe.hset(key, mapping={"creationTime": 1, "maxInactiveInterval": seconds, "sessionAttr:user": f"user {number}"})
    pipe.expire(key, seconds + 300)
    pipe.sadd("spring:session:expirations:1", f"expires:{number}")
    pipe.setex(f"spring:session:sessions:expires:{number}", seconds, "")
    pipe.execute()


client.config_set("notify-keyspace-events", "Egx")
for number in range(100):
    save(number, 1000)
save("short", 1)

print("kill", flush=True)
sys.stdin.readline()

client = redis.Redis(port=int(sys.argv[1]), decode_responses=True)
client.config_set("notify-keyspace-events", "Egx")
events = client.pubsub()
events.psubscribe("__keyevent@*__:expired")
save("brief", 1)
gone, until = set(), time.monotonic() + 20
while "brief" not in gone and time.monotonic() < until:
    event = events.get_message(timeout=1)
    if event and event["type"] == "pmessage":
        gone.add(event["data"].rsplit(":", 1)[-1])
assert "brief" in gone, gone
for number in range(100):
    key = f"spring:session:sessions:{number}"
    assert client.hget(key, "sessionAttr:user") == f"user {number}"
    assert 1200 < client.ttl(key) <= 1300, client.ttl(key)
assert client.exists("spring:session:sessions:expires:short") == 0
assert client.hgetall("spring:session:sessions:short")["sessionAttr:user"] == "user short"
assert client.scard("spring:session:expirations:1") == 102
print("102 sessions, two expired")
