//! Checks of key order, seeks and steps.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;

use nokv_core::formats::{CfId, KeyBuf};
use nokv_core::{Cursor, MemIndex};

use super::{Course, key, keys_back, keys_of, put, sized};

/// Inserts `keys` in random order and checks every move from every key and from between the keys.
fn check_moves<I: MemIndex>(index: I, mut keys: Vec<KeyBuf>, seed: u64) {
    let index = Arc::new(index);
    let mut shuffled: Vec<_> = keys.iter().enumerate().collect();
    Course::new(seed).shuffle(&mut shuffled);
    for (i, key) in shuffled {
        index.insert(key.as_ref(), &put(u64::MAX, i as u64 + 1, &key.user_key));
    }
    keys.sort();
    keys.dedup();

    let mut cursor = index.cursor();
    assert_eq!(keys_of(&mut cursor), keys);
    let mut back = keys_back(&mut cursor);
    back.reverse();
    assert_eq!(back, keys);

    let mut probes = keys.clone();
    if cfg!(miri) {
        Course::new(seed).shuffle(&mut probes);
        probes.truncate(4);
    }
    for key in probes.clone() {
        let mut longer = key.clone();
        longer.user_key.push(0);
        probes.push(longer.clone());
        *longer.user_key.last_mut().unwrap() = 0xff;
        probes.push(longer);
        if let Some((last, rest)) = key.user_key.split_last() {
            probes.push(KeyBuf { cf: key.cf, user_key: rest.to_vec() });
            for other in [last.wrapping_sub(1), last.wrapping_add(1)] {
                let mut near = rest.to_vec();
                near.push(other);
                probes.push(KeyBuf { cf: key.cf, user_key: near });
            }
        }
        probes.push(KeyBuf { cf: CfId(key.cf.0.wrapping_add(1)), user_key: key.user_key.clone() });
        probes.push(KeyBuf { cf: CfId(key.cf.0.wrapping_sub(1)), user_key: key.user_key.clone() });
    }
    for probe in &probes {
        let at = keys.partition_point(|k| k < probe);
        let found = keys.get(at) == Some(probe);
        cursor.seek(probe.as_ref()).unwrap();
        check_stand(&mut cursor, &keys, at);
        cursor.seek_for_prev(probe.as_ref()).unwrap();
        check_stand(&mut cursor, &keys, if found { at } else { at.wrapping_sub(1) });
        index.prefetch(&[probe.as_ref(), key(b"")]);
        let entries: Vec<_> = index.entries(probe.as_ref()).map(|e| e.value.to_vec()).collect();
        assert_eq!(!entries.is_empty(), found, "{probe:?}");
        assert!(entries.iter().all(|value| *value == probe.user_key));
    }
}

/// The cursor stands on `keys[at]` or on nothing; a step to either side and back works.
fn check_stand<C: Cursor>(cursor: &mut C, keys: &[KeyBuf], at: usize) {
    let Some(key) = keys.get(at) else {
        assert!(!cursor.valid());
        return;
    };
    assert!(cursor.valid());
    assert_eq!(cursor.key(), key.as_ref());
    assert_eq!(cursor.entry().unwrap().value, key.user_key);
    cursor.next_key().unwrap();
    assert_eq!(cursor.valid().then(|| cursor.key().to_buf()).as_ref(), keys.get(at + 1));
    if cursor.valid() {
        cursor.prev_key().unwrap();
        assert_eq!(cursor.key(), key.as_ref());
    } else {
        cursor.seek(key.as_ref()).unwrap();
    }
    cursor.prev_key().unwrap();
    assert_eq!(cursor.valid().then(|| cursor.key().to_buf()).as_ref(), keys.get(at.wrapping_sub(1)));
}

/// Keys in order; a new cursor and one on an empty index stand on nothing.
pub fn order_and_moves<I: MemIndex>(make: &impl Fn() -> I) {
    let index = Arc::new(make());
    let mut cursor = index.cursor();
    assert!(!cursor.valid(), "a new cursor is not on a key");
    for seek in [Cursor::seek, Cursor::seek_for_prev] {
        seek(&mut cursor, key(b"a")).unwrap();
        assert!(!cursor.valid());
    }
    cursor.seek_first().unwrap();
    assert!(!cursor.valid());
    cursor.seek_last().unwrap();
    assert!(!cursor.valid());
    drop(cursor);
    let index = Arc::into_inner(index).expect("the cursor gave its share back");

    let count = sized(700, 30);
    let keys =
        (0..count).map(|i| KeyBuf { cf: CfId(0), user_key: format!("user{:09}", i * 37 % 9973).into() });
    check_moves(index, keys.collect(), 3);
}

/// Keys that are prefixes of others, around the lengths of a byte.
pub fn prefixes_of_one_another<I: MemIndex>(make: &impl Fn() -> I) {
    let index = make();
    let mut keys = Vec::new();
    for fill in [0, b'a', 0xff] {
        for length in (0..sized(40, 10)).chain([255, 256, 257]) {
            keys.push(KeyBuf { cf: CfId(0), user_key: vec![fill; length] });
            let mut branched = vec![fill; length];
            branched.push(b'b');
            keys.push(KeyBuf { cf: CfId(0), user_key: branched });
        }
    }
    check_moves(index, keys, 5);
}

/// Every value of a byte, and few, some, many and all children below one.
pub fn every_byte_value<I: MemIndex>(make: &impl Fn() -> I) {
    let index = make();
    let mut keys = Vec::new();
    for first in 0..=255u8 {
        if cfg!(miri) && first > 3 {
            continue;
        }
        keys.push(KeyBuf { cf: CfId(0), user_key: vec![first] });
        // Few, some, many and all children below one byte.
        let children =
            sized([0, 3, 4, 5, 16, 17, 48, 49, 256], [0, 5, 17, 49, 0, 0, 0, 0, 0])[first as usize % 9];
        for second in 0..children {
            keys.push(KeyBuf { cf: CfId(0), user_key: vec![first, (second * 89 % 256) as u8] });
        }
    }
    check_moves(index, keys, 7);
}

/// Long keys that differ in one place.
pub fn long_keys<I: MemIndex>(make: &impl Fn() -> I) {
    let index = make();
    let long = sized(65_535, 300);
    let mut keys = Vec::new();
    for changed in [0, 1, 7, 8, 9, long / 2, long - 2, long - 1] {
        let mut user_key = vec![b'k'; long];
        user_key[changed] = b'x';
        keys.push(KeyBuf { cf: CfId(0), user_key: user_key.clone() });
        user_key.pop();
        keys.push(KeyBuf { cf: CfId(0), user_key });
    }
    keys.push(KeyBuf { cf: CfId(0), user_key: vec![b'k'; long] });
    check_moves(index, keys, 9);
}

/// The order is by family first, whatever bytes the keys have.
pub fn families_are_apart<I: MemIndex>(make: &impl Fn() -> I) {
    let index = make();
    let mut keys = Vec::new();
    let families = [0, 256, u32::MAX - 1, 1, 2, 255, 65_536, 1 << 24];
    for cf in &families[..sized(8, 3)] {
        for user_key in [&b""[..], b"\0", b"a", b"ab", b"\0\0\0\x01", b"\xff\xff\xff\xff\xff"] {
            keys.push(KeyBuf { cf: CfId(*cf), user_key: user_key.to_vec() });
        }
    }
    check_moves(index, keys, 11);
}

/// A cursor keeps the index alive, on another thread as well.
pub fn cursor_outlives_the_handle<I: MemIndex>(make: &impl Fn() -> I) {
    let index = Arc::new(make());
    for i in 0..20u64 {
        index.insert(key(&[i as u8]), &put(u64::MAX, i + 1, &[i as u8]));
    }
    let mut cursor = index.cursor();
    cursor.seek_first().unwrap();
    drop(index);
    let mut seen = 0;
    thread::spawn(move || {
        while cursor.valid() {
            assert_eq!(cursor.key().user_key, [seen]);
            assert_eq!(cursor.entry().unwrap().value, [seen]);
            seen += 1;
            cursor.next_key().unwrap();
        }
        assert_eq!(seen, 20);
    })
    .join()
    .unwrap();
}

/// What was inserted before a move is seen by it, wherever it lies, though the cursor stood before.
pub fn cursor_stays_while_others_insert<I: MemIndex>(make: &impl Fn() -> I) {
    let index = Arc::new(make());
    let mut course = Course::new(77);
    let mut model = BTreeMap::new();
    let mut cursor = index.cursor();
    for seq in 1..=sized(4000u64, 80) {
        let alphabet = [2, 256][course.below(2) as usize];
        let user_key: Vec<u8> = (0..course.below(6)).map(|_| course.below(alphabet) as u8).collect();
        index.insert(key(&user_key), &put(u64::MAX, seq, &user_key));
        model.insert(user_key, seq);
        if !cursor.valid() {
            cursor.seek_first().unwrap();
            assert_eq!(Some(cursor.key().user_key), model.keys().next().map(Vec::as_slice));
            continue;
        }
        let here = cursor.key().user_key.to_vec();
        let want = if course.below(2) == 0 {
            cursor.next_key().unwrap();
            model.range(here..).nth(1)
        } else {
            cursor.prev_key().unwrap();
            model.range(..here).next_back()
        };
        let found = cursor.valid().then(|| (cursor.key().user_key.to_vec(), cursor.entry().unwrap().seq.0));
        assert_eq!(found, want.map(|(key, seq)| (key.clone(), *seq)));
    }
}
