//! A stream as Redis 7.0 gave it, and the forms of 5.0 and 7.2 beside it.

use nokv_core::formats::redis::stream::{Fields, Part};

use super::super::{TYPE_STREAM_2, check, each};
use super::*;

const NODE: &[u8] = b"\x01\
    \x10\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\
    \x40\x51\x51\x00\x00\x00\x1f\x00\x03\x01\x01\x01\x02\x01\x81a\x02\x81b\x02\x00\x01\
    \x02\x01\x00\x01\x00\x01\x01\x01\x81x\x02\x05\x01\
    \x03\x01\x00\x01\x01\x01\xde\xd4\x02\x81y\x02\x05\x01\
    \x00\x01\x01\x01\xdf\xff\x02\x01\x01\x81c\x02\x81z\x02\x06\x01\
    \x02\x01\x02\x01\xdf\xff\x02\xf2\x70\x11\x01\x04\x80\x01\x05\x01\xff";
const LENGTH_AND_LAST: &[u8] = b"\x03\x03\x00";
const FIRST_DELETED_AND_ADDED: &[u8] = b"\x01\x01\x01\x02\x04";
const READ: &[u8] = b"\x81\xff\xff\xff\xff\xff\xff\xff\xff";
const PENDING: &[u8] = b"\x02\
    \x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\xe8\x03\x00\x00\x00\x00\x00\x00\x03\
    \x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x00\xe8\x03\x00\x00\x00\x00\x00\x00\x03";
const SEEN: &[u8] = b"\x07\x00\x00\x00\x00\x00\x00\x00";
const NEVER: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff";
const OWNED: &[u8] = b"\x02\
    \x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\
    \x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x00";

/// The body of a payload of a type.
fn body(of: u8) -> Vec<u8> {
    let from = |least: u8, bytes: &'static [u8]| if of >= least { bytes } else { &[] };
    [
        &[of],
        NODE,
        LENGTH_AND_LAST,
        from(TYPE_STREAM_2, FIRST_DELETED_AND_ADDED),
        b"\x02\x01g\x02\x00",
        from(TYPE_STREAM_2, READ),
        PENDING,
        b"\x02\x01c",
        SEEN,
        from(TYPE_STREAM_3, SEEN),
        OWNED,
        b"\x01d",
        SEEN,
        from(TYPE_STREAM_3, NEVER),
        b"\x00\x01h\x02\x00",
        from(TYPE_STREAM_2, READ),
        b"\x00\x00",
    ]
    .concat()
}

/// Its parts as text.
fn shown(body: &[u8]) -> Answer<Vec<String>> {
    let body = super::super::tests::redis(body);
    check(body, |_| Ok(()))?;
    let mut shown = Vec::new();
    each(body, |element| {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        shown.push(match element {
            Element::State(state) => format!("{state:?}"),
            Element::Part(part, value) => match Part::decode(part)? {
                Part::Entry(id) => {
                    let fields: std::result::Result<Vec<_>, _> = Fields::of(value).collect();
                    format!("{}-{} {}", id.ms, id.seq, text(&fields?.join(&b' ')))
                }
                Part::Group(name) => {
                    let Group { last, read, pending, lowest, .. } = Group::decode(value)?;
                    format!("group {} {} {read:?} {pending} {}", text(name), last.ms, lowest.ms)
                }
                Part::Consumer(group, name) => {
                    let Consumer { number, active, pending, .. } = Consumer::decode(value)?;
                    format!("consumer {} {group} {number} {active:?} {pending}", text(name))
                }
                Part::Pending(group, id) => {
                    let Pending { delivered, deliveries, consumer } = Pending::decode(value)?;
                    format!("pending {group} {} {delivered} {deliveries} {}", id.ms, text(consumer))
                }
                Part::Owned(group, consumer, id) => format!("owned {group} {consumer} {}", id.ms),
            },
            other => format!("{other:?}"),
        });
        Ok(())
    })?;
    Ok(shown)
}

#[test]
fn all_three_stream_encodings_decode() {
    for of in [TYPE_STREAM, TYPE_STREAM_2, TYPE_STREAM_3] {
        let parts = shown(&body(of)).expect("a stream");
        let active = if of == TYPE_STREAM_3 { "None" } else { "Some(7)" };
        assert_eq!(parts[..3], ["1-1 a 1 b x", "2-0 c z", "3-0 a 70000 b "]);
        let id = |ms, seq| Id { ms, seq };
        let (highest_deleted, added) = if of == TYPE_STREAM { (Id::MIN, 3) } else { (id(1, 2), 4) };
        let state =
            State { last: id(3, 0), first: id(1, 1), highest_deleted, added, groups: 2, next_group: 2 };
        assert_eq!(parts[3], format!("{state:?}"));
        assert_eq!(
            parts[4..],
            [
                "group g 2 None 2 1",
                "consumer c 0 0 Some(7) 2",
                "pending 0 1 1000 3 c",
                "owned 0 0 1",
                "pending 0 2 1000 3 c",
                "owned 0 0 2",
                &format!("consumer d 0 1 {active} 0"),
                "group h 2 None 0 0",
            ]
        );
    }
}

#[test]
fn damage_is_refused() {
    let sound = body(TYPE_STREAM_2);
    for len in 1..sound.len() {
        assert!(shown(&sound[..len]).is_err(), "{len}");
    }
    // A pending entry that no consumer has; a count that is wrong; ids that do not ascend.
    let replaced = |from: &[u8], to: &[u8]| {
        let at = sound.windows(from.len()).position(|bytes| bytes == from).expect("a place");
        [&sound[..at], to, &sound[at + from.len()..]].concat()
    };
    assert!(shown(&replaced(OWNED, b"\x00")).is_err());
    assert!(shown(&replaced(LENGTH_AND_LAST, b"\x04\x03\x00")).is_err());
    assert!(shown(&replaced(LENGTH_AND_LAST, b"\x03\x02\x00")).is_err());
    assert!(
        shown(&replaced(b"\x02\x01\x02\x01\xdf\xff\x02\xf2", b"\x02\x01\x01\x01\xdf\xff\x02\xf2")).is_err()
    );
    assert!(shown(&replaced(b"\x01h", b"\x01g")).is_err());
    assert!(shown(&sound).is_ok());
}

#[test]
fn a_node_with_only_deleted_entries_is_skipped() {
    let deleted = b"\x10\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\
        \x1d\x1d\0\0\0\x0a\0\x00\x01\x01\x01\x01\x01\x81f\x02\x00\x01\
        \x03\x01\x00\x01\x00\x01\x81v\x02\x04\x01\xff";
    let plain = body(TYPE_STREAM_2);
    let trimmed = [&[TYPE_STREAM_2, 2], &deleted[..], &plain[2..]].concat();
    assert_eq!(shown(&trimmed).expect("a stream"), shown(&plain).expect("a stream"));
}
