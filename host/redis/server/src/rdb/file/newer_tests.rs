//! Files that Redis 7.4.7, Redis 8.8.0 and Valkey 9.1.0 wrote in cluster mode: a string, a stream with a
//! group, and a hash. That of Redis 8.8 also has an array and a vector set.

use super::*;
use crate::rdb::load::{Expired, Loaded, load};
use crate::testing::{Bench, replies};

const REDIS_7_4: &str = "\
    524544495330303132fa0972656469732d76657205372e342e37fa0a72656469732d62697473c040fa056374696d65c2dc70\
    316bfa08757365642d6d656dc280412600fa08616f662d62617365c000fe00fb0301f44ef40101fc00d8c32cbb0300000001\
    730176f46dae01001001680d0d0000000200816602817602fff47f9f01001501780110000000000000000100000000000000\
    011d1d0000000a0001010001010181660200010201000100018176020401ff01010101010000010101670101010100000000\
    00000001000000000000000172dc20b9a20100000101016372dc20b9a201000072dc20b9a201000001000000000000000100\
    00000000000001ff1fae9df1936cbf0d\
";
const REDIS_8_8: &str = "\
    524544495330303134fa0972656469732d76657205382e382e30fa0a72656469732d62697473c040fa056374696d65c2de70\
    316bfa08757365642d6d656dc2788b2700fa08616f662d62617365c000fa10636c75737465722d61736d2d7461736b00fe00\
    fb0501f44ef40101fc00d8c32cbb0300000001730176f45e51010007017681bde72da2bb1eb4000202020102500102000501\
    6505023f7f0206020102800100000002000220020002813f64f92e400f1bbd00f46dae01001001680d0d0000000200816602\
    817602fff47c8701001c0161040100000301780101010000000000000002020000000000000c4003001a612d737472696e67\
    2d746861742d69732d6e6f742d736d616c6cf47f9f01001b01780110000000000000000100000000000000011d1d0000000a\
    0001010001010181660200010201000100018176020401ff0101010101000001010167010101010000000000000001000000\
    00000000012ee620b9a2010000010101632ee620b9a20100002ee620b9a20100000100000000000000010000000000000001\
    0040644064000000ffe40d52e2ff3324b9\
";
const VALKEY_9_1: &str = "\
    56414c4b4559303830fa0a76616c6b65792d76657205392e312e30fa0a72656469732d62697473c040fa056374696d65c2e1\
    70316bfa08757365642d6d656dc2b8532d00fa08616f662d62617365c000fe00fb0301fa09736c6f742d696e666f0a333832\
    382c312c312c30fc00d8c32cbb0300000001730176fa09736c6f742d696e666f0b31313639342c312c302c301001680d0d00\
    00000200816602817602fffa09736c6f742d696e666f0b31363238372c312c302c3015017801100000000000000001000000\
    00000000011d1d0000000a0001010001010181660200010201000100018176020401ff010101010100000101016701010101\
    00000000000000010000000000000001cdef20b9a201000001010163cdef20b9a2010000cdef20b9a2010000010000000000\
    0000010000000000000001ff4d8618b111fc04ce\
";
/// `DUMP` of the array.
const ARRAY: &str = "\
    1c040100000301780101010000000000000002020000000000000c4003001a612d737472696e672d746861742d69732d6e6f\
    742d736d616c6c0e00b7e0a141c454cb4e\
";

pub(super) fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("a byte")).collect()
}

pub(super) fn loaded(file: &[u8]) -> Bench {
    let mut bench = Bench::new();
    let keys = &mut bench.server.keys;
    load(file, keys, 1_000, Expired::LeftOut, &mut Loaded::default(), &mut |_| Ok(())).expect("a valid file");
    bench
}

pub(super) fn unsupported(file: &[u8]) -> Vec<String> {
    let mut all = Vec::new();
    let checked = check_with(file, &mut |record| {
        if let Record::Key(key) = record {
            all.extend(key.unsupported());
        }
        Ok(())
    });
    assert_eq!(checked.expect("a valid file").unknown, all.len() as u64);
    all.sort();
    all
}

pub(super) fn restore(bench: &mut Bench, payload: &[u8]) -> String {
    let client = bench.client.clone();
    bench.server.request(&client, &[b"RESTORE", b"k", b"0", payload, b"REPLACE"]);
    replies(&client)
}

#[test]
fn files_of_newer_servers_load_and_no_prefix_of_them_does() {
    for file in [REDIS_7_4, REDIS_8_8, VALKEY_9_1].map(bytes) {
        let mut bench = loaded(&file);
        let seen = ["DBSIZE", "PEXPIRETIME s", "HGET h f", "XPENDING x g"].map(|command| bench.run(command));
        assert_eq!(seen, [":3", ":4102444800000", "v", "[:1 1-1 1-1 [[c 1]]]"]);
        assert!((0..file.len()).all(|end| check(&file[..end]).is_err()));
    }
}

#[test]
fn unsupported_types_are_named_with_their_keys() {
    let file = bytes(REDIS_8_8);
    assert_eq!(
        unsupported(&file),
        [
            "key a of database 0 has the unsupported type array",
            "key v of database 0 has the unsupported type vectorset"
        ]
    );
    let refused = check_with(&file[..], &mut |record| check_supported(record, false)).expect_err("an array");
    assert!(refused.to_string().contains("nokv-skip-unsupported"), "{refused}");
    let mut bench = Bench::new();
    bench.run("SET k before");
    assert_eq!(restore(&mut bench, &bytes(ARRAY)), "-ERR key k has the unsupported type array");
    assert_eq!(bench.run("GET k"), "before");
    let error = check(&b"VALKEY080\x19\x01k"[..]).expect_err("a type of Redis only").to_string();
    assert!(error.starts_with("key k has the type 25"), "{error}");
}

#[test]
fn opcode_243_depends_on_the_dialect() {
    let end = [&b"\0\x01k\x01v\xff"[..], &[0; 8]].concat();
    let import = [b"VALKEY080\xf3\x03job\x01\x00\x05", &end[..]].concat();
    assert_eq!(loaded(&import).run("GET k"), "v");
    // The class AAAB with one number; flag 1 allows dropping it.
    let metadata = |flags: u8| [0xf3, 1, flags, 1, 0, 0, 2, 5, 0];
    let file = |flags| [&b"REDIS0013"[..], &metadata(flags), &end].concat();
    assert_eq!(loaded(&file(1)).run("GET k"), "v");
    assert_eq!(unsupported(&file(0)), ["key k of database 0 has the unsupported module metadata AAAB"]);
    let payload = |flags| {
        let body = [&metadata(flags)[..], b"\0\x01v\x0d\0"].concat();
        [&body[..], &crc::crc64(&body).to_le_bytes()].concat()
    };
    assert_eq!(restore(&mut Bench::new(), &payload(1)), "+OK");
    assert!(restore(&mut Bench::new(), &payload(0)).contains("metadata AAAB"));
}
