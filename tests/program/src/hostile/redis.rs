//! The parsers of the Redis server: requests, dumps, packed collections, configuration files, JSON paths and
//! Lua.

use nokv::core::formats::redis::packed::Packed;
use nokv::core::formats::redis::{Head, Kind};
use nokv::redis::aof::commands::{Commands, Next};
use nokv::redis::aof::manifest;
use nokv::redis::resp::request::{Limits, Parser, split_words};
use nokv::redis::types::json;
use nokv::redis::{Config, conf_file, rdb as dumps};
use nokv_lua::{Args, Error, Host, Lua, Step};
use nokv_redis_data::rdb::{Body, Dialect, check, each};

/// The requests in `bytes` when they arrive `piece` bytes at a time, and whether a protocol error follows
/// them.
fn requests(bytes: &[u8], piece: usize) -> (Vec<Vec<Vec<u8>>>, bool) {
    let (mut parser, mut all, mut start, mut end) = (Parser::default(), Vec::new(), 0, 0);
    loop {
        let arrived = &bytes[start..end];
        match parser.parse(arrived, &Limits::USUAL) {
            Ok(Some(request)) => {
                all.push(parser.args(arrived).map(<[u8]>::to_vec).collect());
                parser.clear();
                start += request.len;
            }
            Ok(None) if end == bytes.len() => return (all, false),
            Ok(None) => end = bytes.len().min(end + piece),
            Err(_) => return (all, true),
        }
    }
}

/// Requests of a client. They are the same however the network splits them.
pub fn resp(bytes: &[u8]) {
    // Whether a line is too long depends on how much of it has arrived.
    let bytes = &bytes[..bytes.len().min(32 << 10)];
    let whole = requests(bytes, bytes.len());
    assert_eq!(requests(bytes, 1), whole);
    assert_eq!(requests(bytes, 7), whole);
}

/// A dump without its magic bytes, in each dialect, and the body of a `DUMP` payload.
pub fn rdb(bytes: &[u8]) {
    for magic in [b"REDIS0009", b"REDIS0017", b"VALKEY081"] {
        // A checksum of zero is not verified.
        let file = [&magic[..], bytes, &[0xff], &[0; 8]].concat();
        if let Ok(checked) = dumps::file::check(&file[..]) {
            assert!(checked.keys <= bytes.len() as u64 && checked.unknown <= checked.keys);
        }
    }
    for dialect in [Dialect::Redis, Dialect::Valkey] {
        let body = Body { dialect, version: 17, bytes };
        if check(body, |_| Ok(())).is_ok() {
            assert!(each(body, |_| Ok(())).is_ok());
        }
    }
}

/// An append-only file, and a manifest. The server's own parser takes each command that the file's reader
/// passes.
pub fn aof(bytes: &[u8]) {
    if let Ok(names) = manifest::parse(bytes) {
        assert!(names.iter().all(|name| std::path::Path::new(name).components().count() == 1));
    }

    let mut input = bytes;
    let mut commands = Commands::new(&mut input, 0);
    let mut out = Vec::new();
    let mut count = 0;
    while matches!(commands.next_into(&mut out), Ok(Next::Command)) {
        count += 1;
    }
    assert!(commands.offset() <= bytes.len() as u64);
    let (parsed, is_refused) = requests(&out, out.len());
    assert!(is_refused || parsed.len() == count);
}

/// The row of a packed collection. What decodes agrees with its head, encodes again, and can be emptied.
pub fn redis_packed(bytes: &[u8]) {
    let head = Head::decode(bytes);
    for kind in [Kind::Hash, Kind::Set, Kind::SortedSet, Kind::List] {
        let Ok(Some(packed)) = Packed::decode(kind, bytes) else { continue };
        let head = head.as_ref().expect("the head of valid elements");
        assert_eq!(packed.iter().count() as u64, head.count);
        let mut copy =
            Packed::decode(kind, &packed.encode(head)).expect("a valid row").expect("a packed row");
        assert_eq!(copy, packed);
        for (part, value) in packed.iter() {
            assert_eq!(copy.get(part), Some(value));
            assert!(copy.replace(part, b"other"));
            copy.remove(part);
        }
        assert_eq!(copy.bytes(), 0);
    }
}

/// A configuration file.
pub fn redis_conf(bytes: &[u8]) {
    let quoted = conf_file::quoted(bytes);
    assert_eq!(split_words(quoted.as_bytes()), Some(vec![bytes.to_vec()]));
    // `include` reads real files. It can be spelled with escapes, or in UTF-16.
    let letters: Vec<u8> =
        bytes.iter().filter(|b| b.is_ascii_alphabetic()).map(u8::to_ascii_lowercase).collect();
    let has_escaped_name = bytes
        .split(|b| matches!(b, b'\n' | b'\r'))
        .any(|line| line.trim_ascii_start().iter().take_while(|b| **b != b' ').any(|b| *b == b'\\'));
    if !has_escaped_name && !letters.windows(7).any(|word| word == b"include") {
        let _ = conf_file::read(bytes, &mut Config::default());
    }
}

/// A JSON path, applied to a document. Each match is where its place says, and can be removed.
pub fn jsonpath(bytes: &[u8]) {
    let Ok(path) = json::parse(bytes) else { return };
    let text = r#"{"a":[1,2.5,"x",null,{"a":true,"b":[]}],"b":{"a":-1,"c d":"\u00e9"}}"#;
    let document: json::Value = text.parse().expect("a document");
    let mut copy = document.clone();
    let (places, values): (Vec<_>, Vec<_>) = path.select(&document).into_iter().unzip();
    for (place, value) in places.iter().zip(values) {
        assert_eq!(json::at_mut(&mut copy, place).as_deref(), Some(value));
    }
    let matches = places.len();
    assert!(json::remove(&mut copy, places) <= matches);
}

struct NoHost;

impl Host for NoHost {
    fn call(&mut self, _: u32, _: &mut Args<'_>) -> Result<(), Error> {
        Ok(())
    }
}

/// A Lua program, compiled and run for some steps. The interpreter stays usable afterwards.
pub fn lua(bytes: &[u8]) {
    let mut lua = Lua::new(1 << 20);
    let Ok(program) = lua.load(bytes, "script") else { return };
    lua.start(program, &[]);
    for _ in 0..20 {
        if !matches!(lua.run(&mut NoHost, 200), Ok(Step::Paused)) {
            break;
        }
    }
    lua.end();
    lua.collect_now();
    assert!(lua.load(b"return 1", "next").is_ok());
}

/// Valid inputs of one of these targets.
pub fn seeds(target: &str) -> Vec<Vec<u8>> {
    let seeds: &[&[u8]] = match target {
        "resp" => &[b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*0\r\nPING\r\n", b"SET \"a\\x41\\n\" 'b\\''\n\r\n"],
        "rdb" => &[
            b"\xfa\x01a\xc0\x01\xfe\x01\xfb\x02\x01\xfc\0\0\0\0\0\x02\0\0\0\x01k\x01v\x02\x01s\x02\x01a\x01b",
            b"\x04\x01\x01f\x01v",
            b"\x10\x0d\x0d\0\0\0\x02\0\x81f\x02\x81v\x02\xff",
            b"\x0b\x0c\x02\0\0\0\x02\0\0\0\x01\0\x02\0",
            b"\0\xc3\x05\x0a\0a\xe0\0\0",
        ],
        "aof" => &[
            b"#TS:1\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$0\r\n\r\n*1\r\n$5\r\nMU",
            b"file a.1.base.rdb seq 1 type b\nfile \"a 2\" seq 2 type i startoffset 0\n",
        ],
        "redis_packed" => &[
            b"\x02\0\x03\x02\x0a\x01b\x03xyz\x01a\x011",
            b"\x02\x01\x01\x02\x06\x01b\0\x01a\0",
            b"\x02\x80\x08\x01aaaaaaaabbbbbbbb\x12\x08position\x08an-entry",
        ],
        "redis_conf" => &[
            b"# note\nport 6379\nbind 127.0.0.1 -::1\nsave 3600 1\nmaxmemory 1gb\nrequirepass \"a\\x20b\"\n",
            b"user ada on >secret %R~a:* &news (+get ~b) -@all\nclient-output-buffer-limit pubsub 1mb 0 60\n",
        ],
        "jsonpath" => &[
            b"$..a[0,-1]['b',\"a\"][1:3:2].*",
            b".b[\"c d\"]",
            b"$.a[?(@ > 1 && (@.a == true || @ =~ \"^x\") || $.b.a != null)]",
        ],
        "lua" => &[
            b"local t = {1, nil, n = 2, ...} for k, v in pairs(t) do t[k] = v .. '' end return #t, unpack(t)",
            b"return ('a1 b2'):gsub('(%a)(%d-)%f[%W]', '%2%1'), string.format('%5.2f %q', 1, 'x'), ('ab'):rep(3):find('b()')",
            b"local c = coroutine.wrap(function(a) while true do a = coroutine.yield(a ^ 2) end end) return c(2), pcall(error, {})",
            b"local t = setmetatable({3, 1}, {__index = math.max}) table.sort(t, function(a, b) return a > b end) return table.concat(t)",
            b"return cjson.decode(cjson.encode({a = {1}})), cmsgpack.unpack(cmsgpack.pack(1, {2})), struct.unpack('>I2s', struct.pack('>I2s', 1, 'a')), bit.tohex(-1)",
            b"local i = 0 repeat i = i + 1 if i % 2 == 0 then break end until i > 0x10 --[==[ x ]==] return loadstring('return [[a]]')()",
        ],
        _ => &[],
    };
    seeds.iter().map(|seed| seed.to_vec()).collect()
}
