//! Properties of the key encodings, and the forms in which a key can be passed.

use std::fmt::Debug;

use nokv_db::typed::Key;
use nokv_db::{ErrorKind, Result};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use crate::{encoded, keys_of, kind, open};

/// Few distinct bytes, so that keys often share prefixes and contain the escape sequences.
pub fn bytes() -> impl Strategy<Value = Vec<u8>> {
    vec(select(&[0, 1, 0xfe, 0xff][..]), 0..4)
}

fn strings() -> impl Strategy<Value = String> {
    vec(select(&['\0', '\x01', 'a', 'ÿ', '\u{ffff}', char::MAX][..]), 0..4).prop_map(String::from_iter)
}

fn check_laws<K: Key + Ord + Debug>(keys: &[K]) {
    let encodings: Vec<_> = keys.iter().map(encoded).collect();
    for (a, bytes_a) in keys.iter().zip(&encodings) {
        let followed = [bytes_a, &[0xff][..]].concat();
        let mut input = &followed[..];
        assert_eq!((K::decode(&mut input).as_ref(), input), (Some(a), &[0xff][..]));
        for (b, bytes_b) in keys.iter().zip(&encodings) {
            assert_eq!(bytes_a.cmp(bytes_b), a.cmp(b), "{a:?} and {b:?}");
            assert!(a == b || !bytes_a.starts_with(bytes_b), "{b:?} is a prefix of {a:?}");
        }
    }
}

macro_rules! laws {
    ($($name:ident: $keys:expr;)*) => {
        proptest! {$(
            #[test]
            fn $name(keys in vec($keys, 8)) {
                check_laws(&keys);
            }
        )*}
    };
}

macro_rules! integer_laws {
    ($($int:ident)*) => {
        laws! {$($int: prop_oneof![any::<$int>(), select(vec![$int::MIN, !1, !0, 0, 1, $int::MAX])];)*}
    };
}

mod byte_order_equals_ord {
    use super::*;

    integer_laws!(u8 u16 u32 u64 u128 usize i8 i16 i32 i64 i128 isize);

    laws! {
        booleans: any::<bool>();
        any_strings: any::<String>();
        similar_strings: strings();
        byte_strings: bytes();
        arrays: any::<[u8; 2]>();
        pairs: (bytes(), bytes());
        strings_before_integers: (strings(), select(&[0u16, 0xff, 0xff00, 0xffff][..]));
        nested: ((any::<bool>(), bytes()), (-1i8..1, (strings(),)), bytes());
        eight: (0u8..2, -1i16..1, any::<bool>(), 0u32..2, -1i64..1, 0u128..2, bytes(), strings());
    }
}

proptest! {
    #[test]
    fn only_canonical_bytes_decode(input in vec(select(&[0, 0, 0, 1, 2, 0xff][..]), 0..12)) {
        let mut rest = &input[..];
        if let Some(key) = <(bool, Vec<u8>, String, i8)>::decode(&mut rest) {
            prop_assert_eq!([&encoded(&key), rest].concat(), input);
        }
    }
}

#[test]
fn malformed_keys_do_not_decode() {
    assert_eq!(u16::decode(&mut &[1][..]), None);
    assert_eq!(bool::decode(&mut &[2][..]), None);
    for bytes in [&b""[..], b"a", b"a\0", b"a\0\x01", b"a\0\xff", b"\xff\0\0"] {
        assert_eq!(String::decode(&mut &*bytes), None, "{bytes:?}");
    }
}

#[test]
fn borrowed_and_owned_keys_are_the_same_key() -> Result<()> {
    let table = open().open_table::<(String, (Vec<u8>, u64)), String>("t")?;
    let key = ("a\0".to_owned(), (vec![0, 1], 7));
    table.insert(("a\0", (b"\0\x01", 7)), "value")?;
    assert_eq!(table.get(&key)?.as_deref(), Some("value"));
    assert!(table.contains_key((&key.0, &key.1))?);
    assert!(table.contains_key((key.0.as_str(), (&key.1.0[..], &7)))?);
    assert!(table.contains_key(key.clone())?);
    assert_eq!(keys_of(table.iter()?), [key]);
    Ok(())
}

#[test]
fn a_key_type_of_the_user_sets_the_order() -> Result<()> {
    #[derive(Debug, PartialEq)]
    struct NewestFirst(u32);

    impl Key for NewestFirst {
        fn type_name() -> String {
            "NewestFirst".to_owned()
        }
        fn encode(&self, out: &mut Vec<u8>) {
            (!self.0).encode(out);
        }
        fn decode(input: &mut &[u8]) -> Option<Self> {
            u32::decode(input).map(|bits| Self(!bits))
        }
    }

    let table = open().open_table::<(u8, NewestFirst), ()>("t")?;
    (1..5).try_for_each(|time| table.insert((1, &NewestFirst(time)), &()))?;
    let rows = table.range((1, &NewestFirst(3))..(1, &NewestFirst(1)))?;
    assert_eq!(keys_of(rows), [(1, NewestFirst(3)), (1, NewestFirst(2))]);
    Ok(())
}

#[test]
fn the_longest_key_has_65534_bytes() -> Result<()> {
    let table = open().open_table::<String, ()>("t")?;
    let longest = "k".repeat(65_532);
    table.insert(&longest, &())?;
    assert_eq!(table.range(&longest..=&longest)?.count(), 1);
    assert_eq!(kind(table.insert(longest.clone() + "k", &())), ErrorKind::TooLarge);
    table.remove_range(&longest..=&longest)?;
    assert_eq!(table.iter()?.count(), 0);
    Ok(())
}
