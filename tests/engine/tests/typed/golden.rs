//! The stored bytes of format 1. Never change them: a new encoding needs a new format version.

use std::collections::BTreeMap;
use std::fmt::Debug;

use nokv_db::typed::Key;
use nokv_db::{IterOptions, Result};
use serde::{Deserialize, Serialize};

use crate::{encoded, open};

fn hex(text: &str) -> Vec<u8> {
    let digits: String = text.split_whitespace().collect();
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

#[track_caller]
fn check<K: Key + Debug + PartialEq>(key: K, name: &str, bytes: &str) {
    assert_eq!((K::type_name().as_str(), encoded(&key)), (name, hex(bytes)));
    assert_eq!(K::decode(&mut &hex(bytes)[..]), Some(key));
}

#[test]
fn keys_match_the_golden_bytes() {
    check(0xfeu8, "u8", "fe");
    check(0x0102u16, "u16", "0102");
    check(0x0102u32, "u32", "00000102");
    check(0x0102u64, "u64", "0000000000000102");
    check(0x0102usize, "u64", "0000000000000102");
    check(0x0102u128, "u128", "0000000000000000 0000000000000102");
    check(i8::MIN, "i8", "00");
    check(-1i16, "i16", "7fff");
    check(0i32, "i32", "80000000");
    check(0x0102i64, "i64", "8000000000000102");
    check(-2isize, "i64", "7ffffffffffffffe");
    check(i128::MAX, "i128", "ffffffffffffffff ffffffffffffffff");
    check(false, "bool", "00");
    check(true, "bool", "01");
    check(String::new(), "string", "0000");
    check("a\0é".to_owned(), "string", "61 00ff c3a9 0000");
    check(vec![0u8, 0xff, 0], "bytes", "00ff ff 00ff 0000");
    check([0u8, 0xff], "[u8;2]", "00ff");
    check((1u8,), "(u8)", "01");
    check((("a".to_owned(), -1i8), true), "((string,i8),bool)", "610000 7f 01");
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Dot,
    Line(u8),
    Box { w: u8 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Row {
    n: (u16, i8, u128),
    f: (f32, f64),
    s: (String, char),
    o: (Option<bool>, Option<bool>, ()),
    b: Vec<u8>,
    m: BTreeMap<u8, u8>,
    e: Vec<Shape>,
}

fn row() -> Row {
    Row {
        n: (1000, -10, 1 << 64),
        f: (1.5, 1.1),
        s: ("hi".to_owned(), 'é'),
        o: (None, Some(true), ()),
        b: vec![1, 255],
        m: [(1, 2)].into(),
        e: vec![Shape::Dot, Shape::Line(1), Shape::Box { w: 2 }],
    }
}

fn stored() -> Vec<(Vec<u8>, Vec<u8>)> {
    let value = concat!(
        "a7",                                                       // a map of seven fields
        "616e 83 1903e8 29 c249010000000000000000",                 // n: 1000, -10, a bignum
        "6166 82 f93e00 fb3ff199999999999a",                        // f: each in its shortest exact form
        "6173 82 626869 62c3a9",                                    // s
        "616f 83 f6 f5 f6",                                         // o: null, true, null
        "6162 82 01 18ff",                                          // b
        "616d a1 01 02",                                            // m
        "6165 83 63446f74 a1 644c696e65 01 a1 63426f78 a1 6177 02", // e
    );
    vec![(hex("00"), b"\x01(string,u16)".to_vec()), (hex("01 616461 0000 0007"), hex(value))]
}

#[test]
fn a_table_writes_the_golden_bytes() -> Result<()> {
    let db = open();
    db.open_table::<(String, u16), Row>("golden")?.insert(("ada", 7), &row())?;
    let rows = db.iter(IterOptions { cf: db.cf("table.golden").unwrap(), ..IterOptions::default() })?;
    let rows: Result<Vec<_>> = rows.map(|row| row.map(|(key, value)| (key, value.to_vec()))).collect();
    assert_eq!(rows?, stored());
    Ok(())
}

#[test]
fn a_table_reads_the_golden_bytes() -> Result<()> {
    let db = open();
    let cf = db.create_cf("table.golden")?;
    stored().iter().try_for_each(|(key, value)| db.set_cf(cf, key, value))?;
    let rows: Result<Vec<_>> = db.open_table::<(String, u16), Row>("golden")?.iter()?.collect();
    assert_eq!(rows?, [(("ada".to_owned(), 7), row())]);
    Ok(())
}
