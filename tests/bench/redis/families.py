"""The command families that growth.py measures.

Commands are templates, separated by semicolons. A probe of several commands restores what it changes.

{n}     the size
{i}     counts from 0: the elements of `fill`, the rounds of `churn`, which keeps the size, or the calls of probes
{j}     {i} + {n}
{down}  counts down as {i} counts up
{r}     in a probe, the number of a random element that exists
{k}     in a probe, a random rank
"""

from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class Probe:
    commands: str
    # The complexity that Redis documents, with N the size.
    redis: str = "1"
    # The manual lists a cost in proportion to the size.
    is_listed: bool = False


@dataclass(frozen=True)
class Family:
    fill: str
    churn: str
    probes: Sequence[Probe]
    setup: str = ""
    # Divides the size and the churn of a family whose commands are slow.
    divisor: int = 1


LOG = "log N"
SMALL_READS = [Probe("HSET h f 1; HGETALL h"), Probe("ZADD z 1 m; ZRANGE z 0 -1"), Probe("SCAN 0"), Probe("GET k:{r}")]
MEMBERS = " ".join(f"m{number}" for number in range(40))

FAMILIES = {
    "string": Family(
        "SET k:{i:09} v",
        "DEL k:{i:09}; SET k:{j:09} v",
        [
            Probe("GET k:{r:09}"),
            Probe("SET k:{r:09} w"),
            Probe("INCR counter"),
            Probe("MGET k:{r:09} a b"),
            Probe("RENAME k:{r:09} t; RENAME t k:{r:09}"),
            Probe("SCAN 0"),
            Probe("RANDOMKEY"),
            Probe("DBSIZE"),
            Probe("KEYS *x", "N"),
            Probe("MULTI; SET k:{r:09} w; GET k:{r:09}; EXEC"),
            Probe("EVAL return(redis.call('get',KEYS[1])) 1 k:{r:09}"),
        ],
    ),
    "expiry": Family(
        "SET k:{i:09} v EX 9000",
        "SET k:{i:09} v PX 1; SET k:{j:09} v EX 9000",
        [Probe("EXPIRE k:{r:09} 8000"), Probe("TTL k:{r:09}"), Probe("SET t{i} v PX 1"), Probe("SCAN 0")],
    ),
    "flushdb": Family("SET k:{i} v", "SET a 1; FLUSHDB", [*SMALL_READS, Probe("SET a 1; FLUSHDB", "N")], divisor=5),
    "del": Family(
        "SET k:{i} v", f"SADD s {MEMBERS}; DEL s", [*SMALL_READS, Probe(f"SADD s {MEMBERS}; DEL s")], divisor=5
    ),
    "hash": Family(
        "HSET h f{i:09} v",
        "HDEL h f{i:09}; HSET h f{j:09} v",
        [
            Probe("HGET h f{r:09}"),
            Probe("HDEL h f{r:09}; HSET h f{r:09} v"),
            Probe("HRANDFIELD h"),
            Probe("HSCAN h 0"),
            Probe("HGETALL h", "N"),
        ],
    ),
    "hash-expiry": Family(
        "HSETEX h EX 9000 FIELDS 1 f{i:09} v",
        "HPEXPIRE h 1 FIELDS 1 f{i:09}; HSETEX h EX 9000 FIELDS 1 f{j:09} v",
        [
            Probe("HEXPIRE h 8000 FIELDS 1 f{r:09}"),
            Probe("HTTL h FIELDS 1 f{r:09}"),
            Probe("HLEN h"),
            Probe("HRANDFIELD h"),
        ],
    ),
    "list": Family(
        "RPUSH l e{i}",
        "LPOP l; RPUSH l e{j}",
        [
            Probe("LPOP l; RPUSH l e"),
            Probe("RPOP l; LPUSH l e"),
            Probe("RPUSH l e; LTRIM l 1 -1"),
            Probe("LRANGE l 0 9"),
            Probe("LINDEX l {k}", "N"),
            Probe("LPOS l none", "N"),
        ],
    ),
    "set": Family(
        "SADD s m{i:09}",
        "SPOP s; SADD s m{j:09}",
        [
            Probe("SISMEMBER s m{r:09}"),
            Probe("SPOP s; SADD s p{i}"),
            Probe("SRANDMEMBER s"),
            Probe("SSCAN s 0"),
            Probe("SINTER s few"),
            Probe("SMEMBERS s", "N"),
            Probe("SORT s ALPHA LIMIT 0 1", "N log N"),
        ],
        setup="SADD few a b c",
    ),
    "zset": Family(
        "ZADD z {i} m{i:09}",
        "ZREMRANGEBYSCORE z -inf {i}; ZADD z {j} m{j:09}",
        [
            Probe("ZSCORE z m{r:09}"),
            Probe("ZRANK z m{r:09}", LOG),
            Probe("ZRANGE z {k} {k}", LOG),
            Probe("ZRANGE z -inf +inf BYSCORE LIMIT 0 10", LOG),
            Probe("ZCOUNT z -inf +inf", LOG),
            Probe("ZRANDMEMBER z"),
            Probe("ZPOPMIN z; ZADD z 1e9 p{i}", LOG),
            Probe("ZUNIONSTORE u 1 z", "N log N"),
        ],
    ),
    "zset-min": Family(
        "ZADD z 0 m{i:09}",
        "ZPOPMIN z; ZADD z 0 m{j:09}",
        [Probe("ZPOPMIN z; ZADD z 0 p{i:09}", LOG), Probe("ZRANGE z - + BYLEX LIMIT 0 10", LOG)],
    ),
    "zset-max": Family(
        "ZADD z 0 m{down:09}",
        "ZPOPMAX z; ZADD z 0 l{down:09}",
        [Probe("ZPOPMAX z; ZADD z 0 a{down:09}", LOG), Probe("ZREVRANGE z 0 9", LOG)],
    ),
    "stream": Family(
        "XADD x {i}-1 f v",
        "XADD x MAXLEN {n} {j}-1 f v",
        [
            Probe("XRANGE x - + COUNT 10"),
            Probe("XREVRANGE x + - COUNT 10"),
            Probe("XREAD COUNT 1 STREAMS x {r}"),
            Probe("XINFO STREAM x"),
            Probe("XADD x * f v; XTRIM x MAXLEN {n}"),
        ],
    ),
    "stream-group": Family(
        "XADD x {i}-1 f v; XREADGROUP GROUP g c STREAMS x >",
        "XACK x g {i}-1; XDEL x {i}-1; XADD x {j}-1 f v; XREADGROUP GROUP g c STREAMS x >",
        [
            Probe("XPENDING x g"),
            Probe("XPENDING x g - + 10"),
            Probe("XREADGROUP GROUP g c COUNT 10 STREAMS x 0"),
            Probe("XCLAIM x g c 0 {r}-1", LOG),
            Probe("XAUTOCLAIM x g c 0 0 COUNT 10"),
            Probe("XINFO GROUPS x"),
            Probe("XRANGE x - + COUNT 10"),
        ],
        setup="XGROUP CREATE x g 0 MKSTREAM",
    ),
    "geo": Family(
        "GEOADD g 10.{i} 50.{down} p{i}",
        "ZREM g p{i}; GEOADD g 10.{j} 50.{down} p{j}",
        [Probe("GEOPOS g p{r}"), Probe("GEOSEARCH g FROMMEMBER p{r} BYRADIUS 1 m", LOG)],
    ),
    "bitmap": Family(
        "SETBIT b {j}0 1",
        "SETBIT b 7 1; SETBIT b 7 0",
        [Probe("GETBIT b {k}", is_listed=True), Probe("SETBIT b {k} 1", is_listed=True), Probe("BITCOUNT b", "N")],
        divisor=5,
    ),
    "hyperloglog": Family("PFADD p e{i}", "PFADD p e{j}", [Probe("PFADD p n{i}"), Probe("PFCOUNT p")], divisor=5),
    "bloom": Family(
        "BF.ADD b e{i}",
        "BF.ADD b e0",
        [Probe("BF.EXISTS b e{k}"), Probe("BF.ADD b n{i}")],
        setup="BF.RESERVE b 0.01 {n}0",
    ),
    "json": Family(
        "JSON.SET j $.f{i} 1",
        "JSON.DEL j $.f{i}; JSON.SET j $.f{j} 1",
        [
            Probe("JSON.GET j $.f{r}", is_listed=True),
            Probe("JSON.NUMINCRBY j $.f{r} 1", is_listed=True),
            Probe("COPY j t REPLACE; JSON.DEL t $.*", "N"),
        ],
        setup="JSON.SET j $ {{}}",
        divisor=25,
    ),
}
