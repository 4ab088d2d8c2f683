//! The formats of Redis 8.10 and 8.12 and of Valkey 9.2. These files and payloads are built by hand, from the
//! descriptions of those formats.

use std::io::Write;

use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};
use roaring::RoaringTreemap;

use super::newer_tests::{loaded, restore, unsupported};
use super::*;
use crate::rdb::writer::{push_length, push_string};
use crate::testing::Bench;

fn string(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    push_string(&mut out, bytes);
    out
}

/// A listpack of short strings and small numbers, as an RDB string.
fn listpack(items: &str) -> Vec<u8> {
    let entries = items.split(' ').map(|item| match item.parse::<u8>() {
        Ok(number) => vec![number, 1],
        Err(_) => [&[0x80 | item.len() as u8], item.as_bytes(), &[item.len() as u8 + 1]].concat(),
    });
    listpack_of(&Vec::from_iter(entries))
}

fn listpack_of(entries: &[Vec<u8>]) -> Vec<u8> {
    let bytes = entries.concat();
    let header =
        [&(bytes.len() as u32 + 7).to_le_bytes()[..], &(entries.len() as u16).to_le_bytes()].concat();
    string(&[&header[..], &bytes, &[0xff]].concat())
}

/// A file without a checksum. The key `last` follows `records`.
fn file(magic: &str, records: &[&[u8]]) -> Vec<u8> {
    [magic.as_bytes(), &records.concat(), b"\0\x04last\x01v\xff", &[0; 8]].concat()
}

/// A payload of Redis 8.12 without a checksum.
fn unchecked(of: u8, value: &[u8]) -> Vec<u8> {
    [&[of], value, &[17, 0], &[0; 8]].concat()
}

/// The reply to `read` after the value has become the key `k`, which is the same for a file and a payload.
fn read_both_ways(of: u8, value: &[u8], read: &str) -> String {
    let mut from_file = loaded(&file("REDIS0017", &[&[of], b"\x01k", value]));
    let mut from_payload = Bench::new();
    assert_eq!(restore(&mut from_payload, &unchecked(of, value)), "+OK");
    from_file.check_counters();
    from_payload.check_counters();

    let reply = from_file.run(read);
    assert!(reply == from_payload.run(read) && from_file.run("GET last") == "v");
    reply
}

fn refusal_of(file: &[u8]) -> String {
    check(file).expect_err("a refusal").to_string()
}

#[test]
fn any_version_loads_up_to_a_type_or_opcode_that_is_not_known() {
    for (magic, version) in [("REDIS0017", 17), ("REDIS0042", 42), ("VALKEY081", 81), ("VALKEY099", 99_u16)] {
        assert_eq!(loaded(&file(magic, &[])).run("GET last"), "v");
        let payload = |of: u8| {
            let body = [&[of, 1, b'v'][..], &version.to_le_bytes()].concat();
            [&body[..], &crc::crc64(&body).to_le_bytes()].concat()
        };
        assert_eq!(restore(&mut Bench::new(), &payload(0)), "+OK");

        let named = format!("60 of RDB version {version}");
        assert!(restore(&mut Bench::new(), &payload(60)).contains(&named));
        assert!(
            refusal_of(&file(magic, &[b"\x3c\x01k"])).starts_with(&format!("key k has the type {named}"))
        );
        assert!(refusal_of(&file(magic, &[b"\xe0"])).starts_with("opcode 224 of RDB version"));
    }
}

#[test]
fn only_a_payload_of_redis_8_10_or_later_may_lack_its_checksum() {
    let payload = |version: u8| [&b"\0\x01v"[..], &[version, 0], &[0; 8]].concat();
    let is_accepted = [0, 14, 15, 80].map(|version| restore(&mut Bench::new(), &payload(version)) == "+OK");
    assert_eq!(is_accepted, [false, false, true, false]);
}

#[test]
fn hashes_with_templates_are_ordinary_hashes() {
    let plain_names = b"\x01\x02\x01a\x02bb".to_vec();
    for names in [plain_names, [vec![0], listpack("a bb")].concat()] {
        for (of, values) in [(29, listpack("3 x 7")), (31, b"\x01x\xc0\x07".to_vec())] {
            assert_eq!(read_both_ways(of, &[&names[..], &values].concat(), "HMGET k a bb"), "[x 7]");
        }
        for values in ["3 x", "3 x 7 y"] {
            let payload = unchecked(29, &[names.clone(), listpack(values)].concat());
            assert_eq!(restore(&mut Bench::new(), &payload), "-ERR Bad data format");
        }
    }

    let templates = b"\xf2\x09\x01\x01c\xf2\x03\x02\x01a\x02bb";
    let keys = [b"\x1e\x01k", &listpack("3 x 7")[..], b"\xf1\x20\x01l\x09\x01y"].concat();
    let mut bench = loaded(&file("REDIS0017", &[templates, &keys]));
    assert_eq!([bench.run("HMGET k a bb"), bench.run("HGETALL l")], ["[x 7]", "[c y]"]);
    assert!(refusal_of(&file("REDIS0017", &[&keys])).contains("template of a hash is missing"));
    assert!(
        refusal_of(&file("REDIS0017", &[templates, templates])).contains("template of hashes is damaged")
    );
}

fn bitmap(len: u64, bits: &RoaringTreemap) -> Vec<u8> {
    let mut value = Vec::new();
    let mut roaring = Vec::new();
    bits.serialize_into(&mut roaring).expect("a write");
    push_length(&mut value, len);
    push_string(&mut value, &roaring);
    value
}

#[test]
fn a_bitmap_is_the_string_with_its_bits_and_its_length() {
    let mut with_runs =
        RoaringTreemap::from_iter((65_533..70_003).chain(200_001..200_005).chain(300_000..400_000));
    assert!(with_runs.optimize());
    for (len, bits) in [
        (0, RoaringTreemap::new()),
        (3, RoaringTreemap::from_iter([0, 9])),
        (5000, RoaringTreemap::new()),
        (8192, RoaringTreemap::from_iter([65_535])),
        (100_000, RoaringTreemap::from_iter((0..150_000).step_by(3).chain([400_007]))),
        (50_000, with_runs),
    ] {
        let mut expected = vec![0; len as usize];
        bits.iter().for_each(|bit| expected[bit as usize / 8] |= 0x80 >> (bit % 8));
        let mut model = Bench::new();
        assert_eq!(restore(&mut model, &unchecked(TYPE_STRING, &string(&expected))), "+OK");
        assert_eq!(
            read_both_ways(TYPE_BITMAP, &bitmap(len, &bits), "DIGEST k"),
            model.run("DIGEST k"),
            "{len}"
        );
    }
}

#[test]
fn a_damaged_bitmap_is_refused() {
    let whole = bitmap(9000, &RoaringTreemap::from_iter([1, 70_000]));
    let beyond = [24, 70_000, 1 << 32].map(|bit| bitmap(3, &RoaringTreemap::from_iter([bit])));
    let cut = (0..whole.len() - 3).map(|len| [&whole[..2], &string(&whole[3..3 + len])].concat());
    let excess = [&whole[..2], &string(&[&whole[3..], &[0]].concat())].concat();
    for value in cut.chain(beyond).chain([excess]) {
        assert_eq!(restore(&mut Bench::new(), &unchecked(TYPE_BITMAP, &value)), "-ERR Bad data format");
        assert!(refusal_of(&file("REDIS0017", &[b"\x21\x01k", &value])).contains("damaged"));
    }
}

#[test]
fn a_set_loads_only_if_none_of_its_members_expires() {
    let set = |items| [vec![0; 8], listpack(items)].concat();
    assert_eq!(read_both_ways(34, &set("a 0 b 0"), "SMISMEMBER k a b 0"), "[:1 :1 :0]");

    let table = [&[9, 0, 0, 0, 0, 0, 0, 0][..], b"\x02\x01\x01a\x00\x01b"].concat();
    for (of, value, name) in [
        (34, set("a 9 b 0"), "set with expiring members"),
        (35, table, "set with expiring members"),
        (33, bitmap(1 << 40, &RoaringTreemap::from_iter([1 << 42])), "bitmap of more than 512 MiB"),
        (36, vec![7], "gcra"),
    ] {
        let file = file("REDIS0017", &[&[of], b"\x01k", &value]);
        assert_eq!(unsupported(&file), [format!("key k of database 0 has the unsupported type {name}")]);
        assert_eq!(loaded(&file).run("KEYS *"), "[last]");
        let refusal = restore(&mut Bench::new(), &unchecked(of, &value));
        assert_eq!(refusal, format!("-ERR key k has the unsupported type {name}"));
    }
}

#[test]
fn valkey_s_path_hashes_are_skipped_and_its_inline_commands_refused() {
    let with_path_hash = file("VALKEY081", &[b"\x17\x01k\x01\x01p\x02\x01f\x01v\x01g\xc0\x01"]);
    assert_eq!(unsupported(&with_path_hash), ["key k of database 0 has the unsupported type pathhash"]);
    assert_eq!(loaded(&with_path_hash).run("KEYS *"), "[last]");
    assert!(refusal_of(&file("VALKEY081", &[b"\xf2*1\r\n$8\r\nFLUSHALL\r\n"])).contains("opcode 242"));
}

#[test]
fn a_listpack_entry_of_16383_bytes_has_two_forms() {
    let long = |end: &[u8]| [&[0xf0][..], &16_378_u32.to_le_bytes(), &[b'x'; 16_378], end].concat();
    let entries = [long(b"\x7f\xff"), vec![0, 1], long(b"\x00\xff\xff"), vec![5, 1]];
    let list = [vec![1, 2], listpack_of(&entries)].concat();
    let x = "x".repeat(16_378);
    assert!(read_both_ways(TYPE_LIST_QUICKLIST_2, &list, "LRANGE k 0 -1") == format!("[{x} 0 {x} 5]"));
}

#[test]
fn a_file_that_valkey_has_compressed_loads_and_its_damage_is_noticed() {
    let text = Vec::from_iter((0..200_000_u64).map(|at| b'a' + (at * at % 23) as u8));
    let dump = file("VALKEY081", &[b"\0\x01k", &string(&text)]);
    let linked = FrameInfo::new().block_mode(BlockMode::Linked).content_checksum(true);
    let mut lz4 = FrameEncoder::with_frame_info(linked, Vec::new());
    lz4.write_all(&dump).expect("a write");
    let zstd = ruzstd::encoding::compress_to_vec(&dump[..], ruzstd::encoding::CompressionLevel::Fastest);

    for (codec, frame) in [(1, lz4.finish().expect("a frame")), (2, zstd)] {
        let mut file = [b"VCS\x01", &[codec, 0, 1][..], &frame].concat();
        assert!(loaded(&file).run("GET k").as_bytes() == text);
        assert!(check(&file[..file.len() / 2]).is_err());
        *file.last_mut().expect("a checksum") ^= 1;
        assert!(check(&file[..]).is_err(), "{codec}");
    }
    assert!(refusal_of(b"VCS\x01\x03\x00\x01 and more").contains("compression is not known"));
}
