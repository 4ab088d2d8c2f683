//! Validation of RDB keys, applied when a file is checked and again when it is loaded.
//!
//! 1. Keys, members, fields, group names and consumer names must fit the name length limit.
//! 2. Only a stream may be empty, and members and fields must be unique. Only the first [`NAMES_MAX`] are
//!    checked for duplicates here; for larger collections the loader counts the stored elements.

use std::io::Read;

use nokv_core::formats::redis::Kind;
use nokv_core::formats::redis::stream::Part;

use super::file::{FileReader, Key, Outcome, Trouble};
use super::value::{Element, Names};
use crate::commands::args::check_name;
use crate::fail::{Answer, Fail};

/// Maximum members per key remembered for duplicate detection. Lower in tests.
pub(super) const NAMES_MAX: u64 = if cfg!(test) { 1 << 10 } else { 1 << 20 };

pub(super) const TWICE: &str = "a member or field is there twice";

/// Validates a value of a supported type and passes its elements to `take`. Returns their number.
///
/// # Errors
/// As [`FileReader::value`]; the key cannot be stored.
pub(super) fn value<R: Read>(
    reader: &mut FileReader<R>,
    key: &Key,
    take: &mut impl FnMut(Element<'_>) -> Answer<()>,
) -> Outcome<u64> {
    let at = reader.offset();
    let wrong = |what: &'static str| Trouble::File { offset: at, what: what.into() };
    check_name(&key.name)?;

    let mut names = Names::default();
    let mut count = 0;
    let mut is_twice = false;
    let read = reader.value(key, &mut |element| {
        count += 1;
        match element {
            Element::Single(_) if matches!(key.kind, Some(Kind::List | Kind::String | Kind::Json)) => {}
            Element::Single(name)
            | Element::Scored(name, _)
            | Element::Pair(name, _)
            | Element::Expiring(name, ..) => {
                check_name(name)?;
                if count <= NAMES_MAX && !names.is_new(name) {
                    is_twice = true;
                    return Err(Fail::SYNTAX);
                }
            }
            Element::Part(part, _) if super::stream::is_of_producers(part) => {}
            Element::Part(part, _) => {
                if let Part::Group(name) | Part::Consumer(_, name) = Part::decode(part)? {
                    check_name(name)?;
                }
            }
            Element::Piece { .. } | Element::State(_) => {}
        }
        take(element)
    });

    if is_twice {
        return Err(wrong(TWICE));
    }
    read?;
    if count == 0 { Err(wrong("a collection is empty")) } else { Ok(count) }
}
