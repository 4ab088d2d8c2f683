//! Ranges and prefixes, from both ends, against a `BTreeMap`.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};

use nokv_db::typed::Range;
use nokv_db::{Result, WriteOptions};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::keys::bytes;
use crate::{keys_of, open};

type Pair = (Vec<u8>, u8);
type Model = BTreeMap<Pair, u32>;

fn pairs() -> impl Strategy<Value = Pair> {
    (bytes(), prop_oneof![Just(0), Just(1), Just(255)]).prop_map(|(mut first, second)| {
        first.truncate(2);
        (first, second)
    })
}

fn bounds() -> impl Strategy<Value = Bound<Pair>> {
    prop_oneof![Just(Bound::Unbounded), pairs().prop_map(Bound::Included), pairs().prop_map(Bound::Excluded)]
}

/// Takes rows from the end that each bit of `ends` selects, until both ends are exhausted.
fn compare(mut rows: Range<Pair, u32>, model: &Model, selects: impl Fn(&Pair) -> bool, mut ends: u64) {
    let mut expected = model.clone().into_iter().filter(|(key, _)| selects(key));
    loop {
        ends = ends.rotate_left(1);
        let (row, wanted) = if ends & 1 == 0 {
            (rows.next(), expected.next())
        } else {
            (rows.next_back(), expected.next_back())
        };
        assert_eq!(row.map(Result::unwrap), wanted);
        if wanted.is_none() {
            return assert!(rows.next().is_none() && rows.next_back().is_none());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn every_view_agrees_with_the_model(
        stored in vec(pairs(), 0..30),
        is_flushed: bool,
        changes in vec((pairs(), any::<Option<u32>>()), 0..12),
        range in (bounds(), bounds()),
        (first, _) in pairs(),
        ends in prop_oneof![Just(0), Just(u64::MAX), any::<u64>()],
    ) {
        let db = open();
        let [below, table, above] = ["a", "b", "c"].map(|name| db.open_table::<Pair, u32>(name).unwrap());
        below.insert((b"\xff", 255), &0)?;
        above.insert((b"", 0), &0)?;
        let before: Model = stored.into_iter().zip(0..).collect();
        before.iter().try_for_each(|(key, value)| table.insert(key, value))?;
        if is_flushed {
            db.flush()?;
        }
        let (in_range, has_prefix) = (|key: &Pair| range.contains(key), |key: &Pair| key.0 == first);

        let (snapshot, mut tx, mut after) = (db.snapshot()?, db.begin()?, before.clone());
        let earlier = table.range(range.clone())?;
        for (key, value) in changes {
            match value {
                Some(value) => table.in_tx(&mut tx).insert(&key, &value).map(|()| after.insert(key, value))?,
                None => table.in_tx(&mut tx).remove(&key).map(|()| after.remove(&key))?,
            };
        }
        compare(table.in_tx(&mut tx).range(range.clone())?, &after, in_range, ends);
        compare(table.in_tx(&mut tx).prefix((&first,))?, &after, has_prefix, ends);
        tx.commit(&WriteOptions::default())?;

        compare(earlier, &before, in_range, ends);
        compare(table.at(&snapshot).range(range.clone())?, &before, in_range, ends);
        compare(table.at(&snapshot).prefix((&first,))?, &before, has_prefix, ends);
        compare(table.range(range.clone())?, &after, in_range, ends);
        compare(table.prefix((&first,))?, &after, has_prefix, ends);

        table.remove_range(range.clone())?;
        compare(table.iter()?, &after, |key| !in_range(key), ends);
        prop_assert_eq!((below.iter()?.count(), above.iter()?.count()), (1, 1));
    }
}

#[test]
fn every_range_syntax_selects_its_rows() -> Result<()> {
    let table = open().open_table::<i32, ()>("t")?;
    [i32::MIN, -1, 0, 1, i32::MAX].iter().try_for_each(|key| table.insert(key, &()))?;
    let (low, high) = (-1, 1);
    assert_eq!(keys_of(table.range(-1..1)?), [-1, 0]);
    assert_eq!(keys_of(table.range(&low..=&high)?.rev()), [1, 0, -1]);
    assert_eq!(keys_of(table.range(1..)?), [1, i32::MAX]);
    assert_eq!(keys_of(table.range(..0)?), [i32::MIN, -1]);
    assert_eq!(keys_of(table.range(..=i32::MAX)?), keys_of(table.range(..)?));
    assert_eq!(table.range(high..low)?.count(), 0);
    assert_eq!(table.iter()?.last().transpose()?, Some((i32::MAX, ())));
    Ok(())
}

#[test]
fn a_string_prefix_matches_extensions_and_a_tuple_prefix_does_not() -> Result<()> {
    let db = open();
    let plain = db.open_table::<String, ()>("plain")?;
    let tuples = db.open_table::<(String, u8, bool), ()>("tuples")?;
    for name in ["", "a", "a\0", "a\0b", "ab", "b"] {
        plain.insert(name, &())?;
        (254..=255).try_for_each(|number| tuples.insert((name, number, true), &()))?;
    }
    assert_eq!(keys_of(plain.prefix("a")?), ["a", "a\0", "a\0b", "ab"]);
    assert_eq!(keys_of(plain.prefix("a\0")?.rev()), ["a\0b", "a\0"]);
    assert_eq!(plain.prefix("")?.count(), 6);
    let key = |number| ("a".to_owned(), number, true);
    assert_eq!(keys_of(tuples.prefix(("a",))?), [key(254), key(255)]);
    assert_eq!(keys_of(tuples.prefix(("a", 255))?), [key(255)]);

    let raw = db.open_table::<Vec<u8>, ()>("raw")?;
    [&b"\xfe"[..], b"\xff", b"\xff\xff"].into_iter().try_for_each(|key| raw.insert(key, &()))?;
    assert_eq!(keys_of(raw.prefix(b"\xff")?), [&b"\xff"[..], b"\xff\xff"]);
    Ok(())
}
