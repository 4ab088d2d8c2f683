//! Whole files: one that Redis 7.0.15 wrote, our own, and damaged ones.

use std::sync::atomic::AtomicBool;

use super::*;
use crate::rdb::dump::{Source, write};
use crate::rdb::load::{Expired, Loaded, load};
use crate::testing::Bench;

/// Strings, a list, sets, a sorted set, a hash, a stream, a library of functions, an expiry, database 3.
const OF_REDIS: &str = "\
    524544495330303130fa0972656469732d76657206372e302e3135fa0a72656469732d62697473c040fa056374696d65c220\
    62296bfa08757365642d6d656dc248701100fa08616f662d62617365c000f5404423216c7561206e616d653d6c69620a7265\
    6469732e72656769737465725f66756e6374696f6e282766272c2066756e6374696f6e28292072657475726e203120656e64\
    29fe00fb0a01130673747265616d0110000000000000000100000000000000011d1d0000000a000101000101018166020001\
    0201000100018176020401ff0101010101000001010167000081ffffffffffffffff000000067061636b6564c30a40780261\
    6261e06a01016162100468617368121200000004008166028176028167020701ff0205776f72647302017901780005706c61\
    696e017611047a7365741414000000040081610283312e35048162020201ff0b04696e747314040000000300000001000000\
    020000007011010012046c69737401020f0f00000003008161028162020301fffc00d8c32cbb03000000086578706972696e\
    67017600066e756d626572c13930fe03fb010000056f746865720177ff9d6b6720872f02fd\
";

fn of_redis() -> Vec<u8> {
    let digits: Vec<u8> = OF_REDIS.bytes().filter(u8::is_ascii_hexdigit).collect();
    let pairs = digits.as_chunks::<2>().0.iter().map(|pair| std::str::from_utf8(pair).expect("digits"));
    pairs.map(|pair| u8::from_str_radix(pair, 16).expect("a byte")).collect()
}

fn load_into(bench: &mut Bench, file: &[u8]) -> (Outcome<()>, Loaded) {
    let mut loaded = Loaded::default();
    let keys = &mut bench.server.keys;
    let result = load(file, keys, 1_000, Expired::LeftOut, &mut loaded, &mut |_| Ok(()));
    (result, loaded)
}

fn dump(bench: &mut Bench, unix_ms: u64) -> Vec<u8> {
    bench.server.keys.begin(unix_ms);
    let source = Source::new(&mut bench.server.keys, unix_ms).expect("a view").expect("a store with views");
    let mut file = Vec::new();
    let written = write(&source, &mut file, &AtomicBool::new(false)).expect("a file");
    assert_eq!(written.bytes, file.len() as u64);
    file
}

/// What a client sees of the keys of [`OF_REDIS`].
const SEEN: &str = r#"
    > GET plain
    v
    > GET number
    12345
    > STRLEN packed
    :120
    > GETRANGE packed 116 -1
    abab
    > PEXPIRETIME expiring
    :4102444800000
    > LRANGE list 0 -1
    [a b 3]
    > SORT ints
    [1 2 70000]
    > SORT words ALPHA
    [x y]
    > ZRANGE zset 0 -1 WITHSCORES
    [a 1.5 b 2]
    > HMGET hash f g
    [v 7]
    > XRANGE stream - +
    [[1-1 [f v]]]
    > XPENDING stream g
    [:0 nil nil nil]
    > SELECT 3
    +OK
    > GET other
    w
    > SELECT 0
    +OK
"#;

/// What the function of [`OF_REDIS`] says, as it is stored.
fn function(bench: &mut Bench) -> String {
    let backend = bench.server.keys.txn().backend().clone();
    bench.server.state.scripts.libraries.restore(&*backend).expect("libraries");
    bench.run("FCALL f 0")
}

#[test]
fn redis_rdb_file_survives_load_dump_and_reload() {
    let mut bench = Bench::new();
    bench.script("> SET plain before\n+OK\n> RPUSH hash x\n:1");
    let (result, loaded) = load_into(&mut bench, &of_redis());
    result.expect("a sound file");
    assert_eq!((loaded.keys + loaded.unknown, loaded.expired, loaded.functions), (11, 0, 1));
    assert_eq!(loaded.bytes, of_redis().len() as u64);
    bench.script(SEEN);
    assert_eq!(function(&mut bench), ":1");
    let file = dump(&mut bench, 1_000);
    assert_eq!(check(&file[..]).expect("a sound file").keys, loaded.keys);
    let mut other = Bench::new();
    load_into(&mut other, &file).0.expect("a sound file");
    other.script(SEEN);
    assert_eq!(function(&mut other), ":1");
    // The same keys in the same order: the same bytes.
    assert_eq!(dump(&mut other, 1_000), file);
    // Of keys whose time has come there is nothing.
    let later = dump(&mut other, 4_102_444_800_000);
    assert_eq!(check(&later[..]).expect("a sound file").keys, loaded.keys - 1);
}

/// A file that is cut anywhere is an error, with a place within it; the keys before are stored whole.
#[test]
fn truncated_file_reports_its_offset() {
    let file = of_redis();
    for len in 0..file.len() {
        match check(&file[..len]) {
            Err(Trouble::File { offset, .. }) => assert!(offset <= len as u64, "{len}: {offset}"),
            other => panic!("{len}: {other:?}"),
        }
    }
    let mut bench = Bench::new();
    let (result, loaded) = load_into(&mut bench, &file[..file.len() - 10]);
    assert!(matches!(result, Err(Trouble::File { .. })));
    assert_eq!(bench.run("DBSIZE"), format!(":{}", loaded.keys));
    assert_eq!(bench.run("GET number"), "12345");
}

/// No byte may be another one.
#[test]
fn corrupt_file_is_detected() {
    let file = of_redis();
    for at in 0..file.len() {
        let mut damaged = file.clone();
        damaged[at] ^= 1 << (at % 8);
        // The version does not tell what it was.
        if at < 9 && check(&damaged[..]).is_ok() {
            panic!("byte {at} may be another one");
        }
        assert!(check(&damaged[..]).is_err(), "byte {at}");
    }
}

/// A length is no reason to take memory.
#[test]
fn declared_length_without_its_bytes_is_rejected() {
    let mut file = b"REDIS0009\x00\x01k\x80\x1f\xff\xff\xff".to_vec();
    file.extend([0; 100]);
    let Err(Trouble::File { offset, what }) = check(&file[..]) else { panic!("it is cut") };
    assert_eq!((offset, &*what), (117, "the file ends early: it is cut, in key k of database 0"));
    file.splice(12..17, [0x81, 0, 0, 1, 0, 0, 0, 0, 0]);
    let Err(Trouble::File { what, .. }) = check(&file[..]) else { panic!("it is too long") };
    assert_eq!(what, "a string is longer than 512 MiB, in key k of database 0");
}

/// What is read of a stream is given before more of it is read.
#[test]
fn stream_is_buffered_one_piece_at_a_time() {
    let mut bench = Bench::new();
    for id in 1..=3 {
        bench.run(&format!("XADD s {id}-0 f {}", "v".repeat(100_000)));
    }
    let file = dump(&mut bench, 1_000);
    let mut reader = FileReader::new(&file[..]).expect("a file");
    let key = loop {
        match reader.next_record().expect("a sound file") {
            Some(Record::Key(key)) => break key,
            other => assert!(other.is_some()),
        }
    };
    let mut given = 0;
    let wrong = reader.value(&key, &mut |_| {
        given += 1;
        if given == 2 { Err(Fail::of("ERR enough")) } else { Ok(()) }
    });
    assert!(matches!(wrong, Err(Trouble::Taker(_))), "{wrong:?}");
    assert!(reader.offset() < file.len() as u64 * 3 / 4 && reader.raw.len() < 150_000, "{}", reader.offset());
}

#[test]
fn duplicate_members_are_corruption() {
    for file in
        [&b"REDIS0004\x02\x01s\x02\x01a\x01a\xff"[..], b"REDIS0004\x04\x01h\x02\x01f\x01a\x01f\x01b\xff"]
    {
        let mut bench = Bench::new();
        let (result, loaded) = load_into(&mut bench, file);
        assert!(matches!(result, Err(Trouble::File { offset: 12, .. })), "{result:?}");
        assert_eq!((loaded.keys, bench.run("DBSIZE")), (0, ":0".to_owned()));
        // Whoever checks the file before finds the same.
        assert!(matches!(check(file), Err(Trouble::File { offset: 12, .. })));
    }
}

/// Redis takes longer names than this server: a file that has one is refused before anything is stored.
#[test]
fn a_check_refuses_what_cannot_be_stored() {
    let long = [&b"\x80\0\0\xff\xff"[..], &[b'n'; 0xffff]].concat();
    let name = "ERR key, member or field is longer than 65500 bytes";
    for (body, wrong) in [
        ([b"\0", &long[..], b"\x01v"].concat(), name),
        ([b"\x02\x01k\x01", &long[..]].concat(), name),
        ([b"\x04\x01k\x01", &long[..], b"\x01v"].concat(), name),
        ([b"\x05\x01k\x01", &long[..], &[0; 8]].concat(), name),
        (b"\x02\x01k\0".to_vec(), "a collection is empty (at byte 12)"),
        ([b"\x01\x01k\x01", &long[..]].concat(), ""),
    ] {
        let file = [b"REDIS0004", &body[..], b"\xff"].concat();
        let checked = check(&file[..]).map(drop).map_err(|trouble| trouble.to_string());
        let loaded = load_into(&mut Bench::new(), &file).0.map_err(|trouble| trouble.to_string());
        if wrong.is_empty() {
            assert_eq!((checked, loaded), (Ok(()), Ok(())));
            continue;
        }
        let checked = checked.expect_err("a key that cannot be stored");
        assert!(checked.starts_with(wrong), "{checked}");
        assert_eq!(loaded.expect_err("the same"), wrong);
    }
}

/// A collection with more members than are remembered, of a master that has yet to say that it expired.
#[test]
fn a_large_set_that_expired_is_kept_for_the_master() {
    let members = crate::rdb::rules::NAMES_MAX as u32 + 1;
    let mut file = b"REDIS0004\xfc\x01\0\0\0\0\0\0\0\x02\x01s\x80".to_vec();
    file.extend_from_slice(&members.to_be_bytes());
    for member in 0..members {
        file.push(4);
        file.extend_from_slice(&member.to_be_bytes());
    }
    file.push(0xff);
    let mut bench = Bench::new();
    let mut loaded = Loaded::default();
    let keys = &mut bench.server.keys;
    load(&file[..], keys, 1_000, Expired::Kept, &mut loaded, &mut |_| Ok(())).expect("a sound file");
    assert_eq!(loaded.keys, 1);
}

#[test]
fn unsupported_file_formats_are_rejected() {
    for (file, what) in [
        (&b"REDIS"[..], "this is no RDB file: it is too short"),
        (b"hello world", "this is no RDB file: it does not begin with REDIS and a version"),
    ] {
        let Err(Trouble::File { what: said, .. }) = check(file) else { panic!("{what}") };
        assert_eq!(said, what);
    }
}

fn long(len: usize) -> Vec<u8> {
    [&[0x80], &(len as u32).to_be_bytes()[..]].concat()
}

/// An LZF string: `start`, which has two bytes at least, its last two bytes `132 * runs` times more, and the
/// end of a listpack.
fn lzf(start: &[u8], runs: usize) -> Vec<u8> {
    let packed = [&[start.len() as u8 - 1], start, &[0xe0, 255, 1].repeat(runs), &[0, 0xff]].concat();
    [&[0xc3], &long(packed.len())[..], &long(start.len() + 264 * runs + 1), &packed].concat()
}

/// A compressed listpack of `items` and a long run of zeros.
fn zeros_after(items: &[u8], runs: usize) -> Vec<u8> {
    let bytes = (6 + items.len() + 2 + 264 * runs + 1) as u32;
    lzf(&[&bytes.to_le_bytes()[..], &[0xff, 0xff], items, &[0, 1]].concat(), runs)
}

#[test]
fn excessive_expansion_is_rejected_and_names_the_limit() {
    let declares = |len: usize| [&[0xc3], &long(len / 80)[..], &long(len)].concat();
    let wide = zeros_after(&[1, 1, 0, 1, 0xf3, 0, 0, 0, 0x10, 5], 10);
    for (records, limit) in [
        ([b"\x00\x01k", &declares(513 << 20)[..]].concat(), "a string is longer than 512 MiB"),
        ([b"\x00", &declares(500 << 20)[..]].concat(), "longer than 65500 bytes"),
        ([b"\x02\x01k\x01", &declares(500 << 20)[..]].concat(), "longer than 65500 bytes"),
        ([b"\xf5", &declares(65 << 20)[..]].concat(), "longer than 64 MiB"),
        ([b"\xfa", &long(65 << 20)[..]].concat(), "longer than 64 MiB"),
        ([b"\x12\x01k\x01\x02", &zeros_after(&[], 30_000)[..]].concat(), "(1048576, plus 8 for each byte)"),
        ([b"\x13\x01k\x01\x10", &[0; 16][..], &wide].concat(), "more than 1048576 fields"),
    ] {
        let error = check(&[b"REDIS0011", &records[..]].concat()[..]).expect_err(limit).to_string();
        assert!(error.contains(limit), "{limit}: {error}");
    }
}

/// Redis compresses a list of equal elements to a byte for 30 of them, in blocks of 8 KiB.
#[test]
fn the_element_limit_does_not_apply_to_the_sum_of_ordinary_blocks() {
    let block = [&[2], &zeros_after(&[], 30)[..]].concat();
    let file = [b"REDIS0011\x12\x01k", &long(500)[..], &block.repeat(500), &[0xff], &[0; 8]].concat();
    assert!(500 * 30 * 132 > nokv_redis_data::rdb::value::elements_max(file.len()));
    assert_eq!(check(&file[..]).expect("a sound file").keys, 1);
}

#[test]
fn payloads_name_the_limit_of_their_compressed_strings() {
    let string = [&[0], &lzf(b"ab", (512 << 20) / 264 + 1)[..]].concat();
    let fail =
        nokv_redis_data::rdb::check(Body { dialect: Dialect::Redis, version: 9, bytes: &string }, |_| Ok(()))
            .expect_err("too large");
    assert_eq!(fail.line(), "ERR Bad data format: compressed strings expand to more than 512 MiB");
    let library = [&[0xf5], &lzf(b"ab", (64 << 20) / 264 + 1)[..], &[10, 0]].concat();
    let library = [&library[..], &crc::crc64(&library).to_le_bytes()].concat();
    let fail = functions::read(&library).expect_err("too large");
    assert!(fail.line().ends_with("it expands to more than 64 MiB"), "{}", fail.line());
}
