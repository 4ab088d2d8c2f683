"""Generates calls of every library function for `lua.py`, with right, wrong and missing arguments.

Each function returns the body of a Lua function. What the manual lists as different is not generated,
nor are counts so large that a real server would run out of memory or time.
"""

import struct
from collections.abc import Callable
from random import Random


def quoted(text: str) -> str:
    return '"' + "".join(c if " " <= c <= "~" and c not in '"\\' else f"\\{ord(c):03}" for c in text) + '"'


def one_of(words: str) -> Callable[[Random], str]:
    choices = words.split("|")
    return lambda rng: rng.choice(choices)


def joined(rng: Random, pieces: list[str], most: int) -> str:
    return "".join(rng.choices(pieces, k=rng.randint(0, most)))


def integer(rng: Random) -> str:
    if rng.random() < 0.8:
        return str(rng.randint(-4, 9))
    return one_of("1.5|-1.5|0.9|'2'|' 3 '|'0x2'|16|36|37|100|255|256|-100|2^32+2|1e30|-1e30|1/0|-1/0|0/0")(rng)


def number(rng: Random) -> str:
    match rng.randrange(6):
        case 0:
            return integer(rng)
        case 1:
            return (
                f"{rng.choice('- ')}(2^{rng.choice([7, 8, 15, 16, 31, 32, 52, 53, 62, 63, 64])}+{rng.randint(-1, 1)})"
            )
        case 2:
            return repr(round(rng.uniform(-1000, 1000), rng.randrange(6)))
        case 3:
            return f"{rng.randint(-9999, 9999)}e{rng.randint(-12, 24)}"
        case 4:
            return repr(struct.unpack("d", struct.pack("Q", rng.randrange(0x7FF << 52)))[0])
    return one_of("0.1|1/3|0.5|2.5|-0|1e15|1e14|1e100|5e-324|1e308|-(0/0)|math.pi|1700000000123|1700000000.123")(rng)


def text(rng: Random) -> str:
    return quoted(joined(rng, [*'aaabbcAZ019 .,-_=()[]%^$\n\r\t\0"\\/\x7f\xe9', "ab", "key", "12"], 10))


def numeral(rng: Random) -> str:
    pieces = [*"0011279..eEpxXfz-+ \t\0", "0x", "inf", "nan", "inity", "1e3", "ffffffffffffffff"]
    return quoted(joined(rng, pieces, 5))


def pattern(rng: Random) -> str:
    classes = [
        *"aabc1 ...",
        *(f"%{c}" for c in "acdlpsuwxzADSWP.%(]"),
        "[ab]",
        "[^a]",
        "[a-c]",
        "[%d_]",
        "[]a]",
        "[a-]",
    ]

    def items(depth: int) -> str:
        result = ""
        for _ in range(rng.randint(1, 3)):
            kind = rng.random()
            if kind < 0.7:
                result += rng.choice(classes) + rng.choice(["", "", "*", "+", "-", "?"])
            elif kind < 0.87 and depth < 2:
                result += f"({items(depth + 1)})"
            elif kind < 0.95:
                result += one_of("()|%1|%2|%b()|%baa|%f[%w]|%f[^a]|%f[%z]|[^%s,]+|[%a-z]")(rng)
            else:
                result += one_of("(|)|[|]|%|%0|%b|%f|[^|[%|^|$|*|-|?|\0")(rng)
        return result

    return quoted(rng.choice(["", "", "", "^"]) + items(0) + rng.choice(["", "", "", "$"]))


key = one_of("1|2|3|4|5|6|8|9|17|0|-1|1.5|'a'|'b'|'id'|'name'|'n'|'1'|true|false")


def scalar(rng: Random) -> str:
    return rng.choice([integer, number, text, one_of("true|false|nil|cjson.null")])(rng)


def table(rng: Random, depth: int = 0) -> str:
    def item() -> str:
        return table(rng, depth + 1) if depth < 2 and rng.random() < 0.15 else scalar(rng)

    count = rng.choice([0, 1, 2, 3, 3, 4, 5, 7, 18] if depth == 0 else [0, 1, 2, 3])
    match rng.randrange(5):
        case 0:
            fields = [str(rng.randint(-9, 30)) for _ in range(count)]
        case 1:
            fields = [text(rng) for _ in range(count)]
        case 2:
            fields = [item() for _ in range(count)]
        case 3:
            fields = [f"[{rng.choice([text, key])(rng)}]={item()}" for _ in range(count)]
        case _:
            fields = [rng.choice(["", "", f"[{key(rng)}]="]) + item() for _ in range(count)]
    return "{" + ",".join(fields) + "}"


function = one_of(
    "function(...) return ... end|function() end|function(a, b) return b end|function() return false end"
    "|function(a) return {} end|function(...) return select('#', ...) end|function() error('mine') end"
    "|function() error('mine', 2) end|function() error({err='mine'}) end|function() error({1}) end|type|string.upper"
)
order = one_of(
    "nil|nil|function(a, b) return a > b end|function(a, b) return a <= b end|function() return true end"
    "|function(a, b) return a % 3 < b % 3 end|function(a, b) return #tostring(a) < #tostring(b) end|rawequal"
)
thread = one_of("coroutine.create(function(...) return ... end)|coroutine.create(function() error('mine') end)")
metatable = one_of(
    "nil|{}|{__metatable=1}|{__index=function(_, k) return k end}|{__index={7,8,9,a=1}}|{__newindex=function() end}"
    "|{__tostring=function() return 'x', 2 end}|{__tostring=function() end}|{__call=function(_, a) return a end}"
    "|{__len=function() return 9 end}|{__tostring=5}"
)


def any_table(rng: Random) -> str:
    return f"setmetatable({table(rng)}, {metatable(rng)})" if rng.random() < 0.2 else table(rng)


def wrong(rng: Random) -> str:
    return rng.choice([integer, text, any_table, function, thread, one_of("nil|true|false|cjson.null|''|'1'")])(rng)


def anything(rng: Random) -> str:
    return rng.choice([wrong, scalar])(rng)


def replacement(rng: Random) -> str:
    pieces = ["x", "%0", "%1", "%1", "%2", "%%", "%", "-", "%a"]
    tables = "{a='A', b=false, [1]=2, c={}}|setmetatable({}, {__index=function(_, k) return k .. k end})|7"
    return rng.choice([quoted(joined(rng, pieces, 3)), function(rng), one_of(tables)(rng)])


def json_text(rng: Random) -> str:
    def value(depth: int) -> str:
        count = range(rng.randrange(5))
        match rng.randrange(5 if depth < 3 else 3):
            case 0:
                return one_of("1|-0|2.5|1e3|1E-2|12345678901234567890|true|false|null|-7|0.1")(rng)
            case 1:
                return '"' + joined(rng, ["a", "\\n", "\\/", "\\u00e9", "\\ud83d\\ude00", "\\u0000", "\xe9"], 3) + '"'
            case 2 if rng.random() < 0.3:
                return one_of('0x1f|+1|01|1.|.5|-|1e|inf|-Infinity|NaN|nul|"\\ud83d"|"\\x"|"\\u12"|1x|tru|-.5')(rng)
            case 3:
                return "[" + ", ".join(value(depth + 1) for _ in count) + "]"
            case 4:
                return "{" + ",".join(f'"{joined(rng, [*"abcid1"], 4)}":{value(depth + 1)}' for _ in count) + "}"
        return "3"

    result = value(0)
    if rng.random() < 0.25:
        at = rng.randint(0, len(result))
        result = result[:at] + rng.choice([*',:"[]{} \n\0', ""]) + result[at + rng.randrange(2) :]
    return quoted(result)


def msgpack_bytes(rng: Random) -> str:
    if rng.random() < 0.5:
        return f"cmsgpack.pack({anything(rng)}, {table(rng)})" + rng.choice(["", "", ":sub(1, -2)", ":sub(2)"])
    return quoted(
        joined(rng, [*"\0\0\1\1\2a\x81\x82\x91\x93\xa1\xc0\xc1\xc2\xc3\xc4\xca\xcc\xcd\xd0\xd1\xd9\xdc\xff"], 8)
    )


def struct_format(rng: Random) -> str:
    return quoted(
        joined(rng, [*"bBhHlLTiIfdsxc<>=! y", "i1", "I2", "i3", "I8", "i9", "i33", "c2", "c0", "!2", "!3"], 4)
    )


KINDS: dict[str, Callable[[Random], str]] = {
    "i": integer,
    "n": number,
    "s": text,
    "N": numeral,
    "p": pattern,
    "r": replacement,
    "t": any_table,
    "k": key,
    "f": function,
    "o": order,
    "c": thread,
    "m": metatable,
    "a": anything,
    "w": wrong,
    "j": json_text,
    "M": msgpack_bytes,
    "S": struct_format,
    "#": one_of("'#'|'#x'"),
    "b": lambda rng: str(rng.randrange(256)),
    "B": lambda rng: quoted("".join(map(chr, rng.randbytes(rng.randrange(24))))),
    "g": one_of("'stop'|'restart'|'collect'|'other'"),
    "e": one_of("'mine'|'-mine'|'MY mine'|'-MY mine\\r\\n'|'mine\\0x y'|' mine'|'--a mine'"),
    "E": one_of("'mine'|{err='mine'}|{err=5}|{}|nil|true|setmetatable({}, {__index=function() return 'mine' end})"),
    "L": one_of("0|1|2|3|4|-1|1.5|'1'"),
    "l": one_of("'return 1'|'return ...'|'x ='|'error(\"mine\")'|'#!x\\nreturn 1'|''|'\\27Lua'"),
    "C": one_of("'=name'|'@file'|'text'|'='|'two\\nlines'|('long'):rep(30)|'@' .. ('long'):rep(30)"),
}

# Functions by the kinds of their arguments. Those after `?` may be left out; any may be wrong.
SIGNATURES = {
    "a": "type tostring tonumber getmetatable cjson.encode redis.sha1hex",
    "N?i": "tonumber",
    "a?ea": "assert",
    "E?L": "error",
    "i?aaa": "select",
    "#?aa": "select",
    "t?ii": "unpack",
    "t?k": "next",
    "t": "pairs ipairs table.getn table.maxn table.setn cjson.encode cjson.encode",
    "aa": "rawequal",
    "tk": "rawget",
    "tka": "rawset",
    "tm": "setmetatable",
    "f?ww": "pcall",
    "ff": "xpcall",
    "g?i": "collectgarbage",
    "l?C": "loadstring",
    "f": "coroutine.create coroutine.wrap",
    "c?aa": "coroutine.resume",
    "c": "coroutine.status",
    "?a": "coroutine.running coroutine.yield redis.replicate_commands redis.breakpoint redis.debug",
    "s": "string.len string.lower string.upper string.reverse",
    "s?ii": "string.byte",
    "si?i": "string.sub",
    "si": "string.rep",
    "?bbi": "string.char",
    "sp?ia": "string.find",
    "sp?i": "string.match",
    "spr?i": "string.gsub",
    "sp": "string.gmatch string.gfind",
    "t?sii": "table.concat",
    "tw": "table.insert",
    "tiw": "table.insert",
    "t?i": "table.remove",
    "t?o": "table.sort table.sort",
    "tf": "table.foreach table.foreachi",
    "n": "math.abs math.acos math.asin math.atan math.ceil math.cos math.cosh math.deg math.exp math.floor math.frexp "
    "math.log math.log10 math.modf math.rad math.sin math.sinh math.sqrt math.tan math.tanh math.randomseed "
    "bit.tobit bit.bnot bit.bswap tostring",
    "nn": "math.atan2 math.fmod math.mod math.pow math.ldexp bit.lshift bit.rshift bit.arshift bit.rol bit.ror",
    "n?nn": "math.max math.min bit.band bit.bor bit.bxor",
    "?nn": "math.random",
    "n?i": "bit.tohex",
    "j": "cjson.decode cjson.decode cjson.decode",
    "a?ta": "cmsgpack.pack cmsgpack.pack",
    "M": "cmsgpack.unpack cmsgpack.unpack",
    "M?i": "cmsgpack.unpack_one",
    "Mi?i": "cmsgpack.unpack_limit",
    "S": "struct.size",
    "Snnnn": "struct.pack",
    "S?NNNN": "struct.pack",
    "SB?i": "struct.unpack struct.unpack",
    "e": "redis.error_reply redis.status_reply server.error_reply",
    "i": "redis.set_repl",
    "is?a": "redis.log",
}
FUNCTIONS = [(name, kinds) for kinds, names in SIGNATURES.items() for name in names.split()]


def arguments(rng: Random, kinds: str) -> list[str]:
    needed, _, optional = kinds.partition("?")
    result = [KINDS[kind](rng) for kind in needed + optional[: rng.randint(0, len(optional))]]
    match rng.randrange(12):
        case 0:
            return result[: rng.randint(0, len(result))]
        case 1:
            return [*result, wrong(rng)]
        case 2 | 3 if result:
            result[rng.randrange(len(result))] = wrong(rng)
    return result


def call(rng: Random, functions: list[tuple[str, str]] = FUNCTIONS) -> str:
    name, kinds = rng.choice(functions)
    args = arguments(rng, kinds)
    listed = ", ".join(args)
    if name.startswith("table.") and args:
        return f"local t = {args[0]} return {{caught(pcall({', '.join([name, 't', *args[1:]])}))}}, t"
    match name:
        case "string.gmatch" | "string.gfind":
            return f"local f = {name}({listed}) return {{f()}}, {{f()}}, {{f()}}, select('#', f())"
        case "pairs" | "ipairs":
            return f"local f, t, k = {name}({listed}) return f == next, k, {{f(t, k)}}, select('#', f(t, 1))"
        case "loadstring":
            return f"local f, e = loadstring({listed}) if f then return f(1) end return plain(e)"
        case "pcall" | "coroutine.resume":
            return f"return caught({name}({listed}))"
        case "xpcall":
            return f"local ok, result = xpcall({listed}) return ok, plain(result)"
        case "math.random":
            return f"math.randomseed({number(rng)}) return math.random({listed})"
        case "collectgarbage":
            return f"local result = collectgarbage({listed}) collectgarbage('restart') return result"
    if rng.random() < 0.2:
        return f"return caught(pcall({', '.join([name, *args])}))"
    return f"return {name}({listed})"


def search(rng: Random) -> str:
    return call(rng, [(name, kinds) for name, kinds in FUNCTIONS if "p" in kinds])


def formatted(rng: Random) -> str:
    spec, args = "", []
    for _ in range(rng.randint(1, 2)):
        option = rng.choice("cdiouxXeEfgGqssdfg%" if rng.random() < 0.95 else "aFlz*\0")
        flags = joined(rng, [*"-+ #0"], rng.choice([0, 0, 1, 2, 6]))
        sizes = one_of("||||5|12|1|100")(rng) + one_of("||||.|.0|.2|.14|.20|.100")(rng)
        spec += f"{rng.choice(['', 'x '])}%{flags}{sizes}{option}"
        args.append((wrong if rng.random() < 0.08 else text if option in "qs" else number)(rng))
    return f"return string.format({quoted(spec)}, {', '.join(args)})"


def borders(rng: Random) -> str:
    """The length and the order of a table with holes, after each change."""
    items = [rng.choice(["1", "2", "nil"]) for _ in range(rng.choice([0, 0, 1, 2, 3, 5, 9, 17, 21, 53]))]
    items += rng.choice(
        [[], [], ["x=1"], ["[2]=1", "[7]=1"], ["unpack({1, nil, 3, nil}, 1, 4)"], ["[1]=1", "y=2", "z=3"]]
    )
    start = rng.choice(["{" + ",".join(items) + "}"] * 4 + ["cjson.decode('[1,2,3]')", "{unpack(ARGV)}"])
    steps = []
    for _ in range(rng.randint(1, 14)):
        at = rng.choice([key(rng), rng.randint(1, 12), "#t", "#t+1", "#t+2"])
        value = rng.choice(["1", "2", "nil"])
        change = rng.choice(
            [f"t[{at}]={value}"] * 5
            + [f"table.insert(t, {value})", f"table.insert(t, {rng.randint(-1, 9)}, {value})", "table.remove(t)"]
            + [
                f"table.remove(t, {rng.randint(0, 5)})",
                f"for i={rng.randint(1, 9)},{rng.randint(1, 20)} do t[i]={value} end",
            ]
        )
        steps.append(f"{change} n=n..' '..#t")
    return f"local t, n = {start}, '' {' '.join(steps)} return n, t"


def json_settings(rng: Random) -> str:
    """On a module of its own: the settings of `cjson` outlive a script."""
    flag = one_of("true|false|'on'|'off'|'null'|nil|1")
    name, args = rng.choice(
        [(name, [integer]) for name in ("encode_max_depth", "decode_max_depth", "encode_number_precision")]
        + [(name, [flag]) for name in ("encode_invalid_numbers", "decode_invalid_numbers", "encode_keep_buffer")]
        + [("encode_sparse_array", [flag, integer, integer])]
    )
    listed = ", ".join(arg(rng) for arg in [*args, wrong][: rng.choice([0, 1, 1, len(args), len(args), 4])])
    uses = f"{{caught(pcall(j.encode, {table(rng)}))}}, {{caught(pcall(j.decode, {json_text(rng)}))}}"
    return f"local j = cjson.new() return {{j.{name}({listed})}}, {{j.{name}()}}, {{cjson.{name}()}}, {uses}"


def rarely_used(rng: Random) -> str:
    reader = f"local p, i = {{'return ', {wrong(rng)}, ' + 1'}}, 0 local function r() i = i + 1 return p[i] end"
    library = one_of("_G|string|table|math|redis|cjson|cmsgpack|struct|bit|os|coroutine|getmetatable('')")(rng)
    change = one_of("t.x = 1|t[1] = nil|rawset(t, 'x', 1)|setmetatable(t, {})|table.insert(t, 1)|table.sort(t)")(rng)
    name = one_of("print|getfenv|setfenv|newproxy|dofile|loadfile|require|module|debug|io|package|_VERSION|x")(rng)
    marked = "local j = cjson.new() j.decode_array_with_array_mt(true)"
    return rng.choice(
        [
            f"{reader} local f, e = load({rng.choice(['r', 'r', 'nil'])}) return type(f), plain(e)",
            f"local t = {library} {change}",
            f"return {name}",
            f"{name} = 1",
            f"return type(string.dump({wrong(rng)})), type(os.clock()), type(gcinfo()), type(collectgarbage('count'))",
            f"{marked} local v = j.decode({quoted(rng.choice(['[]', '[1,[]]', '{}']))}) "
            "return j.encode(v), getmetatable(v)",
            f"local t = setmetatable({{{{}}, 'a', 1, k={{}}}}, {{__mode={quoted(rng.choice(['k', 'v', 'kv', '']))}}}) "
            "local a, b, c, d = 1, 2, 3, 4 collectgarbage() return t[1], t[2], t[3], t.k",
            f"return redis.acl_check_cmd({command(rng)})",
            "return KEYS, ARGV, server == redis",
        ]
    )


COMMANDS = """set K V|get K|incr K|incrby K V|append K V|echo V|strlen K|rpush K V V|lrange K 0 -1|lpop K|hset K V V
|hgetall K|hmget K V f|sadd K V|smembers K|sismember K V|zadd K V m|zscore K m|zincrby K V m|zrange K 0 -1 withscores
|mget K K|type K|exists K|ping|blpop K 0|brpop K K 0|blmove K K left right 0|brpoplpush K K 0
|bzpopmin K 0|bzpopmax K 0
|blmpop 0 1 K left|bzmpop 0 1 K min|xread block 0 streams K 0|nope|get|get K K|multi|subscribe c|eval V 0"""


def command(rng: Random) -> str:
    words = rng.choice(COMMANDS.replace("\n", "").split("|")).split()
    values = {"K": one_of("KEYS[1]|KEYS[1]|KEYS[2]"), "V": rng.choice([number, number, number, text, wrong])}
    return ", ".join(values[word](rng) if word in values else f"'{word}'" for word in words)


def commands(rng: Random) -> str:
    forms = [
        "redis.pcall(%s)",
        "redis.pcall(%s)",
        "caught(pcall(redis.call, %s))",
        "caught(pcall(function() return redis.call(%s) end))",
        "xpcall(function() return redis.call(%s) end, function(e) return e end)",
        "coroutine.resume(coroutine.create(function() return redis.call(%s) end))",
    ]
    calls = ", ".join("{" + rng.choice(forms) % command(rng) + "}" for _ in range(rng.randint(1, 4)))
    protocol = rng.choice(["2", "2", "3", "3", integer(rng)])
    return f"redis.call('del', unpack(KEYS)) redis.setresp({protocol}) return {calls}"


def numbers_to_commands(rng: Random) -> str:
    numbers = ", ".join(number(rng) for _ in range(6))
    return f"local t = {{{numbers}}} for i, n in ipairs(t) do t[i] = redis.call('echo', n) .. ' ' .. n end return t"


def reply(rng: Random) -> str:
    """A whole script, whose result or error becomes the reply."""

    def value(depth: int) -> str:
        line = one_of("'mine'|'MY mine'|'MY mine\\r\\n'|'a\\nmine'|'mine\\0b'|'-mine'|5|true")(rng)
        match rng.randrange(10 if depth < 2 else 7):
            case 0:
                return f"{{{one_of('ok|err|big_number')(rng)}={line}, 1}}"
            case 1:
                return f"{{double={rng.choice([number, number, wrong])(rng)}}}"
            case 2:
                return (
                    f"{{verbatim_string={{format={quoted(rng.choice(['txt', 'm', 'long']))}, string={scalar(rng)}}}}}"
                )
            case 3:
                return f"redis.pcall({command(rng)})"
            case 7:
                return "{" + ", ".join(value(depth + 1) for _ in range(rng.randrange(4))) + "}"
            case 8 | 9:
                fields = ", ".join(f"[{key(rng)}]={value(depth + 1)}" for _ in range(rng.randrange(4)))
                return f"{{{one_of('map|set')(rng)}={{{fields}}}}}"
        return anything(rng)

    start = "redis.call('del', unpack(KEYS)) " + rng.choice(["", "redis.setresp(3) "])
    match rng.randrange(8):
        case 0:
            thrown = one_of("'mine'|{err='mine'}|{err=5}|{}|nil|true")(rng)
            return f"{start}\nerror({thrown}, {KINDS['L'](rng)})"
        case 1:
            return f"{start}redis.call({command(rng)}) return redis.call({command(rng)})"
    return f"{start}return {value(0)}"


CHECKS = [*[call] * 10, search, search, formatted, borders, json_settings, rarely_used, commands, numbers_to_commands]
