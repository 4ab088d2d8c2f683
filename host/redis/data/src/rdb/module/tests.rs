//! Values that are put together by hand, from the modules' documented layouts.

use nokv_core::formats::bloom::Filter;
use proptest::prelude::*;

use super::*;

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// Names and values of the elements; a document has no name.
fn elements(value: &[u8]) -> Result<Pairs, String> {
    let (mut reader, mut all) = (Reader::new(value), Vec::new());
    let id = Reader::length(&mut reader).ok_or("no id")?;
    let done = read(id, &mut reader, &mut |element| {
        all.push(match element {
            Element::Single(text) => (Vec::new(), text.to_vec()),
            Element::Pair(name, value) => (name.to_vec(), value.to_vec()),
            other => panic!("{other:?}"),
        });
        Ok(())
    });
    done.map(|()| all).map_err(|fail| fail.line().into_owned())
}

fn value(id: u64, fields: &[&[u8]]) -> Vec<u8> {
    [&[0x81][..], &id.to_be_bytes(), &fields.concat(), &[0]].concat()
}

fn string(bytes: &[u8]) -> Vec<u8> {
    let mut field = vec![5];
    crate::rdb::writer::push_string(&mut field, bytes);
    field
}

fn document(version: u64, fields: &[&[u8]]) -> Result<String, String> {
    elements(&value(JSON | version, fields)).map(|all| String::from_utf8_lossy(&all[0].1).into_owned())
}

#[test]
fn ids_spell_the_names_of_the_types() {
    const ALPHABET: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id =
        |name: &str| name.chars().fold(0, |id, c| id << 6 | ALPHABET.find(c).expect("a letter") as u64) << 10;
    assert_eq!(kind_of(id("ReJSON-RL") | 3), Some(Kind::Json));
    assert_eq!(kind_of(id("MBbloom--") | 4), Some(Kind::Bloom));
    for other in [id("ReJSON-RL") | 5, id("MBbloom--") | 5, id("MBbloomCF") | 4, id("bloomfltr") | 1] {
        assert_eq!(kind_of(other), None);
    }
}

#[test]
fn json_document_matches_its_golden_bytes() {
    let mut written = Vec::new();
    write_json(b"[1]", &mut |bytes| {
        written.extend_from_slice(bytes);
        Ok(())
    })
    .expect("memory");
    assert_eq!(written, b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x03[1]\x00");
    assert_eq!(elements(&written), Ok(vec![(Vec::new(), b"[1]".to_vec())]));
}

#[test]
fn older_versions_of_documents_are_read() {
    // Redis stores a string that is a small integer as that integer.
    assert_eq!(document(3, &[&[5, 0xc0, 42]]).as_deref(), Ok("42"));
    assert_eq!(document(2, &[&string(b"{}"), &[2, 0]]).as_deref(), Ok("{}"));
    assert_eq!(document(2, &[&string(b"{}"), &[2, 1], &string(b"i"), &string(b"f")]).as_deref(), Ok("{}"));
    let tree: &[&[u8]] = &[
        &[2, 32, 2, 1],                    // an object of one member
        &[2, 0x40, 128, 5, 2, b'a', b'"'], // its name
        &[2, 0x40, 64, 2, 5],              // an array of five
        &[2, 1],
        &[2, 2, 5, 1, b'x'],
        &[2, 4, 4, 0, 0, 0, 0, 0, 0, 0xf8, 0x3f],
        &[2, 8, 2, 0x81, 255, 255, 255, 255, 255, 255, 255, 254],
        &[2, 16, 5, 0xc0, 1],
    ];
    assert_eq!(document(0, tree).as_deref(), Ok(r#"{"a\"":[null,"x",1.5,-2,true]}"#));
}

#[test]
fn cbor_is_read_with_its_typed_arrays() {
    for (cbor, text) in [
        (&b"\xa2\x61a\x39\x01\xf3\x61b\x83\xf4\xf5\xf6"[..], r#"{"a":-500,"b":[false,true,null]}"#),
        (b"\x1b\xff\xff\xff\xff\xff\xff\xff\xff", "18446744073709551615"),
        (b"\x83\xf9\x3c\x00\xfa\x47\xc3\x50\x00\xfb\x3f\xf1\x99\x99\x99\x99\x99\x9a", "[1.0,100000.0,1.1]"),
        (b"\xd8\x40\x42\x01\xff", "[1,255]"),
        (b"\xd8\x4d\x44\xfe\xff\x00\x01", "[-2,256]"),
        (b"\xd8\x54\x42\xcd\x34", "[0.3]"),
        (b"\xd8\x55\x44\x9a\x99\x99\x3e", "[0.3]"),
        (b"\xda\x00\x01\x00\x00\x42\xc0\x3f", "[1.5]"),
    ] {
        assert_eq!(document(4, &[&string(cbor)]).as_deref(), Ok(text));
    }
    for damaged in
        [&b"\x82\x01"[..], b"\x01\x01", b"\xa1\x01\x01", b"\xd8\x4d\x43abc", b"\xf9\x7c\x00", b"\x61\xff"]
    {
        assert!(document(4, &[&string(damaged)]).is_err(), "{damaged:?}");
    }
}

#[test]
fn a_document_that_commands_could_not_parse_is_refused() {
    let nested = |levels| ["[".repeat(levels), "]".repeat(levels)].concat().into_bytes();
    assert!(document(3, &[&string(&nested(127))]).is_ok());
    for text in [&nested(128)[..], b"", b"{", b"1e999", b"\"\xff\"", br#""\ud800""#] {
        let why = document(3, &[&string(text)]).expect_err("damage");
        assert!(why.contains("a JSON document cannot be parsed"), "{why}");
    }
    assert!(document(4, &[&string(&[0x81; 100_000])]).expect_err("depth").contains("more than 127 levels"));
}

/// One layer of 520 bytes, with bits in the first and the last.
fn filter(options: u8, bits: u16) -> Vec<u8> {
    let mut layer = [0; 520];
    (layer[0], layer[519]) = (1, 0x80);
    let fields: &[&[u8]] = &[
        &[2, 1, 2, 1, 2, options, 2, 2], // items, layers, options, growth
        &[2, 10, 4],                     // capacity
        &0.25_f64.to_le_bytes(),         // error
        &[2, 2, 4],                      // hashes
        &2.8_f64.to_le_bytes(),          // bits for each item
        &[2],
        &(bits | 0x4000).to_be_bytes(),
        &[2, 0], // power
        &string(&layer),
        &[2, 1], // items
    ];
    value(BLOOM | 4, fields)
}

#[test]
fn bloom_filter_decodes_to_its_nonzero_blocks() {
    let all = elements(&filter(5, 4160)).expect("a filter");
    let [(first_name, first), (last_name, last), (_, description)] = &all[..] else { panic!("{all:?}") };
    assert_eq!((&first_name[..], first[0], first.len()), (&[0; 8][..], 1, 256));
    assert_eq!((&last_name[..], last[7], last.len()), (&[0, 0, 0, 0, 0, 0, 0, 2][..], 0x80, 256));
    let read = Filter::decode(description).expect("a description");
    let layer = read.layers[0];
    assert_eq!((read.growth, layer.bytes, layer.capacity, layer.hashes, layer.error), (2, 520, 10, 2, 0.25));
    assert!(elements(&filter(5, 4168)).expect_err("more bits than bytes").contains("not valid"));
    assert!(elements(&filter(1, 4160)).expect_err("old hashes").contains("32-bit"));
}

proptest! {
    #[test]
    fn a_damaged_value_is_refused_or_can_be_used(cbor: Vec<u8>, at in 0..45usize, byte: u8) {
        if let Ok(text) = document(4, &[&string(&cbor)]) {
            prop_assert!(serde_json::from_str::<serde_json::Value>(&text).is_ok());
        }
        let mut damaged = filter(5, 4160);
        prop_assert!(elements(&damaged[..at]).is_err());
        damaged[at] = byte;
        if let Ok(all) = elements(&damaged) {
            prop_assert!(Filter::decode(&all[all.len() - 1].1).is_ok());
        }
    }
}
