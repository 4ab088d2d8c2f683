"""Django's cache on its own backend for Redis."""

import sys

import django
from django.conf import settings

settings.configure(CACHES={"default": {
    "BACKEND": "django.core.cache.backends.redis.RedisCache",
    "LOCATION": f"redis://127.0.0.1:{sys.argv[1]}",
}})
django.setup()
from django.core.cache import cache  # noqa: E402 (needs the settings)

cache.set("page", {"title": "Überschrift", "visits": [1, 2, 3]}, timeout=1000)
cache.set("forever", b"\x00\xff", timeout=None)
cache.set("count", 1)
cache.set("gone", 1, timeout=0)
assert cache.add("count", 5) is False
assert cache.incr("count", 41) == 42
cache.set_many({f"many:{i}": i for i in range(500)}, timeout=1000)

print("kill", flush=True)
sys.stdin.readline()

# The first use may meet the connection that died.
try:
    cache.get("page")
except Exception:  # noqa: BLE001
    pass
assert cache.get("page") == {"title": "Überschrift", "visits": [1, 2, 3]}
assert cache.get("forever") == b"\x00\xff"
assert cache.get("count") == 42
assert cache.get("gone", "nothing") == "nothing"
assert cache.get_many([f"many:{i}" for i in range(500)]) == {f"many:{i}": i for i in range(500)}
assert cache.touch("page", 2000) and cache.delete("page") and cache.get("page") is None
assert cache.get_or_set("made", lambda: "new") == "new"
cache.clear()
assert cache.get("forever") is None
print("500 entries and their counters kept")
