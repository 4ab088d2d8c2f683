"""The shapes that ranking.py measures: every command, with its usual options.

A shape is a line of commands, separated by semicolons. It restores what it changes. Its templates take:

{a} {b}  two keys of the group; as collections they share half of their elements
{t}      a key for results
{n}      the size: elements, or hundreds of bytes of a string
{k}      a random number below {n}; in `fill`, each such number in turn
{j}      {k} + {n} / 2
{i}      counts the calls, from above {n}
{byte} {bit}  a random offset in a string
{text}   a whole string
{dump}   the reply to DUMP {a}
{script} {sha}  SCRIPT, and its SHA-1
"""

from dataclasses import dataclass


@dataclass(frozen=True)
class Group:
    setup: str
    fill: str
    shapes: str


SCRIPT = "return(redis.call('get',KEYS[1]))"
LIBRARY = (
    "#!lua name=bench\nredis.register_function{function_name='read', flags={'no-writes'}, "
    "callback=function(keys) return redis.call('get', keys[1]) end}"
)

# Administration, replication and the end of a connection. No application repeats them.
UNMEASURED = set(
    """acl asking auth bgrewriteaof bgsave cluster debug failover function latency lolwut migrate module monitor
    pfdebug pfselftest psync quit readonly readwrite replconf replicaof reset save sentinel shutdown slaveof swapdb
    sync wait waitaof bf.debug bf.loadchunk flushall""".split()
)

GROUPS = {
    "connection": Group(
        "",
        "",
        """PING
        ECHO x
        TIME
        SELECT 0
        HELLO 2
        ROLE
        INFO
        INFO memory
        LASTSAVE
        CLIENT SETNAME x; CLIENT GETNAME; CLIENT ID
        CLIENT LIST
        COMMAND INFO get
        CONFIG GET maxmemory
        SLOWLOG LEN
        PUBLISH c m
        SPUBLISH c m
        PUBSUB NUMSUB c
        SUBSCRIBE c; UNSUBSCRIBE c
        PSUBSCRIBE c*; PUNSUBSCRIBE c*
        SSUBSCRIBE c; SUNSUBSCRIBE c""",
    ),
    "key": Group(
        "",
        "SET {a}:{k} {k} EX 90000",
        """EXISTS {a}:{k}
        EVAL {script} 1 {a}:{k}
        EVAL_RO {script} 1 {a}:{k}
        EVALSHA {sha} 1 {a}:{k}
        EVALSHA_RO {sha} 1 {a}:{k}
        SCRIPT EXISTS {sha}
        FCALL read 1 {a}:{k}
        FCALL_RO read 1 {a}:{k}
        TYPE {a}:{k}
        TOUCH {a}:{k}
        TTL {a}:{k}
        PTTL {a}:{k}
        EXPIRETIME {a}:{k}
        PEXPIRETIME {a}:{k}
        OBJECT ENCODING {a}:{k}
        MEMORY USAGE {a}:{k}
        MGET {a}:{k} {a}:{j} {t}
        DBSIZE
        RANDOMKEY
        SCAN 0 COUNT 100
        SCAN 0 MATCH {a}:1* COUNT 100
        SCAN 0 TYPE hash COUNT 100
        KEYS {a}:{k}*
        EXPIRE {a}:{k} 90000 GT
        PEXPIRE {a}:{k} 90000000
        EXPIREAT {a}:{k} 4000000000
        PERSIST {a}:{k}; PEXPIREAT {a}:{k} 4000000000000
        RENAME {a}:{k} {t}; RENAMENX {t} {a}:{k}
        SET {t} v; MOVE {t} 1; SELECT 1; DEL {t}; SELECT 0
        SELECT 2; SET {t} v; FLUSHDB; SELECT 0
        SETNX {t} v; UNLINK {t}
        MSETNX {t} v; GETDEL {t}
        SET {t} v; DELEX {t} IFEQ v
        SET {t} v; DELIFEQ {t} v
        SET {a}:{k} 1 XX KEEPTTL GET
        SETEX {a}:{k} 90000 1
        PSETEX {a}:{k} 90000000 1
        GETSET {a}:{k} 1
        MSET {a}:{k} 1 {t} 1
        MSETEX 2 {a}:{k} 1 {t} 1 EX 90000
        INCR {a}:{k}; DECR {a}:{k}
        INCRBY {a}:{k} 5; DECRBY {a}:{k} 5
        INCREX {a}:{k}
        INCRBYFLOAT {t} 0.5
        WATCH {a}:{k}; MULTI; INCR {a}:{k}; EXEC
        WATCH {a}:{k}; UNWATCH; MULTI; DISCARD""",
    ),
    "string": Group(
        "SET {a} {text}; SET {b} {text}; SET {a}:short abcdefgh{n}; SET {b}:short badcfehg{n}",
        "",
        """GET {a}
        STRLEN {a}
        DIGEST {a}
        GETRANGE {a} {byte} {byte}
        SUBSTR {a} 0 99
        GETBIT {a} {bit}
        BITCOUNT {a}
        BITCOUNT {a} {bit} {bit} BIT
        BITPOS {a} 1 {byte}
        BITFIELD_RO {a} GET u8 {bit}
        LCS {a}:short {b}:short IDX
        DUMP {a}
        BITOP AND {t} {a} {b}
        COPY {a} {t} REPLACE
        SET {t} {text}
        GETEX {a} EX 90000
        SETBIT {b} {bit} 1
        SETRANGE {b} {byte} x
        BITFIELD {b} INCRBY u8 {bit} 1
        APPEND {b} x
        GET {b}
        BITCOUNT {b}""",
    ),
    "hash": Group(
        "",
        "HSET {a} f{k} {k}; HSET {b} f{k} {k}",
        """HGET {a} f{k}
        HMGET {a} f{k} f{j} none
        HEXISTS {a} f{k}
        HSTRLEN {a} f{k}
        HLEN {a}
        HGETALL {a}
        HKEYS {a}
        HVALS {a}
        HSCAN {a} 0 COUNT 100
        HSCAN {a} 0 MATCH f1* COUNT 100 NOVALUES
        HRANDFIELD {a}
        HRANDFIELD {a} 10 WITHVALUES
        DUMP {a}
        COPY {a} {t} REPLACE
        HSET {a} f{k} 1
        HMSET {a} f{k} 1 f0 1
        HINCRBY {a} f{k} 1
        HINCRBYFLOAT {a} f{k} 1
        HDEL {a} f{k}; HSETNX {a} f{k} 1
        HEXPIRE {b} 90000 FIELDS 1 f{k}
        HPEXPIRE {b} 90000000 FIELDS 1 f{k}
        HEXPIREAT {b} 4000000000 FIELDS 1 f{k}
        HPERSIST {b} FIELDS 1 f{k}; HPEXPIREAT {b} 4000000000000 FIELDS 1 f{k}
        HTTL {b} FIELDS 1 f{k}
        HPTTL {b} FIELDS 1 f{k}
        HEXPIRETIME {b} FIELDS 1 f{k}
        HPEXPIRETIME {b} FIELDS 1 f{k}
        HGETEX {b} EX 90000 FIELDS 1 f{k}
        HGETDEL {b} FIELDS 1 f{k}; HSETEX {b} EX 90000 FIELDS 1 f{k} 1""",
    ),
    "list": Group(
        "",
        "RPUSH {a} {k}; RPUSH {b} {k}",
        """LLEN {a}
        LINDEX {a} {k}
        LRANGE {a} 0 9
        LRANGE {a} 0 -1
        LPOS {a} {k}
        LPOS {a} {k} RANK -1 COUNT 0
        SORT_RO {a} LIMIT 0 10
        SORT {a} DESC STORE {t}
        LSET {a} {k} {k}
        LINSERT {a} BEFORE {k} x; LREM {a} 1 x
        LPUSH {b} x; RPOP {b}
        RPUSH {b} x; LPOP {b}
        LPUSHX {b} x y; BRPOP {b} 1; BLPOP {b} 1
        RPUSHX {b} x y; LMPOP 1 {b} LEFT COUNT 2
        RPUSH {b} x; BLMPOP 1 1 {b} LEFT
        RPUSH {b} x; LTRIM {b} 1 -1
        RPOPLPUSH {b} {b}
        BRPOPLPUSH {b} {b} 1
        LMOVE {b} {b} LEFT RIGHT
        BLMOVE {b} {b} LEFT RIGHT 1""",
    ),
    "set": Group(
        "",
        "SADD {a} m{k}; SADD {b} m{j}",
        """SCARD {a}
        SISMEMBER {a} m{k}
        SMISMEMBER {a} m{k} m{j} none
        SMEMBERS {a}
        SSCAN {a} 0 COUNT 100
        SRANDMEMBER {a}
        SRANDMEMBER {a} 10
        SINTER {a} {b}
        SINTERCARD 2 {a} {b} LIMIT 10
        SUNION {a} {b}
        SDIFF {a} {b}
        SORT {a} ALPHA LIMIT 0 10
        SINTERSTORE {t} {a} {b}
        SUNIONSTORE {t} {a} {b}
        SDIFFSTORE {t} {a} {b}
        SREM {a} m{k}; SADD {a} m{k}
        SMOVE {a} {t} m{k}; SMOVE {t} {a} m{k}
        SPOP {b}; SADD {b} p{i}""",
    ),
    "zset": Group(
        "",
        "ZADD {a} {k} m{k}; ZADD {b} 0 m{j}",
        """ZCARD {a}
        ZSCORE {a} m{k}
        ZMSCORE {a} m{k} m{j} none
        ZRANK {a} m{k}
        ZREVRANK {a} m{k} WITHSCORE
        ZCOUNT {a} {k} +inf
        ZLEXCOUNT {b} [m{j} +
        ZRANGE {a} {k} {k}
        ZRANGE {a} 0 -1 WITHSCORES
        ZRANGE {a} -inf +inf BYSCORE LIMIT {k} 10
        ZREVRANGE {a} 0 9 WITHSCORES
        ZRANGEBYSCORE {a} {k} +inf LIMIT 0 10
        ZREVRANGEBYSCORE {a} {k} -inf LIMIT 0 10
        ZRANGEBYLEX {b} [m{j} + LIMIT 0 10
        ZREVRANGEBYLEX {b} [m{j} - LIMIT 0 10
        ZSCAN {a} 0 COUNT 100
        ZRANDMEMBER {a}
        ZRANDMEMBER {a} 10 WITHSCORES
        ZINTER 2 {a} {b}
        ZINTERCARD 2 {a} {b}
        ZUNION 2 {a} {b} WEIGHTS 1 2 WITHSCORES
        ZDIFF 2 {a} {b}
        ZINTERSTORE {t} 2 {a} {b}
        ZUNIONSTORE {t} 2 {a} {b} AGGREGATE MAX
        ZDIFFSTORE {t} 2 {a} {b}
        ZRANGESTORE {t} {a} 0 9
        ZREM {a} m{k}; ZADD {a} {k} m{k}
        ZREMRANGEBYSCORE {a} {k} {k}; ZADD {a} {k} m{k}
        ZREMRANGEBYRANK {a} {k} {k}; ZADD {a} {k} m{k}
        ZREMRANGEBYLEX {b} [m{j} [m{j}; ZADD {b} 0 m{j}
        ZADD {a} GT CH {i} m{k}
        ZINCRBY {a} {n} m{k}; ZREVRANGE {a} 0 99
        ZADD {b} {i} p{i}; ZPOPMIN {b}
        ZADD {b} {i} p{i}; ZPOPMAX {b}
        ZADD {b} {i} p{i}; BZPOPMIN {b} 1
        ZADD {b} {i} p{i}; BZPOPMAX {b} 1
        ZADD {b} {i} p{i}; ZMPOP 1 {b} MIN
        ZADD {b} {i} p{i}; BZMPOP 1 1 {b} MIN""",
    ),
    "stream": Group(
        "XGROUP CREATE {a} g 0 MKSTREAM; XGROUP CREATE {b} g 0 MKSTREAM",
        "XADD {a} {k}-1 f v; XREADGROUP GROUP g c STREAMS {a} >; XADD {b} {k}-1 f v",
        """XLEN {a}
        XRANGE {a} {k} + COUNT 10
        XRANGE {a} - +
        XREVRANGE {a} + - COUNT 10
        XREAD COUNT 10 STREAMS {a} {k}
        XINFO STREAM {a}
        XINFO GROUPS {a}
        XINFO CONSUMERS {a} g
        XPENDING {a} g
        XPENDING {a} g IDLE 90000000 - + 10
        XREADGROUP GROUP g c COUNT 10 STREAMS {a} 0
        XCLAIM {a} g c 0 {k}-1
        XAUTOCLAIM {a} g c 0 {k} COUNT 10
        XNACK {a} g FAIL IDS 1 {k}-1; XCLAIM {a} g c 0 {k}-1
        XGROUP CREATECONSUMER {a} g d; XGROUP DELCONSUMER {a} g d
        XCFGSET {a} IDMP-DURATION 100
        XIDMPRECORD {a} producer id{k} {k}-1
        XADD {b} MAXLEN {n} {i}-1 f v
        XADD {b} MAXLEN ~ {n} {i}-1 f v
        XADD {b} {i}-1 f v; XTRIM {b} MAXLEN {n}
        XADD {b} {i}-1 f v; XDEL {b} {i}-1
        XADD {b} {i}-1 f v; XDELEX {b} IDS 1 {i}-1
        XSETID {b} {i}-1
        XADD {a} {i}-1 f v; XREADGROUP GROUP g c STREAMS {a} >; XACK {a} g {i}-1
        XADD {a} {i}-1 f v; XREADGROUP GROUP g c STREAMS {a} >; XACKDEL {a} g IDS 1 {i}-1""",
    ),
    "geo": Group(
        "",
        "GEOADD {a} 13.{k} 52.{j} p{k}",
        """GEOPOS {a} p{k}
        GEOHASH {a} p{k}
        GEODIST {a} p{k} p0
        GEOSEARCH {a} FROMMEMBER p{k} BYRADIUS 1 km ASC COUNT 10
        GEOSEARCH {a} FROMLONLAT 13.{k} 52.{j} BYBOX 2 2 km WITHDIST
        GEORADIUS {a} 13.{k} 52.{j} 1 km
        GEORADIUS_RO {a} 13.{k} 52.{j} 1 km
        GEORADIUSBYMEMBER {a} p{k} 1 km
        GEORADIUSBYMEMBER_RO {a} p{k} 1 km
        GEOSEARCHSTORE {t} {a} FROMMEMBER p{k} BYRADIUS 1 km
        GEOADD {a} 13.{i} 52.{j} p{k}""",
    ),
    "hyperloglog": Group(
        "",
        "PFADD {a} e{k}; PFADD {b} e{j}",
        """PFCOUNT {a}
        PFCOUNT {a} {b}
        PFMERGE {t} {a} {b}
        PFADD {a} e{k}
        PFADD {b} n{i}""",
    ),
    "bloom": Group(
        "BF.RESERVE {a} 0.01 {n}0",
        "BF.ADD {a} e{k}",
        """BF.EXISTS {a} e{k}
        BF.MEXISTS {a} e{k} e{j} none
        BF.CARD {a}
        BF.INFO {a}
        BF.SCANDUMP {a} 0
        BF.ADD {a} n{i}
        BF.MADD {a} n{i} e{k}
        BF.INSERT {a} ITEMS n{i}
        BF.RESERVE {t} 0.01 {n}; DEL {t}""",
    ),
    "json": Group(
        'JSON.SET {a} $ {{"number":1,"flag":true,"text":"","list":[1],"items":[]}}',
        "JSON.ARRAPPEND {a} $.items {k}",
        """JSON.GET {a}
        JSON.GET {a} $.number
        JSON.MGET {a} {b} $.number
        JSON.RESP {a} $.list
        JSON.TYPE {a} $.number
        JSON.OBJKEYS {a} $
        JSON.OBJLEN {a} $
        JSON.STRLEN {a} $.text
        JSON.ARRLEN {a} $.items
        JSON.ARRINDEX {a} $.items {k}
        JSON.DEBUG MEMORY {a}
        JSON.NUMINCRBY {a} $.number 1
        JSON.NUMMULTBY {a} $.number 1
        JSON.NUMPOWBY {a} $.number 1
        JSON.TOGGLE {a} $.flag
        JSON.STRAPPEND {a} $.text "x"; JSON.SET {a} $.text ""
        JSON.ARRAPPEND {a} $.list 1; JSON.ARRPOP {a} $.list
        JSON.ARRINSERT {a} $.list 0 1; JSON.ARRTRIM {a} $.list 0 0
        JSON.MERGE {a} $ {{"new":1}}; JSON.DEL {a} $.new
        JSON.MSET {a} $.new [1]; JSON.CLEAR {a} $.new; JSON.FORGET {a} $.new""",
    ),
    "dump": Group("", "SADD {a} m{k}", "RESTORE {t} 0 {dump} REPLACE"),
}
