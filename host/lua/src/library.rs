//! What programs find: the libraries of Lua that are safe in a server, and four that Redis adds.
//!
//! There is nothing here that reads files, runs programs or looks into the interpreter.

use crate::machine::{Function, Lua, Special};
use crate::value::{TableId, Value};

mod base;
mod bits;
mod encoding;
mod format;
mod json;
mod math;
mod msgpack;
mod pattern;
mod structs;
mod tables;
mod text;

pub(crate) use json::Settings as JsonSettings;
pub(crate) use math::Random;

/// Puts the libraries among the global variables.
pub(crate) fn open(lua: &mut Lua) {
    let globals = lua.globals();
    lua.heap.set_field(globals, "_G", Value::Table(globals));
    let version = lua.heap.text(b"Lua 5.1");
    lua.heap.set_field(globals, "_VERSION", version);
    add(lua, globals, base::FUNCTIONS);
    let specials = [
        ("pcall", Special::Pcall),
        ("xpcall", Special::Xpcall),
        ("error", Special::Error),
        ("tostring", Special::ToString),
        ("getfenv", Special::GetGlobals),
        ("setfenv", Special::SetGlobals),
        ("loadstring", Special::Load),
    ];
    add_specials(lua, globals, &specials);
    let coroutine = lua.heap.table();
    lua.heap.set_field(globals, "coroutine", Value::Table(coroutine));
    let specials = [
        ("create", Special::Create),
        ("resume", Special::Resume),
        ("yield", Special::Yield),
        ("status", Special::Status),
        ("running", Special::Running),
    ];
    add_specials(lua, coroutine, &specials);
    let libraries = [
        ("string", text::FUNCTIONS),
        ("table", tables::FUNCTIONS),
        ("math", math::FUNCTIONS),
        ("os", math::CLOCK),
        ("bit", bits::FUNCTIONS),
        ("cjson", json::FUNCTIONS),
        ("cmsgpack", msgpack::FUNCTIONS),
        ("struct", structs::FUNCTIONS),
    ];
    for (name, functions) in libraries {
        let table = lua.heap.table();
        lua.heap.set_field(globals, name, Value::Table(table));
        add(lua, table, functions);
    }
    for (library, name, value) in [
        ("math", "pi", Value::Number(std::f64::consts::PI)),
        ("math", "huge", Value::Number(f64::INFINITY)),
        ("cjson", "null", Value::Null),
    ] {
        if let Value::Table(table) = lua.heap.field(globals, library) {
            lua.heap.set_field(table, name, value);
        }
    }
    for (library, names) in [
        ("cjson", [("_NAME", "cjson"), ("_VERSION", "2.1.0")]),
        ("cmsgpack", [("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")]),
    ] {
        if let Value::Table(table) = lua.heap.field(globals, library) {
            for (name, value) in names {
                let value = lua.heap.text(value.as_bytes());
                lua.heap.set_field(table, name, value);
            }
        }
    }
    if let json @ Value::Table(table) = lua.heap.field(globals, "cjson") {
        lua.heap.keep(json);
        lua.heap.json_table = Some(table);
    }
    let text = lua.heap.field(globals, "string");
    let meta = lua.heap.table();
    lua.heap.set_field(meta, "__index", text);
    lua.heap.text_meta = Some(meta);
    let next = lua.heap.field(globals, "next");
    let step = lua.function("ipairs", base::ipairs_step);
    lua.heap.keep(next);
    lua.heap.keep(step);
    lua.heap.iterators = [next, step];
    prelude(lua);
}

fn add(lua: &mut Lua, table: TableId, functions: &[(&str, Function)]) {
    for (name, function) in functions {
        let function = lua.function(name, *function);
        lua.heap.set_field(table, name, function);
    }
}

fn add_specials(lua: &mut Lua, table: TableId, specials: &[(&str, Special)]) {
    for (name, special) in specials {
        let function = lua.special(name, *special);
        lua.heap.set_field(table, name, function);
    }
}

/// Functions that call functions of the program are written in Lua, so that the program can be paused in them.
fn prelude(lua: &mut Lua) {
    struct Nobody;
    impl crate::Host for Nobody {
        fn call(&mut self, _: u32, _: &mut crate::Args<'_>) -> Result<(), crate::Error> {
            Ok(())
        }
    }
    let program = lua.load(include_bytes!("library/prelude.lua"), "").expect("the prelude is a program");
    let match_at = lua.function("gsub", text::match_at);
    let native_sort = lua.function("sort", tables::sort_plain);
    let plain = lua.function("gsub", text::replace_plain);
    lua.start(program, &[match_at, plain, native_sort]);
    let result = lua.run(&mut Nobody, u32::MAX);
    assert!(result.is_ok(), "the prelude runs: {result:?}");
    lua.end();
}
