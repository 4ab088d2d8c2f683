"""Locks of redis-py: only one of many holds it, also over the death of the server."""

import sys
import threading

import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

client = redis.Redis(
    port=int(sys.argv[1]), retry=Retry(ConstantBackoff(0.05), 100), retry_on_error=[redis.ConnectionError]
)
inside, worst, turns = [], [0], [0]


def take_turns(times):
    for _ in range(times):
        with client.lock("lock", timeout=30, sleep=0.002):
            inside.append(1)
            worst[0] = max(worst[0], len(inside))
            turns[0] += 1
            inside.pop()


def all_at_once():
    threads = [threading.Thread(target=take_turns, args=(25,)) for _ in range(4)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]


all_at_once()
held = client.lock("held", timeout=100)
assert held.acquire(blocking=False)

print("kill", flush=True)
sys.stdin.readline()

assert not client.lock("held").acquire(blocking=False), "the lock went with the server"
assert held.extend(100) and held.owned()
held.release()
try:
    held.release()
    raise SystemExit("a lock was given back twice")
except redis.exceptions.LockError:
    pass
all_at_once()
assert worst[0] == 1, f"{worst[0]} held the lock at once"
assert turns[0] == 200, turns
print("200 turns, never two at once; a held lock outlived the server")
