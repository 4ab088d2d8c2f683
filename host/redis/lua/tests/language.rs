//! The language: what programs give, and what they say when they fail.

use nokv_lua::{Args, Error, Host, Lua, Step, Value};

struct Nothing;

impl Host for Nothing {
    fn call(&mut self, _: u32, _: &mut Args<'_>) -> Result<(), Error> {
        Ok(())
    }
}

fn shown(lua: &Lua, value: Value) -> String {
    match value {
        Value::Text(text) => String::from_utf8_lossy(lua.heap.bytes(text)).into_owned(),
        Value::Number(number) => number.to_string(),
        Value::Bool(is) => is.to_string(),
        other => other.type_name().to_owned(),
    }
}

/// What a program gives, or its error, as text.
fn run(lua: &mut Lua, source: &str) -> String {
    let program = match lua.load(source.as_bytes(), "script") {
        Ok(program) => program,
        Err(error) => return format!("{}: {}", error.line, String::from_utf8_lossy(&error.message)),
    };
    lua.start(program, &[]);
    // Few steps at a time: it goes on as if nothing had been.
    for _ in 0..100_000 {
        match lua.run(&mut Nothing, 7) {
            Ok(Step::Paused) => {}
            Ok(Step::Done(values)) => {
                return values.into_iter().map(|value| shown(lua, value)).collect::<Vec<_>>().join(" ");
            }
            Err(failure) => return format!("error: {}", shown(lua, failure.value)),
        }
    }
    lua.end();
    "endless".to_owned()
}

fn check(cases: &[(&str, &str)]) {
    let mut lua = Lua::new(64 << 20);
    let ran = cases.iter().map(|(source, _)| format!("{source}\n => {}\n", run(&mut lua, source)));
    let wanted = cases.iter().map(|(source, result)| format!("{source}\n => {result}\n"));
    let wrong: Vec<_> = ran.zip(wanted).filter(|(ran, wanted)| ran != wanted).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// Is a program still running after twenty slices? It is ended then.
fn pauses_often(lua: &mut Lua, source: &str) -> bool {
    let program = lua.load(source.as_bytes(), "script").expect("a program");
    lua.start(program, &[]);
    let is_running = (0..20).all(|_| lua.run(&mut Nothing, 20_000) == Ok(Step::Paused));
    lua.end();
    is_running
}

#[test]
fn slow_searches_pause_and_resume() {
    let mut lua = Lua::new(64 << 20);
    for source in [
        "('('):rep(1e5):find('%b()')",
        "('a'):rep(1e5):find('[' .. ('b'):rep(1e5) .. ']')",
        "('a'):rep(1e5):find('[' .. ('b'):rep(1e5) .. 'a]*')",
        "('a'):rep(1e6):find(('a'):rep(5e5) .. 'b', 1, true)",
        "('a'):rep(1e5):gsub('(x?)', ('%1'):rep(1e5))",
        "('a'):rep(1e5):gsub('.-b', {})",
        "('a'):rep(1e5):gmatch('a+b')()",
    ] {
        assert!(pauses_often(&mut lua, &format!("return {source}")), "{source}");
    }
    check(&[
        ("return ('a'):rep(3000):find('(.-)='), ('a'):rep(1000):match('(%w+)@')", "nil nil"),
        ("return (('a'):rep(1000) .. ' b@'):match('(%w+)@'), #('a'):rep(2e5):match('a*')", "b 200000"),
        ("local s, n = ('ab'):rep(1e5):gsub('(a)(b)', '%2%1') return s == ('ba'):rep(1e5), n", "true 100000"),
        ("return ('a'):rep(9000):find(('a?'):rep(9000))", "1 9000"),
    ]);
}

/// The results are those of Valkey 9.1.
#[test]
fn details_of_lua_5_1() {
    check(&[
        (
            "return #{1, nil, 3}, #{1, nil, 3, nil}, #{nil, nil, 3}, #{n = 1, [1] = 1, [2] = 2, [4] = 4}",
            "3 1 3 4",
        ),
        ("local function f(...) return select('#', unpack({...})) end return f('a', nil, 'c')", "3"),
        ("local t = {} for k in pairs({a = 1, b = 2, c = 3}) do t[#t + 1] = k end return unpack(t)", "a c b"),
        ("return (function(...) return arg.n, arg[2] end)(5, 6)", "2 6"),
        ("local a = 1 local function f() a = 2 return 1 end return a + f()", "3"),
        ("return pcall(function() assert(false, 12) end)", "false script:1: 12"),
        ("local function f() error('x', 2) end return pcall(function() return f() end)", "false x"),
        ("return xpcall(error, error)", "false error in error handling"),
        (
            "return pcall(string.gsub, nil, 'a', {})",
            "false bad argument #1 to 'gsub' (string expected, got nil)",
        ),
        (
            "return pcall(table.sort, {3, 1, 2, 4, 5}, function() return true end)",
            "false invalid order function for sorting",
        ),
        (
            "return tonumber('0x1p4'), tonumber('0x.8'), ('%#o %#x %.0d|%#.0f'):format(8, 255, 0, 1)",
            "16 0.5 010 0xff |1.",
        ),
        ("local t = setmetatable({{}, 'x'}, {__mode = 'v'}) collectgarbage() return t[1], t[2]", "nil x"),
        (
            "local j = cjson.new() j.encode_number_precision(2) return j.encode(1.25e3), cjson.encode(1.25e3)",
            "1.2e+03 1250",
        ),
    ]);
}

#[test]
fn expressions() {
    check(&[
        ("return 1 + 2 * 3 ^ 2 ^ 0.5 > 10, 7 % 3, -7 % 3, 7 % -3, 2 ^ 10", "true 1 2 -2 1024"),
        ("return -2 ^ 2, not nil == true, 1 .. 2, 'a' < 'b', 'a' .. 'b' == 'ab'", "-4 true 12 true true"),
        ("return '10' + 5, '0x10' * 1, 10 .. '', 1e15 .. '', 0.1 .. ''", "15 16 10 1e+15 0.1"),
        ("return nil and 1, false or 2, 1 and 2, nil or false, 1 and nil or 3", "nil 2 2 false 3"),
        ("local a, b, c = (function() return 1, 2, 3 end)() return c, b, a", "3 2 1"),
        ("return ((function() return 1, 2 end)())", "1"),
        (
            "local t = {1, 2, nil, 4, n = 5, [10] = 6, (function() return 7, 8 end)()} return t[4], t.n, t[10], t[6]",
            "4 5 6 8",
        ),
        ("local x = 5 x = x and x + 1 or x return x", "6"),
        ("local i, t = 1, {} i, t[i] = i + 1, 20 return i, t[1], t[2]", "2 20 nil"),
        ("local a, b = 1, 2 a, b = b, a return a, b", "2 1"),
        ("return #'abc', #{1, 2, 3}, #'' == 0", "3 3 true"),
        ("local s = [[\nab]] return s, [==[a]]b]==], '\\65\\n\\\\'", "ab a]]b A\n\\"),
        ("return 1 < 2 == true, 'a' ~= 'a', 1 == 1.0, '1' == 1", "true false true false"),
        ("return select('#', nil, nil), select(2, 'a', 'b', 'c'), select(-1, 1, 2)", "2 b 2"),
    ]);
}

#[test]
fn statements() {
    check(&[
        ("local s = 0 for i = 10, 1, -3 do s = s + i end return s", "22"),
        (
            "local s = 0 for i = 1, 3 do for j = 1, 3 do if j == 2 then break end s = s + i * j end end return s",
            "6",
        ),
        ("local n = 0 repeat local done = n >= 5 n = n + 1 until done return n", "6"),
        ("local n = 0 while true do n = n + 1 if n > 9 then break end end return n", "10"),
        ("if nil then return 1 elseif false then return 2 else return 3 end", "3"),
        (
            "local f = {} for i = 1, 3 do f[i] = function() i = i + 1 return i end end return f[1](), f[1](), f[2]()",
            "2 3 3",
        ),
        (
            "local function f(...) local a, b = ... return select('#', ...), a, b, ... end return f(1, nil, 3)",
            "3 1 nil 1 nil 3",
        ),
        ("local function f(n) if n == 0 then return 'end' end return f(n - 1) end return f(50000)", "end"),
        (
            "local t = {} function t.a(x) return x end function t:b(x) return self == t, x end return t.a(1), t:b(2)",
            "1 true 2",
        ),
        (
            "local k = {} for key in pairs({a = 1, b = 2, 3}) do k[#k + 1] = tostring(key) end return table.concat(k, ',')",
            "1,a,b",
        ),
        ("local s = '' for i, v in ipairs({'a', 'b', nil, 'd'}) do s = s .. i .. v end return s", "1a2b"),
        ("local c = 0 local function up() c = c + 1 return c end up() up() return c", "2"),
    ]);
}

#[test]
fn errors_report_position_and_cause() {
    check(&[
        ("local x\nreturn x.y", "error: script:2: attempt to index local 'x' (a nil value)"),
        ("return foo.bar.baz", "error: script:1: attempt to index global 'foo' (a nil value)"),
        ("local t = {a = {}} return t.a.b.c", "error: script:1: attempt to index field 'b' (a nil value)"),
        ("nothing()", "error: script:1: attempt to call global 'nothing' (a nil value)"),
        ("local t = {} t:go()", "error: script:1: attempt to call method 'go' (a nil value)"),
        ("return 1 + {}", "error: script:1: attempt to perform arithmetic on a table value"),
        (
            "local a = 'x' return a * 2",
            "error: script:1: attempt to perform arithmetic on local 'a' (a string value)",
        ),
        ("return 'a' .. {}", "error: script:1: attempt to concatenate a table value"),
        ("return 1 < 'x'", "error: script:1: attempt to compare number with string"),
        ("return {} < {}", "error: script:1: attempt to compare two table values"),
        ("return #5", "error: script:1: attempt to get length of a number value"),
        ("error('plain', 0)", "error: plain"),
        ("error({})", "error: table"),
        ("return pcall(error, 'x')", "false x"),
        ("return pcall(function() error('x') end)", "false script:1: x"),
        (
            "local function f() error('up', 2) end\nlocal ok, e = pcall(function()\nf() end) return e",
            "script:3: up",
        ),
        (
            "return xpcall(function() return nil + 1 end, function(e) return 'seen ' .. e end)",
            "false seen script:1: attempt to perform arithmetic on a nil value",
        ),
        ("return string.rep()", "error: script:1: bad argument #1 to 'rep' (string expected, got no value)"),
        ("return ('x'):rep({})", "error: script:1: bad argument #2 to 'rep' (number expected, got table)"),
        ("local t = {} t[nil] = 1", "error: script:1: table index is nil"),
        (
            "return setmetatable(1, {})",
            "error: script:1: bad argument #1 to 'setmetatable' (table expected, got number)",
        ),
        ("local function f() return 1 + f() end return f()", "error: script:1: stack overflow"),
        ("return {1, 2", "1: '}' expected near '<eof>'"),
        ("x = = 1", "1: unexpected symbol near '='"),
        ("for i = 1 do end", "1: ',' expected near 'do'"),
        ("\nlocal s = 'open", "2: unfinished string near '<eof>'"),
        ("break", "1: no loop to break near '<eof>'"),
    ]);
}

#[test]
fn metamethods_override_indexing_operators_and_calls() {
    check(&[
        (
            "local t = setmetatable({}, {__index = function(_, k) return k .. '!' end}) return t.a, rawget(t, 'a')",
            "a! nil",
        ),
        (
            "local base = {x = 1} local t = setmetatable({}, {__index = setmetatable({}, {__index = base})}) return t.x",
            "1",
        ),
        (
            "local log = {} local t = setmetatable({}, {__newindex = function(t, k, v) rawset(t, k, v * 2) end}) t.a = 2 t.a = 3 return t.a",
            "3",
        ),
        (
            "local v = {} v.__add = function(a, b) return 'sum' end v.__concat = function() return 'joined' end v.__call = function(_, x) return x end\nlocal a = setmetatable({}, v) return a + 1, 1 + a, 'x' .. a, a .. 'x' .. 'y', a(7)",
            "sum sum joined joined 7",
        ),
        (
            "local m = {__eq = function() return true end, __lt = function() return true end, __le = function() return false end}\nlocal a, b = setmetatable({}, m), setmetatable({}, m) return a == b, a < b, a <= b, a ~= b, a > b",
            "true true false false true",
        ),
        ("return tostring(setmetatable({}, {__tostring = function() return 'shown' end}))", "shown"),
        ("return getmetatable(setmetatable({}, {__metatable = 'locked'}))", "locked"),
        (
            "return pcall(setmetatable, setmetatable({}, {__metatable = 1}), {})",
            "false cannot change a protected metatable",
        ),
        ("return ('abc'):upper(), #('x'):rep(5)", "ABC 5"),
        ("local t = setmetatable({}, {__unm = function() return 'neg' end}) return -t", "neg"),
    ]);
}

#[test]
fn coroutines() {
    check(&[
        (
            "local co = coroutine.create(function(a, b) local c = coroutine.yield(a + b) local d, e = coroutine.yield(c * 2) return d + e end)\nlocal _, x = coroutine.resume(co, 1, 2) local _, y = coroutine.resume(co, 10) local _, z = coroutine.resume(co, 3, 4) return x, y, z, coroutine.status(co)",
            "3 20 7 dead",
        ),
        (
            "local gen = coroutine.wrap(function() for i = 1, 3 do coroutine.yield(i) end end) return gen(), gen(), gen()",
            "1 2 3",
        ),
        (
            "return coroutine.wrap(function() return pcall(coroutine.yield) end)()",
            "false attempt to yield across metamethod/C-call boundary",
        ),
        ("return pcall(coroutine.resume)", "false bad argument #1 to 'resume' (coroutine expected)"),
        (
            "local co = coroutine.create(function() error('oops') end) return coroutine.resume(co)",
            "false script:1: oops",
        ),
        (
            "local co = coroutine.create(function() end) coroutine.resume(co) return coroutine.resume(co)",
            "false cannot resume dead coroutine",
        ),
        ("return pcall(coroutine.yield, 1)", "false attempt to yield across metamethod/C-call boundary"),
        (
            "local co co = coroutine.create(function() return coroutine.status(co), coroutine.resume(co) end) return select(2, coroutine.resume(co))",
            "running false cannot resume running coroutine",
        ),
    ]);
}

#[test]
fn string_library_gives_lua_5_1_results() {
    check(&[
        (
            "return ('hello world'):find('o w'), ('hello'):find('l+'), ('a.b'):find('.', 1, true), ('abc'):find('x')",
            "5 3 2 nil",
        ),
        ("return ('key = value'):match('^(%w+)%s*=%s*(%w+)$')", "key value"),
        ("return ('{tag}:x'):match('{(.-)}'), ('x'):match('()'), ('[[]]'):match('%b[]')", "tag 1 [[]]"),
        ("return ('THE (quick) fox'):find('%((%a+)%)')", "5 11 quick"),
        (
            "return ('abc'):gsub('%w', '%0%0'), ('abc'):gsub('', '-'), ('hello world'):gsub('o', '0', 1)",
            "aabbcc -a-b-c- hell0 world 1",
        ),
        (
            "return ('$name is $what'):gsub('%$(%w+)', {name = 'x'}), (('a b'):gsub('%w', function(c) return c:upper() .. '!' end))",
            "x is $what A! B!",
        ),
        ("return ('abc'):gsub('b', function() end)", "abc 1"),
        (
            "return pcall(string.gsub, 'a', 'a', function() return {} end)",
            "false invalid replacement value (a table)",
        ),
        (
            "local r = {} for k, v in ('a=1, b=2'):gmatch('(%w+)=(%w+)') do r[#r + 1] = k .. v end return table.concat(r, ' ')",
            "a1 b2",
        ),
        ("local n = 0 for _ in ('abc'):gmatch('') do n = n + 1 end return n", "4"),
        ("return ('THE END'):gsub('%f[%a]%a+', string.lower)", "the end 2"),
        (
            "return string.format('%5d|%-5s|%05.1f|%x|%q|%g|%%|%c', 42, 'ab', 3.14159, 255, 'a\"b', 1e20, 65)",
            "   42|ab   |003.1|ff|\"a\\\"b\"|1e+20|%|A",
        ),
        (
            "return ('x'):byte(), string.char(72, 105), ('abc'):sub(-2), ('abc'):sub(2, 2), ('abc'):reverse()",
            "120 Hi bc b cba",
        ),
        ("return pcall(string.find, 'a', '[a')", "false malformed pattern (missing ']')"),
        (
            "return tonumber('ff', 16), tonumber('z', 36), tonumber('8', 8), tonumber(' 5 '), tonumber('5x')",
            "255 35 nil 5 nil",
        ),
    ]);
}

#[test]
fn tables_and_numbers() {
    check(&[
        (
            "local t = {3, 1, 2} table.sort(t) table.insert(t, 4) table.insert(t, 1, 0) table.remove(t, 2) return table.concat(t, ','), table.remove(t), #t",
            "0,2,3,4 4 3",
        ),
        (
            "local t = {'b', 'a', 'c'} table.sort(t, function(a, b) return a > b end) return table.concat(t)",
            "cba",
        ),
        (
            "local t = {} for i = 1, 500 do t[i] = (i * 7919) % 503 end table.sort(t, function(a, b) return a < b end) for i = 2, 500 do if t[i - 1] > t[i] then return 'wrong' end end return 'sorted'",
            "sorted",
        ),
        ("return pcall(table.sort, {1, 'x'})", "false attempt to compare string with number"),
        ("return table.maxn({1, 2, [10] = 3}), unpack({1, 2, 3}, 2)", "10 2 3"),
        (
            "return pcall(table.concat, {1, {}, 3})",
            "false invalid value (table) at index 2 in table for 'concat'",
        ),
        (
            "return math.floor(-1.5), math.ceil(1.2), math.max(1, 5, 3), math.min(4, 2), math.abs(-3), math.fmod(-7, 3)",
            "-2 2 5 2 3 -1",
        ),
        (
            "math.randomseed(5) local a = math.random() math.randomseed(5) return a == math.random(), math.random(3) <= 3",
            "true true",
        ),
        (
            "local m, e = math.frexp(10) return m, e, math.ldexp(m, e), math.modf(3.7)",
            "0.625 4 10 3 0.7000000000000002",
        ),
        (
            "return bit.band(0xff, 0x0f), bit.bor(1, 6), bit.bxor(5, 1), bit.lshift(1, 31), bit.tohex(255), bit.bnot(0), bit.arshift(-8, 1)",
            "15 7 4 -2147483648 000000ff -1 -4",
        ),
    ]);
}

/// A program ends when it needs too much, whatever it does about errors; the next one has all the memory
/// again.
#[test]
fn memory_is_bounded() {
    let mut lua = Lua::new(8 << 20);
    for source in [
        "local t = {} while true do t[#t + 1] = {} end",
        "return pcall(function() local t = {} while true do t[#t + 1] = 'x' .. #t end end)",
        "local s = 'x' while true do s = s .. s end",
        "while true do pcall(string.rep, 'x', 1e9) end",
        "local t = {} for i = 1, 1e9 do t[i] = i end",
    ] {
        assert_eq!(run(&mut lua, source), "error: not enough memory", "{source}");
    }
    // Garbage is no need.
    let source = "local s = 0 for i = 1, 60000 do local t = {i, {i}} s = s + #t end return s";
    assert_eq!(run(&mut lua, source), "120000");
}

/// No program is too deep for the stack of a thread, nor endless for a pattern.
#[test]
fn hostile_programs_are_errors() {
    let mut lua = Lua::new(64 << 20);
    let nested =
        |open: &str, close: &str| format!("return {}1{}", open.repeat(100_000), close.repeat(100_000));
    for source in [
        nested("(", ")"),
        nested("{", "}"),
        nested("- ", ""),
        nested("2^", ""),
        nested("(function() return ", " end)()"),
    ] {
        assert!(run(&mut lua, &source).contains("chunk has too many syntax levels"), "{source:.40}");
    }
    assert_eq!(run(&mut lua, &format!("return {}1", "1 + ".repeat(20_000))), "20001");
    assert_eq!(run(&mut lua, &format!("return #({}'a')", "'a' .. ".repeat(5_000))), "5001");
    assert_eq!(
        run(&mut lua, &format!("local f f = function() return f end return type(f{})", "()".repeat(200))),
        "function"
    );
    let slow = "return pcall(string.find, ('a'):rep(40), ('a-'):rep(25) .. 'b')";
    assert!(pauses_often(&mut lua, slow));
    assert_eq!(run(&mut lua, "while true do pcall(function() while true do end end) end"), "endless");
    assert_eq!(run(&mut lua, "table.sort({3, 2, 1}, function() while true do end end)"), "endless");
    assert_eq!(run(&mut lua, "return 'still there'"), "still there");
}

/// Each of these would take gigabytes within one call if the limit were checked only after it.
#[test]
fn the_libraries_check_memory_while_they_build() {
    let mut lua = Lua::new(8 << 20);
    let shared = "local s, t = ('x'):rep(1e6), {} for i = 1, 1e5 do t[i] = s end";
    for source in [
        "return cjson.encode(t)",
        "local o = {} for i = 1, 1e4 do o[i] = {[s] = 1} end return cjson.encode(o)",
        "return cjson.encode(('\\0'):rep(2e6))",
        "return cmsgpack.pack(t)",
        "return cmsgpack.pack(unpack(t))",
        "return table.concat(t)",
        "return s:gsub('.+', ('%0'):rep(1e5))",
        "return ('%q'):format(('\\0'):rep(2e6))",
        "return struct.pack(('s'):rep(1e5), unpack(t))",
        "return s:match(('(.'):rep(30) .. '.*' .. (')'):rep(30))",
        "return cjson.decode('[' .. ('0,'):rep(7e5) .. '0]')",
        "return cmsgpack.unpack('\\221\\0\\16\\0\\0' .. ('\\1'):rep(2^20))",
        "local code = ('x=1 '):rep(1e4) for i = 1, 1e5 do t[i] = loadstring(code) end",
        "local function f(...) coroutine.yield() end
         for i = 1, 1e4 do s = {s, coroutine.create(f)}
         coroutine.resume(s[2], unpack(t)) end",
        "local function f(...) return (coroutine.wrap(f)(...)) end f(unpack(t))",
    ] {
        lua.collect_now();
        assert_eq!(run(&mut lua, &format!("{shared} {source}")), "error: not enough memory", "{source}");
        assert!(lua.was_stopped());
    }
}

#[test]
fn encoders_end_on_shared_and_sparse_tables() {
    let mut lua = Lua::new(8 << 20);
    for source in [
        "local t = {} for i = 1, 60 do t = {t, t} end return pcall(cjson.encode, t)",
        "local t = {} for i = 1, 15 do t = {t, t, t, t, t, t, t, t} end return pcall(cmsgpack.pack, t)",
        "cjson.encode_sparse_array(false, 0) return cjson.encode({[2^30] = 1})",
    ] {
        let error = "error: shared or sparse tables exceed the encoder's limit of 524288 values";
        assert_eq!(run(&mut lua, source), error, "{source}");
    }
    assert_eq!(run(&mut lua, "local t = {1} return cjson.encode({t, t})"), "[[1],[1]]");
    assert!(!lua.was_stopped());
}

#[test]
fn limits_of_calls_are_errors() {
    let mut lua = Lua::new(64 << 20);
    for (source, error) in [
        ("return tostring(setmetatable({}, {__tostring = tostring}))", "limit is 200 nested calls"),
        (
            "local t = {} for i = 1, 1e5 do t[i] = pcall end return pcall(unpack(t))",
            "limit is 200 nested calls",
        ),
        ("return setmetatable({}, {__call = pcall})()", "limit is 200 nested calls"),
        ("return cmsgpack.unpack(('\\1'):rep(2e6))", "limit is 1000000"),
        ("return struct.unpack(('b'):rep(2e6), ('x'):rep(2e6))", "limit is 1000000"),
        ("return loadstring(('x=1 '):rep(2e5))", "limit of 524288 tokens"),
        ("return ('a'):rep(2e5):find(('a?'):rep(2e5))", "pattern too complex"),
        ("table.insert({}, -2^31, 1)", "position out of bounds"),
    ] {
        let said = run(&mut lua, source);
        assert!(said.contains(error), "{source}: {said:.200}");
    }
}

/// The host gets its turn after each expensive call, and not after thousands of them.
#[test]
fn native_work_counts_as_steps() {
    let mut lua = Lua::new(64 << 20);
    for work in
        ["s:upper()", "s:find('.-b$', 999000)", "local _ = s .. 'x'", "local _ = s < s", "cjson.encode(t)"]
    {
        let source = format!(
            "local s, t = ('a'):rep(1e6), {{('a'):rep(2000):byte(1, -1)}} for i = 1, 20 do {work} end"
        );
        let program = lua.load(source.as_bytes(), "script").expect("a program");
        lua.start(program, &[]);
        let mut pauses = 0;
        while lua.run(&mut Nothing, 1000).expect("no error") == Step::Paused {
            pauses += 1;
        }
        assert!(pauses >= 20, "{work}: {pauses}");
    }
}
