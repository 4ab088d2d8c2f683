"""Random data commands, drawn from templates.

    template := command { ";" command }
    command  := word { " " word }
    word     := text | "{" name "}"              a value: see `Generator.value`
              | "(" command { "|" command } ")"  one of these
              | "[" command { "|" command } "]"  one of these, or nothing
              | "+" word                         one to four times

Each key name belongs to a type, and `{k}` is a key of any ordinary type. No reply may depend on chance or timing:
expiries are far away or long past, and random picks take all members or the only one.
"""

import functools
import random
import re
from typing import Any

Command = list[bytes]

EXPIRY = "EX {seconds}|PX {ms}|EXAT {at}|PXAT {atms}"
FIELDS = "(FIELDS 1 {m}|FIELDS 2 {m} {m}|FIELDS 3 {m} {m} {m})"
PAIRS = "(FIELDS 1 {m} {v}|FIELDS 2 {m} {v} {m} {by})"
IDS = "(IDS 1 {id}|IDS 2 {id} {id}|IDS 3 {id} {id} {id})"
REFERENCES = "[KEEPREF|DELREF|ACKED]"
COMBINED = "(1 {z} [WEIGHTS {f}]|2 {z} ({z}|{t}) [WEIGHTS {f} {f}]) [AGGREGATE (SUM|MIN|MAX|COUNT)]"
AREA = "(FROMMEMBER {m}|FROMLONLAT {lon} {lat}) (BYRADIUS {far} {unit}|BYBOX {far} {far} {unit})"
POLYGON = "BYPOLYGON (3|4 {lon} {lat}|5 {lon} {lat} {lon} {lat}) {lon} {lat} {lon} {lat} {lon} {lat}"
SHOWN = "[WITHCOORD] [WITHDIST] [WITHHASH] (ASC|DESC) [COUNT {c}]"
# The stream's last ID is in the future, so the IDs that it generates do not depend on the clock.
AUTO = "XADD auto 9000000000000-1 f v ; "

REDIS = {
    "strings": f"""
        SET {{s}} {{v}} [NX|XX|IFEQ {{v}}|IFNE {{v}}|IFDEQ {{digest}}|IFDNE {{digest}}] [GET] [{EXPIRY}|KEEPTTL]
        SET {{s}} ({{v}}|{{by}}|2)
        GET ({{s}}|{{k}})
        GETSET {{s}} {{v}}
        GETDEL {{s}}
        GETEX {{s}} [{EXPIRY}|PERSIST]
        SETNX {{s}} {{v}}
        SETEX {{s}} (-1|0|x|{{seconds}}) {{v}}
        PSETEX {{s}} {{ms}} {{v}}
        (MSET|MSETNX) +({{s}} {{v}})
        MSETEX (1|2 {{s}} {{v}}) {{s}} {{v}} [NX|XX] [{EXPIRY}|KEEPTTL]
        MGET +{{k}}
        DELEX {{s}} [IFEQ {{v}}|IFNE {{v}}|IFDEQ {{digest}}|IFDNE {{digest}}]
        DIGEST {{s}}
        APPEND {{s}} {{v}}
        STRLEN ({{s}}|{{k}})
        (GETRANGE|SUBSTR) {{s}} {{i}} {{i}}
        SETRANGE {{s}} ({{n}}|39) {{v}}
        (INCR|DECR) {{s}}
        (INCRBY|DECRBY) {{s}} {{by}}
        INCRBYFLOAT {{s}} ({{by}}|{{f}})
        INCREX {{s}} [BYINT {{by}}] [SATURATE] [LBOUND {{by}}] [UBOUND {{by}}] [({EXPIRY}) [ENX]|PERSIST]
        INCREX {{s}} BYFLOAT {{f}} [SATURATE] [LBOUND {{f}}] [UBOUND {{f}}] [({EXPIRY}) [ENX]|PERSIST]
        LCS {{s}} {{s}} [LEN|IDX [MINMATCHLEN {{n}}] [WITHMATCHLEN]]
    """,
    "bitmaps": """
        SET {s} {v}
        SETBIT {s} {bit} (0|1)
        GETBIT {s} {bit}
        BITCOUNT {s} [{i} {i} [BYTE|BIT]]
        BITPOS {s} (0|1) [{i} [{i} [BYTE|BIT]]]
        BITOP (AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE) {s} +{s}
        BITFIELD {s} +(GET {type} {bit}|SET {type} {bit} {by}|INCRBY {type} {bit} {by}|OVERFLOW (WRAP|SAT|FAIL))
        BITFIELD_RO {s} +(GET {type} {bit})
    """,
    "keys": """
        (SET {s} {v}|RPUSH {l} +{n}|SADD {t} +{n}|HSET {h} {m} {v}|ZADD {z} {n} {m})
        (DEL|UNLINK|EXISTS|TOUCH) +{k}
        (TYPE|PERSIST|TTL|PTTL|EXPIRETIME|PEXPIRETIME) {k}
        KEYS {glob}
        SCAN 0 COUNT 1000 [MATCH {glob}] [TYPE (string|hash|zset|stream)]
        (RENAME|RENAMENX) {k} {k}
        COPY {k} {k} [DB (0|1)] [REPLACE]
        MOVE {k} 1
        (EXPIRE {k} ({seconds}|-1|0|x)|PEXPIRE {k} {ms}|EXPIREAT {k} {at}|PEXPIREAT {k} {atms}) [NX|XX|GT|LT]
        DBSIZE
        (SORT|SORT_RO) ({l}|{t}|{z}) [LIMIT {i} {i}] [ASC|DESC] [ALPHA] [GET # GET s* GET h*->m1]
        SORT ({l}|{z}) [BY nosort] [DESC] ALPHA STORE {l}
        SORT {t} ALPHA [DESC] STORE {l}
        (SORT|SORT_RO) ({l}|{z}) BY (nosort|{m}) [GET #]
        (PING|ECHO {v}|SELECT 99|GET|HSET {h} {m}|NOSUCH {m} {m})
        EVAL {restore} 2 ({s}|{h}|{l}|{t}|{z}) {k}
    """,
    "hashes": """
        (HSET|HMSET) {h} +({m} ({v}|{by}))
        HSETNX {h} {m} {v}
        (HGET|HEXISTS|HSTRLEN) {h} {m}
        (HMGET|HDEL) {h} +{m}
        (HGETALL|HLEN|HKEYS|HVALS) {h}
        HINCRBY {h} {m} {by}
        HINCRBYFLOAT {h} {m} ({by}|{f})
        HRANDFIELD {h} (0|1000) [WITHVALUES]
        HSCAN {h} 0 COUNT 1000 [MATCH {glob}] [NOVALUES]
    """,
    "fields": f"""
        HSET {{h}} +({{m}} ({{v}}|{{by}}))
        (HEXPIRE {{h}} ({{seconds}}|0)|HPEXPIRE {{h}} {{ms}}) [NX|XX|GT|LT] {FIELDS}
        (HEXPIREAT {{h}} {{at}}|HPEXPIREAT {{h}} {{atms}}) [NX|XX|GT|LT] {FIELDS}
        (HTTL|HPTTL|HEXPIRETIME|HPEXPIRETIME) {{h}} {FIELDS}
        (HPERSIST|HGETDEL) {{h}} {FIELDS}
        HGETEX {{h}} [{EXPIRY}|PERSIST] {FIELDS}
        HSETEX {{h}} [FNX|FXX] [{EXPIRY}|KEEPTTL] {PAIRS}
        (HINCRBY|HINCRBYFLOAT) {{h}} {{m}} {{by}}
        (HGETALL {{h}}|HLEN {{h}}|HDEL {{h}} {{m}}|COPY {{h}} {{h}} REPLACE|RENAME {{h}} {{h}})
    """,
    "lists": """
        (LPUSH|RPUSH) {l} +({v}|{m})
        (LPUSH|RPUSH|LPUSHX|RPUSHX) {l} +{m}
        (LPOP|RPOP) {l} [{n}]
        LLEN {l}
        (LRANGE|LRANGE|LTRIM) {l} {i} {i}
        LINDEX {l} {i}
        LSET {l} ({n}|-1|-7|1000000|-1000000|x) ({m}|{v})
        LREM {l} {i} ({m}|{v})
        LINSERT {l} (BEFORE|AFTER) ({m}|{v}) {v}
        LPOS {l} ({m}|{v}) [RANK {i}] [COUNT {n}] [MAXLEN {n}]
        (LMOVE {l} {l} (LEFT|RIGHT) (LEFT|RIGHT)|RPOPLPUSH {l} {l})
        (LMPOP|BLMPOP 0.001) 2 {l} {l} (LEFT|RIGHT) [COUNT {c}]
        (BLPOP +{l}|BRPOP +{l}|BRPOPLPUSH {l} {l}|BLMOVE {l} {l} (LEFT|RIGHT) (LEFT|RIGHT)) 0.001
    """,
    "sets": """
        SADD {t} +({m}|{v})
        SADD {t} +{n}
        (SREM|SMISMEMBER) {t} +{m}
        (SMEMBERS|SCARD) {t}
        SISMEMBER {t} {m}
        (SRANDMEMBER|SPOP) {t} (0|1000)
        DEL one ; SADD one {v} ; (SPOP one [1]|SRANDMEMBER one [-3])
        SMOVE {t} {t} {m}
        (SINTER|SUNION|SDIFF) +{t}
        (SINTERSTORE|SUNIONSTORE|SDIFFSTORE) {t} +{t}
        SINTERCARD 2 {t} {t} [LIMIT {n}]
        SSCAN {t} 0 COUNT 1000 [MATCH {glob}]
    """,
    "sorted sets": f"""
        ZADD {{z}} +({{f}} {{m}})
        ZADD {{z}} +({{n}} {{m}})
        ZADD {{z}} [NX|XX] [GT|LT] [CH] [INCR] +({{f}} {{m}})
        ZINCRBY {{z}} {{f}} {{m}}
        (ZREM|ZMSCORE) {{z}} +{{m}}
        (ZCARD {{z}}|ZSCORE {{z}} {{m}})
        (ZRANK|ZREVRANK) {{z}} {{m}} [WITHSCORE]
        (ZCOUNT|ZREMRANGEBYSCORE) {{z}} {{score}} {{score}}
        (ZRANGE|ZRANGESTORE {{z}}) {{z}} ({{i}} {{i}}|{{score}} {{score}} BYSCORE [LIMIT {{i}} {{i}}]) [REV]
        ZRANGE {{z}} ({{i}} {{i}}|{{score}} {{score}} BYSCORE [LIMIT {{n}} {{n}}]) [REV] WITHSCORES
        (ZRANGE|ZREVRANGE) {{z}} {{i}} {{i}} [WITHSCORES]
        (ZRANGEBYSCORE|ZREVRANGEBYSCORE) {{z}} {{score}} {{score}} [WITHSCORES] [LIMIT {{n}} {{i}}]
        ZREMRANGEBYRANK {{z}} {{i}} {{i}}
        ZADD lex +(0 {{m}}) ; (ZLEXCOUNT|ZREMRANGEBYLEX) lex {{lex}} {{lex}}
        (ZRANGEBYLEX|ZREVRANGEBYLEX) lex {{lex}} {{lex}} [LIMIT {{n}} {{i}}]
        ZREM lex {{m}}
        ZRANGE lex {{lex}} {{lex}} BYLEX [REV] [LIMIT {{n}} {{i}}]
        (ZPOPMIN|ZPOPMAX) {{z}} [{{n}}]
        (BZPOPMIN|BZPOPMAX) +{{z}} 0.001
        (ZMPOP|BZMPOP 0.001) 2 {{z}} {{z}} (MIN|MAX) [COUNT {{c}}]
        (ZUNION|ZINTER) {COMBINED} [WITHSCORES]
        (ZUNIONSTORE|ZINTERSTORE) {{z}} {COMBINED}
        (ZDIFF 2 {{z}} {{z}} [WITHSCORES]|ZDIFFSTORE {{z}} 2 {{z}} {{z}}|ZINTERCARD 2 {{z}} {{z}} [LIMIT {{n}}])
        ZRANDMEMBER {{z}} (0|1000) [WITHSCORES]
        ZSCAN {{z}} 0 COUNT 1000 [MATCH {{glob}}]
    """,
    "geo": f"""
        GEOADD geo [NX|XX] [CH] +({{lon}} {{lat}} {{m}})
        (GEOPOS|GEOHASH) geo +{{m}}
        GEODIST geo {{m}} {{m}} [{{unit}}]
        GEOSEARCH geo {AREA} {SHOWN}
        GEOSEARCHSTORE found geo {AREA} [(ASC|DESC) COUNT {{c}}]
        (GEORADIUS|GEORADIUS_RO) geo {{lon}} {{lat}} {{far}} {{unit}} {SHOWN}
        (GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO) geo {{m}} {{far}} {{unit}} {SHOWN}
        GEORADIUS geo {{lon}} {{lat}} {{far}} {{unit}} STORE found
    """,
    "hyperloglog": """
        PFADD {p} [+{v}]
        PFCOUNT +{p}
        PFMERGE {p} [+{p}]
    """,
    "streams": f"""
        XADD {{x}} {{next}} +({{m}} {{v}})
        XADD {{x}} [NOMKSTREAM] {REFERENCES} [MAXLEN [=] {{n}}|MINID {{id}}] ({{next}}|{{id}}) {{m}} {{v}}
        XTRIM {{x}} (MAXLEN [=] {{n}}|MINID {{id}}) {REFERENCES}
        (XLEN {{x}}|XDEL {{x}} +{{id}})
        XDELEX {{x}} {REFERENCES} {IDS}
        (XRANGE|XREVRANGE) {{x}} {{bound}} {{bound}} [COUNT {{n}}]
        XREAD [COUNT {{n}}] [BLOCK 1] STREAMS ({{x}} ({{id}}|$|{{plus}})|x0 x1 {{id}} ({{id}}|{{plus}}))
        XSETID {{x}} ({{id}}|{{next}}) [ENTRIESADDED 1000] [MAXDELETEDID {{id}}]
        XINFO STREAM {{x}} [FULL [COUNT {{n}}]]
    """,
    "groups": f"""
        XADD {{x}} {{next}} f v ; XADD {{x}} {{next}} f v ; XGROUP CREATE {{x}} {{g}} 0
        XGROUP (CREATE|SETID) {{x}} {{g}} (0|$|{{id}}) [ENTRIESREAD {{n}}]
        XGROUP (CREATECONSUMER {{x}} {{g}} {{who}}|DELCONSUMER {{x}} {{g}} {{who}}|DESTROY {{x}} {{g}})
        XREADGROUP GROUP {{g}} {{who}} [COUNT {{c}}] STREAMS {{x}} >
        XREADGROUP GROUP {{g}} {{who}} [COUNT {{n}}] [BLOCK 1] [NOACK] STREAMS ({{x}} (>|0|{{id}})|x0 x1 > (>|0))
        XREADGROUP GROUP {{g}} {{who}} CLAIM {{idle}} [NOACK] STREAMS {{x}} (>|>|0)
        XACK {{x}} {{g}} +{{id}}
        (XACKDEL {{x}} {{g}}|XDELEX {{x}}) {REFERENCES} {IDS}
        XNACK {{x}} {{g}} (SILENT|FAIL|FATAL) {IDS} [RETRYCOUNT {{n}}] [FORCE]
        XTRIM {{x}} (MAXLEN {{n}}|MINID {{id}}) {REFERENCES}
        XPENDING {{x}} {{g}} [[IDLE {{idle}}] {{bound}} {{bound}} {{n}} [{{who}}]]
        XCLAIM {{x}} {{g}} {{who}} {{idle}} +{{id}} [IDLE 5] [RETRYCOUNT {{n}}] [FORCE] [JUSTID] [LASTID {{id}}]
        XAUTOCLAIM {{x}} {{g}} {{who}} {{idle}} {{bound}} [COUNT {{c}}] [JUSTID]
        XINFO (GROUPS {{x}}|CONSUMERS {{x}} {{g}}|STREAM {{x}} FULL)
    """,
    "idempotency": f"""
        {AUTO} XADD auto [IDMP {{who}} {{m}}|IDMPAUTO {{who}}] [MAXLEN {{n}}] * (a {{c}}|a 1 b 2|b 2 a 1)
        {AUTO} XADD auto IDMP {{who}} {{m}} * f v ; XINFO STREAM auto
        XCFGSET auto [IDMP-DURATION (100|500|0)] [IDMP-MAXSIZE (2|5|100)]
        XIDMPRECORD auto {{who}} {{m}} (9000000000000-1|9000000000000-2|9000000000000-5)
    """,
}

# What only Valkey has.
VALKEY = {
    "strings": f"""
        SET {{s}} (1|2|{{v}}) [IFEQ (1|2)] [GET] [EX {{seconds}}|KEEPTTL]
        DELIFEQ {{s}} (1|2)
        MSETEX (1|2 {{s}} {{v}}) {{s}} {{v}} [NX|XX] [{EXPIRY}|KEEPTTL]
        BITCOUNT {{s}} {{i}}
    """,
    "sorted sets": """
        ZADD {z} +({n} {m})
        ZSCAN {z} 0 COUNT 1000 [MATCH {glob}] NOSCORES
    """,
    "geo": f"""
        GEOADD geo +({{lon}} {{lat}} {{m}})
        GEOSEARCH geo {POLYGON} [WITHDIST] [WITHHASH] (ASC|DESC) [COUNT {{c}}]
        GEOSEARCHSTORE found geo {POLYGON}
    """,
    "fields": f"""
        HSETEX {{h}} [NX|XX] [FNX|FXX] [EX {{seconds}}|KEEPTTL] {PAIRS}
        DEL {{h}}
    """,
}

# For rounds in database 1, where large strings are stored in chunks.
CHUNKS = f"""
    SET {{s}} ({{long}}|{{long}}|{{v}}) [GET] [{EXPIRY}|KEEPTTL]
    SETRANGE {{s}} {{edge}} ({{v}}|{{long}})
    APPEND {{s}} ({{v}}|{{long}})
    SETBIT {{s}} {{edgebit}} (0|1)
    BITFIELD {{s}} +(GET {{type}} {{edgebit}}|SET {{type}} {{edgebit}} {{by}}|INCRBY {{type}} {{edgebit}} {{by}})
    (GETRANGE {{s}} {{edge}} ({{edge}}|-1)|GETBIT {{s}} {{edgebit}}|BITFIELD_RO {{s}} GET {{type}} {{edgebit}})
    (BITCOUNT {{s}} [{{edge}} {{edge}}]|BITPOS {{s}} (0|1) [{{edge}}]|BITOP (AND|XOR) {{s}} {{s}} {{s}})
    (GET|STRLEN|TYPE|DIGEST|INCR|LLEN|EXISTS|PERSIST|PEXPIRETIME|DEL|GETDEL) {{s}}
    (PEXPIREAT {{s}} {{atms}}|GETEX {{s}} [PXAT {{atms}}|PERSIST])
    (RENAME {{s}} {{s}}|COPY {{s}} {{s}} [DB 0] REPLACE|MOVE {{s}} 0|EVAL {{restore}} 2 {{s}} {{s}})
    (SCAN 0 COUNT 1000 TYPE string|DBSIZE)
"""

# For rounds that start with `Generator.busy_queues`.
QUEUES = """
    (LPOP|RPOP) l0 [{n}]
    (LPUSH|RPUSH) l0 +{m}
    LMOVE l0 l0 (LEFT|RIGHT) (LEFT|RIGHT)
    XADD x0 {next} f v ; XTRIM x0 MAXLEN 40
    (LRANGE l0 0 -1|XRANGE x0 - {plus}|COPY l0 l1 REPLACE|COPY x0 x1 REPLACE|EVAL {restore} 2 l0 l2)
"""

# For `check_expiry`, which does not compare replies. The keys `a` to `d` expire within milliseconds.
EXPIRING = """
    (RPUSH {l} a|SADD {t} a|HSET {h} a 1|ZADD {z} 1 a|SET {s} {v})
    (PEXPIRE {k} {ms}|EXPIRE {k} {seconds}|PSETEX {s} {ms} {v}|SETEX {s} {seconds} {v})
    (SET {s} {v}|GETEX {s}) (PX {ms}|EX {seconds})
    SET a 1 ; (PEXPIRE a {c}|SET a {v} PX {c}|GETEX a PX {c}|PSETEX a {c} {v}) ; (COPY a b REPLACE|RENAME a b|GET a)
    DEL c ; (RPUSH c a|SADD c a|HSET c a 1|ZADD c 1 a) ; PEXPIRE c {c} ; (COPY c d REPLACE|RENAME c d|TYPE c)
"""

WORDS = ["a", "b", "foo", "", "0", "1", "2", "2", "-1", "3.5", "007", "9223372036854775807", "x y", "ü", "\r\n"]
# The manual: a dump of a stream lacks the active times of its consumers.
RESTORE = """local d = redis.call('TYPE', KEYS[1]).ok ~= 'stream' and redis.call('DUMP', KEYS[1])
return d and redis.call('RESTORE', KEYS[2], 0, d, 'REPLACE')"""
CHOICES = {
    "g": ["g", "g", "h"],
    "who": ["alice", "bob", "carol"],
    "idle": [0, 10**9],
    "unit": ["m", "km", "KM", "mi", "ft"],
    "glob": ["*", "s*", "?1", "[a-h]*", "m*", "*1*", "\\*", "[^s]?"],
    # The first is the digest of "2".
    "digest": ["fb95a7322f5da314", "FB95A7322F5DA314", "0123456789abcdef"],
    "p": ["p0", "p1", "p2"],
    "plus": ["+"],
    "restore": [RESTORE],
}
KEY_TYPES = "shltzx"


@functools.cache
def parse(template: str) -> list[Any]:
    """A template as a list of words. A word is text, ("+", word), or (bracket, alternatives)."""
    tokens = re.findall(r"[()\[\]|+]|[^\s()\[\]|+]+", template)[::-1]

    def word() -> Any:
        token = tokens.pop()
        if token == "+":
            return (token, word())
        if token not in ("(", "["):
            return token
        alternatives = [sequence()]
        while tokens.pop() == "|":
            alternatives.append(sequence())
        return (token, alternatives)

    def sequence() -> list[Any]:
        words = []
        while tokens and tokens[-1] not in (")", "]", "|"):
            words.append(word())
        return words

    return sequence()


class Generator:
    """Draws the commands of one round."""

    def __init__(self, rng: random.Random, families: list[str]) -> None:
        self.rng, self.last_id = rng, 0
        self.templates = [line for family in families for line in family.strip().splitlines()]

    def draw(self) -> list[Command]:
        commands: list[Command] = [[]]
        self.expand(parse(self.rng.choice(self.templates)), commands)
        return commands

    def near_limits(self) -> list[Command]:
        """Creates a collection of each type that a few more elements would turn from packed into rows."""

        def names(limit: int, width: int) -> list[bytes]:
            return [(b"%d" % (100 + n)).rjust(width, b"e") for n in range(limit + self.rng.randint(-4, 1))]

        return [
            [b"HSET", b"h0", *(word for name in names(512, 8) for word in (name, b"1"))],
            [b"HSET", b"h1", *(word for name in names(20, 97) for word in (name, b"1"))],
            [b"SADD", b"t0", *names(512, 0)],
            [b"SADD", b"t1", *names(128, 64)],
            [b"ZADD", b"z0", *(word for name in names(64, 6) for word in (name[-1:], name))],
            [b"RPUSH", b"l0", *names(39, 0)],
        ]

    def busy_queues(self) -> list[Command]:
        """Creates a list and a stream, and removes so much that the first stale row, or range delete, is near."""
        removed = self.rng.choice([256, 300, 256 + 512]) + self.rng.randint(-8, 2)
        self.last_id = removed + 40
        return [
            [b"RPUSH", b"l0", *(b"m%d" % n for n in range(removed + 100))],
            *([self.rng.choice([b"LPOP", b"LPOP", b"RPOP"]), b"l0"] for _ in range(removed)),
            *([b"XADD", b"x0", b"MAXLEN", b"40", b"%d-0" % (n + 1), b"f", b"v"] for n in range(self.last_id)),
        ]

    def expand(self, words: list[Any], commands: list[Command]) -> None:
        for word in words:
            match word:
                case ";":
                    commands.append([])
                case ("+", repeated):
                    self.expand([repeated] * self.rng.randint(1, 4), commands)
                case (bracket, alternatives):
                    if bracket == "(" or self.rng.random() < 0.5:
                        self.expand(self.rng.choice(alternatives), commands)
                case _:
                    value = self.value(word[1:-1]) if word.startswith("{") else word
                    commands[-1].append(value if isinstance(value, bytes) else str(value).encode())

    def damage(self, command: Command) -> Command:
        """The command without its last argument, with one too many, or with a wrong one."""
        if len(command) < 3:
            return [*command, b"junk", b"junk"]
        at = self.rng.randrange(2, len(command))
        return self.rng.choice([command[:-1], [*command, b"junk"], [*command[:at], b"junk", *command[at + 1 :]]])

    def value(self, name: str) -> object:
        rng = self.rng
        rare = rng.random() < 0.08
        if name in CHOICES:
            return rng.choice(CHOICES[name])
        match name:
            case "k" | "s" | "h" | "l" | "t" | "z" | "x":
                prefix = rng.choice(KEY_TYPES) if name == "k" or rng.random() < 0.02 else name
                return f"{prefix}{rng.randrange(2 if prefix == 'x' else 3)}"
            case "v" if rare:
                # No zero byte: Redis sorts text as C strings.
                return bytes(rng.randrange(1, 256) for _ in range(rng.choice([3, 20, 70, 300])))
            case "v":
                return rng.choice(WORDS)
            case "m":
                return rng.randrange(10) if rare else f"m{rng.randrange(10)}"
            case "n":
                return rng.randrange(10)
            case "c":
                return rng.randint(1, 5)
            case "i" if rare:
                return rng.choice([2**63 - 1, 1 - 2**63, -(2**63), 10**6, -(10**6), "x"])
            case "i":
                return rng.randint(-8, 8)
            case "by":
                return rng.choice([2**63 - 1, -(2**63), 1.5]) if rare else rng.randint(-50, 50)
            case "f" if rare:
                return rng.choice(["inf", "+inf", "-inf", "1e3", "nan", "1e20", "1e400", "x", 0.1])
            case "f":
                return rng.randint(-10, 30) / 2
            case "score":
                return rng.choice(["-inf", "+inf", rng.randint(-5, 15), f"({rng.randint(-5, 15)}"])
            case "lex" if rare:
                return "m1"
            case "lex":
                return rng.choice(["-", "+", f"[m{rng.randrange(10)}", f"(m{rng.randrange(10)}"])
            case "bit":
                return f"#{rng.randrange(4)}" if rare else rng.randrange(100)
            case "edge":
                # Chunks have 2 KiB, and strings above 16 KiB are split.
                return 2048 * rng.choice([1, 7, 8, 8, 9, 40]) + rng.randint(-2, 2)
            case "edgebit":
                return 2048 * 8 * rng.choice([1, 8, 8, 9, 40]) + rng.randint(-40, 8)
            case "long":
                return rng.randbytes(2048 * rng.choice([1, 2, 8, 8]) + rng.randint(-1, 1))
            case "type":
                return f"{rng.choice('iu')}{rng.randint(1, 65)}"
            case "seconds":
                return rng.randrange(10**6, 10**9)
            case "ms":
                return rng.randrange(10**9, 10**12)
            case "at":
                return 1 if rare else rng.randrange(4 * 10**9, 5 * 10**9)
            case "atms":
                return 1 if rare else rng.randrange(4 * 10**12, 5 * 10**12)
            case "lon":
                return round(rng.uniform(10, 14), 5)
            case "lat":
                return round(rng.uniform(40, 44), 5)
            case "far":
                return rng.randrange(400)
            case "next":
                self.last_id += 1
                return f"{self.last_id}-{rng.choice('00*')}"
            case "id":
                return f"{max(0, self.last_id - rng.randrange(12))}{rng.choice(['', '-0'])}"
            case "bound":
                return rng.choice(["-", "+", self.value("id"), f"({self.value('id')}"])
        raise ValueError(f"no such value: {name}")
