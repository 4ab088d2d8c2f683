"""Generates programs over the statements, operators and metamethods of Lua 5.1 for `lua.py`.

Each function returns the body of a Lua function.
"""

import re
from random import Random

from lua_libraries import one_of, quoted

# `tick` ends long loops and recursion. `cut` bounds strings. `key` keeps addresses out of the order of tables.
# `object` has every metamethod, and each notes its call in `trace`.
SETUP = """local fuel, trace = 60, ''
local function tick() fuel = fuel - 1 if fuel < 0 then error('mine: no fuel', 0) end end
local function cut(s) return type(s) == 'string' and s:sub(1, 30) or s end
local function key(k) return (type(k) == 'table' or type(k) == 'function') and type(k) or k end
local meta = {}
for i, name in ipairs{'add','sub','mul','div','mod','pow','unm','concat','eq','lt','le','index','newindex','call'} do
  meta['__' .. name] = function(a, b) trace = trace .. name .. type(a):sub(1, 1) .. type(b):sub(1, 1) return i, 0 end
end
local object, other = setmetatable({}, meta), setmetatable({}, meta)
local n1, n2, s1, t1, f1 = 3, -2.5, 'ab', {1, 2, 3, x = 4}, function(...) return ... end
"""


class Program:
    """Variables are named by the type that they mostly have: n, s, t or f."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.names = ["n1", "n2", "s1", "t1", "f1"]
        self.declared = 2
        self.has_varargs = True

    def variable(self, kind: str) -> str:
        return self.rng.choice([name for name in self.names if name[0] == kind])

    def new_name(self, kind: str) -> str:
        """Sometimes one that hides another variable."""
        self.declared += 1
        return self.variable(kind) if self.rng.random() < 0.2 else f"{kind}{self.declared}"

    def values(self, depth: int, least: int = 0) -> str:
        rng = self.rng
        items = [self.expression(rng.choice("nnnnstb"), depth) for _ in range(rng.randint(least, 3))]
        if depth > 0 and rng.random() < 0.4:
            rest = "..." if self.has_varargs else "nil"
            call, table = f"{self.variable('f')}({self.values(depth - 1)})", self.variable("t")
            items.append(rng.choice([call, call, f"({call})", rest, f"({rest})", f"unpack({table})", "nil"]))
        return ", ".join(items)

    def field(self, depth: int) -> str:
        index = self.rng.choice([".x", ".y", "[1]", "[2]", f"[key({self.expression('n', depth)})]"])
        return self.variable("t") + index

    def expression(self, kind: str, depth: int) -> str:
        rng = self.rng
        if rng.random() < 0.04:
            return one_of("object|object|object|other|nil|true|'10'|'0x10'|'x'|t1|7")(rng)

        def of(kind: str) -> str:
            inner = self.expression(kind, depth - 1)
            return f"({inner})" if rng.random() < 0.3 or kind == "b" else inner

        if depth <= 0 or rng.random() < 0.2:
            if kind == "b":
                return one_of("true|false|nil")(rng)
            literals = {"n": "0|1|2|3|7|0.1|1e3|0xA|.5|3.", "s": "'a'|\"b\\n\"|''|[[c]]|'12'", "t": "{}", "f": "f1"}
            return self.variable(kind) if rng.random() < 0.6 else one_of(literals[kind])(rng)
        if rng.random() < 0.1:
            return f"({of('b')} and {of(kind)} or {of(kind)})"
        match kind, rng.randrange(8):
            case "n", 0:
                return rng.choice([f"- {of('n')}", f"#({of('s')})", f"#({of('t')})"])
            case "n", 1:
                return f"({self.field(depth - 1)} or 5)"
            case "n", 2:
                return f"({self.variable('f')}({self.values(depth - 1)}) or 1)"
            case "n", 3:
                return f"select('#', {self.values(depth - 1, 1)})"
            case "n", _:
                return f"{of('n')} {rng.choice('++--**/%^')} {of('n')}"
            case "s", 0:
                return f"({of('s')}):{one_of('upper()|sub(2)|reverse()|len()')(rng)}"
            case "s", _:
                return f"cut({' .. '.join(of(rng.choice('ssn')) for _ in range(rng.randint(2, 4)))})"
            case "b", 0:
                return f"not {of(rng.choice('bn'))}"
            case "b", 1 | 2:
                return f"{of('b')} {rng.choice(['and', 'or'])} {self.expression('b', depth - 1)}"
            case "b", _:
                both = rng.choice("nnns")
                return f"{of(both)} {one_of('<|<=|>|>=|==|~=')(rng)} {of(both)}"
            case "t", _:
                named = rng.choice(["", "", f"x = {of('n')}; ", f"[key({of('n')})] = {of('s')}, "])
                return f"{{{named}{self.values(depth - 1)}}}"
        return f"function{self.function(depth - 1)}"

    def function(self, depth: int) -> str:
        outer = list(self.names), self.has_varargs
        params = list(dict.fromkeys(self.new_name("n") for _ in range(self.rng.randrange(3))))
        self.names += params
        self.has_varargs = self.rng.random() < 0.5
        body = f"{self.statements(depth)} return {self.values(2)}"
        result = f"({', '.join(params + ['...'] * self.has_varargs)}) tick() {body} end"
        self.names, self.has_varargs = outer
        return result

    def statements(self, depth: int) -> str:
        return "".join(self.statement(depth) + self.rng.choice(["; ", ";\n"]) for _ in range(self.rng.randint(1, 3)))

    def block(self, depth: int, *names: str, is_loop: bool = False) -> str:
        outer = list(self.names)
        self.names += names
        result = self.statements(depth - 1)
        if is_loop:
            result = f"tick() {result} if {self.expression('b', 1)} then break end"
        self.names = outer
        return result

    def statement(self, depth: int) -> str:
        rng, value = self.rng, self.expression
        kind = rng.choice("nnnstf" if depth > 0 else "nnst")
        match rng.randrange(15 if depth > 0 else 6):
            case 0:
                result = f"local {(name := self.new_name(kind))} = {value(kind, 3 if kind != 'f' else depth)}"
                self.names.append(name)
                return result
            case 1 | 2:
                return f"{self.variable(kind)} = {value(kind, 3 if kind != 'f' else depth)}"
            case 3:
                targets = [rng.choice([self.variable("n"), self.field(1)]) for _ in range(rng.randint(1, 3))]
                return f"{', '.join(targets)} = {value('n', 2)}, {value('n', 1)}, {self.values(1, 1)}"
            case 4:
                return f"{self.field(1)} = {value('n', 2)}"
            case 5:
                return f"record({self.values(3)})"
            case 6:
                second = f"elseif {value('b', 2)} then {self.block(depth)}" * rng.randrange(2)
                return f"if {value('b', 3)} then {self.block(depth)} {second} else {self.block(depth)} end"
            case 7:
                name, limits = (
                    self.new_name("n"),
                    one_of("1, 3|3, 1, -1|0.1, 1, 0.3|'1', '2'|1, 0|1, n1|n2, 2, n1")(rng),
                )
                return f"for {name} = {limits} do {self.block(depth, name, is_loop=True)} end"
            case 8:
                name, items = self.new_name("n"), one_of("ipairs(%s)|pairs({unpack(%s)})|next, {unpack(%s)}")(rng)
                return f"for _, {name} in {items % value('t', 2)} do {self.block(depth, name, is_loop=True)} end"
            case 9:
                return f"while {value('b', 2)} do {self.block(depth, is_loop=True)} end"
            case 10:
                return f"repeat local done = {value('b', 2)}; {self.block(depth, is_loop=True)} until done or fuel < 50"
            case 11:
                self.names.append(name := self.new_name("f"))
                return f"local function {name}{self.function(depth - 1)}"
            case 12:
                table = self.variable("t")
                return f"function {table}:m{self.function(depth - 1)} record({table}:m({self.values(1)}))"
            case 13:
                return f"record(caught(pcall({value('f', depth)}, {self.values(1, 1)})))"
        return f"do {self.block(depth)} end"


def program(rng: Random) -> str:
    of = Program(rng)
    checks = "".join(f"check(function(...) {of.block(3)} end)\n" for _ in range(3))
    return f"{SETUP}{checks}return n1, n2, s1, t1, trace"


def source_text(rng: Random) -> str:
    """Compiles a program with one token changed, or evaluates an odd literal."""
    if rng.random() < 0.5:
        pieces = [*"'\"\\\\[]=-.0019exan \n\r", "[[", "]]", "[=[", "]=]", "--", "\\256", "\\65", "\\\n", "..", "0x"]
        quote = rng.choice([("", ""), ("'", "'"), ("[[", "]]"), ("1 --", "\n+ 1"), ("1", "")])
        literal = "".join(rng.choices(pieces, k=rng.randint(1, 4))).join(quote)
        return f"local f, e = loadstring({quoted('return ' + literal)}, '=s') if f then return f() end return plain(e)"
    tokens = re.findall(r"\w+|\.+|[<>=~]=|[^ ]", Program(rng).statement(1))
    at = rng.randrange(len(tokens))
    tokens[at : at + rng.randrange(2)] = [one_of("|end|(|)|,|;|=|...|break|return|local|\n|:|{|not|1|goto|@|::")(rng)]
    return f"local f, e = loadstring({quoted(' '.join(tokens))}, '=s') return type(f), plain(e)"


def control(rng: Random) -> str:
    """An error, a yield or a return, through a few calls of different kinds."""
    thrown = one_of("'mine'|'mine'|'mine'|{err='mine'}|{}|nil")(rng)
    body = rng.choice(
        [f"error({thrown}, {rng.randrange(5)})"] * 3
        + ["return coroutine.yield(1, nil)"] * 2
        + ["return 1, nil, 3, nil", "return", "return nil + 1", "assert(nil, 'mine')", "redis.call('nope')"]
        + ["return (function(a, ...) return a, arg end)(1, nil, 3)", "return type(coroutine.running())"]
    )
    callers = [
        "return f()",
        "return (f())",
        "local r = {f()} return r",
        "return caught(pcall(f))",
        "return xpcall(f, function(e) return plain(e), 2 end)",
        "return xpcall(f, function(e) error(e) end)",
        "return coroutine.wrap(f)()",
        "local c = coroutine.create(f) return {caught(coroutine.resume(c))}, coroutine.status(c), "
        "caught(coroutine.resume(c, 5, 6))",
        "return setmetatable({}, {__index = f}).x",
        "return setmetatable({}, {__call = f})()",
        "return 'a' .. setmetatable({}, {__concat = f}) .. 'b'",
        "local m = {__lt = f} return setmetatable({}, m) <= setmetatable({}, m)",
        "return tostring(setmetatable({}, {__tostring = f}))",
        "for a, b in f do return a, b end",
        "return ('a'):gsub('.', f)",
        "table.sort({1, 2}, f)",
        "return table.foreach({1}, f)",
    ]
    wrappers = "".join(f"local f = function()\n{caller} end\n" for caller in rng.choices(callers, k=rng.randint(1, 3)))
    return f"local f = function() {body} end\n{wrappers}return f()"
