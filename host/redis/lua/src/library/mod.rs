//! What programs find: the libraries of Lua that are safe in a server, and four that Redis adds.
//!
//! There is nothing here that reads files, runs programs or looks into the interpreter.

use crate::code::LIBRARY_SOURCE;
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
mod search;
mod structs;
mod tables;
mod text;

pub(crate) use json::Settings as JsonSettings;
pub(crate) use math::Random;
pub(crate) use search::Progress;

/// Puts the libraries among the global variables.
pub(crate) fn open(lua: &mut Lua) {
    let globals = lua.globals();
    lua.heap.set_field(globals, "_G", Value::Table(globals));
    let version = lua.heap.text(b"Lua 5.1");
    lua.heap.set_field(globals, "_VERSION", version);
    add(lua, globals, base::FUNCTIONS);

    let specials = [
        ("pcall", Special::Pcall { unwraps: false }),
        ("collectgarbage", Special::CollectGarbage),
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
        ("resume", Special::Resume),
        ("yield", Special::Yield),
        ("status", Special::Status),
        ("running", Special::Running),
    ];
    add_specials(lua, coroutine, &specials);
    add(lua, coroutine, &[("create", base::create_coroutine)]);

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
    for (library, name, value) in [
        ("cjson", "_NAME", "cjson"),
        ("cjson", "_VERSION", "2.1.0"),
        ("cmsgpack", "_NAME", "cmsgpack"),
        ("cmsgpack", "_VERSION", "lua-cmsgpack 0.4.0"),
    ] {
        if let Value::Table(table) = lua.heap.field(globals, library) {
            let value = lua.heap.text(value.as_bytes());
            lua.heap.set_field(table, name, value);
        }
    }

    let text = lua.heap.field(globals, "string");
    let meta = lua.heap.table();
    lua.heap.set_field(meta, "__index", text);
    lua.heap.text_meta = Some(meta);

    let next = lua.heap.field(globals, "next");
    lua.heap.iterators = [lua.function("next", base::next), lua.function("ipairs", base::ipairs_step), next];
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

/// Functions that call functions of the program are written in Lua, so that the program can be paused in
/// them.
fn prelude(lua: &mut Lua) {
    struct Nobody;
    impl crate::Host for Nobody {
        fn call(&mut self, _: u32, _: &mut crate::Args<'_>) -> Result<(), crate::Error> {
            Ok(())
        }
    }

    let program = lua.load(include_bytes!("prelude.lua"), LIBRARY_SOURCE).expect("the prelude is a program");
    let helpers: [(&str, Function); 8] = [
        ("gsub", search::match_at),
        ("gsub", search::checked),
        ("gsub", search::replace_plain),
        ("sort", tables::sort_plain),
        ("foreach", |args| args.table(0).and_then(|_| args.function(1)).map(drop)),
        ("wrap", base::create_coroutine),
        ("load", |args| {
            args.function(0).and_then(|_| if args.get(1).is_nil() { Ok(()) } else { args.text(1).map(drop) })
        }),
        ("cjson", json::call_with_settings),
    ];

    let helpers = helpers.map(|(name, function)| lua.helper(name, function));
    lua.start(program, &helpers);
    let result = lua.run(&mut Nobody, u32::MAX);
    assert!(result.is_ok(), "the prelude runs: {result:?}");
    lua.end();
}
