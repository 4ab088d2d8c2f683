//! The libraries that scripts of Redis know: `cjson`, `cmsgpack`, `struct`.

use nokv_lua::{Args, Error, Host, Lua, Step, Value};

struct Nothing;

impl Host for Nothing {
    fn call(&mut self, _: u32, _: &mut Args<'_>) -> Result<(), Error> {
        Ok(())
    }
}

fn run(lua: &mut Lua, source: &str) -> String {
    let program = lua.load(source.as_bytes(), "script").expect("a program");
    lua.start(program, &[]);
    let values = match lua.run(&mut Nothing, u32::MAX) {
        Ok(Step::Done(values)) => values,
        Ok(Step::Paused) => panic!("endless: {source}"),
        Err(failure) => vec![failure.value],
    };
    let shown = values.into_iter().map(|value| match value {
        Value::Text(text) => String::from_utf8_lossy(lua.heap.bytes(text)).into_owned(),
        Value::Number(number) => number.to_string(),
        Value::Bool(is) => is.to_string(),
        other => other.type_name().to_owned(),
    });
    shown.collect::<Vec<_>>().join(" ")
}

fn check(cases: &[(&str, &str)]) {
    let mut lua = Lua::new(64 << 20);
    let ran = cases.iter().map(|(source, _)| format!("{source}\n => {}\n", run(&mut lua, source)));
    let wanted = cases.iter().map(|(source, result)| format!("{source}\n => {result}\n"));
    let wrong: Vec<_> = ran.zip(wanted).filter(|(ran, wanted)| ran != wanted).collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn json() {
    check(&[
        ("return cjson.encode({1, 'a', true, cjson.null, {x = 1.5}})", r#"[1,"a",true,null,{"x":1.5}]"#),
        (
            "return cjson.encode({}), cjson.encode('a/\"\\n\\1'), cjson.encode(1e20)",
            r#"{} "a\/\"\n\u0001" 1e+20"#,
        ),
        ("return cjson.encode({[1] = 1, [3] = 3})", "[1,null,3]"),
        (
            "return pcall(cjson.encode, {[1] = 1, [1000] = 2})",
            "false Cannot serialise table: excessively sparse array",
        ),
        (
            "return pcall(cjson.encode, {print = function() end})",
            "false Cannot serialise function: type not supported",
        ),
        ("return pcall(cjson.encode, 0/0)", "false Cannot serialise number: must not be NaN or Inf"),
        (
            "local t = {} t[1] = t return pcall(cjson.encode, t)",
            "false Cannot serialise, excessive nesting (1001)",
        ),
        (
            "local v = cjson.decode('{\"a\": [1, 2.5, \"\\\\u00e9\\\\ud83d\\\\ude00\", null, false]}') return v.a[1], v.a[2], v.a[3], v.a[4] == cjson.null, v.a[5]",
            "1 2.5 é😀 true false",
        ),
        ("return pcall(cjson.decode, '[1,]')", "false Expected value but found T_ARR_END at character 4"),
        ("return pcall(cjson.decode, '{\"a\" 1}')", "false Expected colon but found T_NUMBER at character 6"),
        ("return pcall(cjson.decode, 'nope')", "false Expected value but found invalid token at character 1"),
        ("return pcall(cjson.decode, '')", "false Expected value but found T_END at character 1"),
        (
            "return pcall(cjson.decode, ('['):rep(2000))",
            "false Found too many nested data structures (1001) at character 1001",
        ),
        (
            "cjson.encode_number_precision(3) local s = cjson.encode(3.14159) cjson.encode_number_precision(14) return s",
            "3.14",
        ),
    ]);
}

#[test]
fn msgpack() {
    check(&[
        (
            "local v = {a = {1, -1, 300, 70000, 5000000000, -40, -200, -40000, -3000000000}, b = 'text', c = 0.5, d = 0.1, e = true}\nlocal w = cmsgpack.unpack(cmsgpack.pack(v))\nreturn table.concat(w.a, ','), w.b, w.c, w.d, w.e",
            "1,-1,300,70000,5000000000,-40,-200,-40000,-3000000000 text 0.5 0.1 true",
        ),
        (
            "local function hex(s) return (s:gsub('.', function(c) return ('%02x'):format(c:byte()) end)) end return hex(cmsgpack.pack({1, 2, 'a'})), hex(cmsgpack.pack({x = 1})), hex(cmsgpack.pack(0.1))",
            "930102a161 81a17801 cb3fb999999999999a",
        ),
        ("return cmsgpack.unpack(cmsgpack.pack(1, 'b', false))", "1 b false"),
        (
            "local s = cmsgpack.pack(1, 2, 3) local at, first = cmsgpack.unpack_one(s) return at, first, cmsgpack.unpack_limit(s, 2, at)",
            "1 1 -1 2 3",
        ),
        ("return pcall(cmsgpack.unpack, '\\147\\1')", "false Missing bytes in input."),
        ("return pcall(cmsgpack.unpack, '\\193')", "false Bad data format in input."),
        ("return pcall(cmsgpack.unpack, ('\\145'):rep(5000))", "false Bad data format in input."),
        ("return pcall(cmsgpack.unpack, '\\221\\255\\255\\255\\255')", "false Missing bytes in input."),
        ("local t = {} t.t = t return #cmsgpack.pack(t) < 100", "true"),
    ]);
}

#[test]
fn structs() {
    check(&[
        (
            "return struct.unpack('>I2 <i4 B s c3 d', struct.pack('>I2 <i4 B s c3 d', 513, -7, 255, 'ab', 'xyz!', 1.5))",
            "513 -7 255 ab xyz 1.5 22",
        ),
        ("return struct.size('!4 b i4 h'), struct.size('b i4'), #struct.pack('>l', 1)", "10 5 8"),
        ("return struct.unpack('Bc0', '\\3abcd')", "abc 5"),
        (
            "return pcall(struct.unpack, 'i4', 'ab')",
            "false bad argument #2 to 'unpack' (data string too short)",
        ),
        ("return pcall(struct.pack, 'i40', 1)", "false integral size 40 is larger than limit of 32"),
        ("return pcall(struct.pack, 'y', 1)", "false bad argument #1 to 'pack' (invalid format option 'y')"),
        ("return pcall(struct.unpack, 'c99999999999', 'x')", "false integral size overflow"),
    ]);
}
