//! What a key of a file has to be so that it can be stored: checked before a file is trusted, and again when it is loaded.
//!
//! 1. Key, members, fields, and names of groups and consumers are no longer than names may be.
//! 2. No collection but a stream is empty, and no member or field is there twice. Of very large collections the first
//!    [`NAMES_MAX`] are looked at: whoever stores them counts what is there.

use std::io::Read;

use nokv_core::formats::redis::Kind;
use nokv_core::formats::redis::stream::Part;

use super::file::{FileReader, Key, Outcome, Trouble};
use super::value::{Element, Names};
use crate::commands::args::check_name;
use crate::fail::{Answer, Fail};

/// Members of one key whose names are kept to find those that come twice. Tests have small collections.
pub(super) const NAMES_MAX: u64 = if cfg!(test) { 1 << 10 } else { 1 << 20 };

pub(super) const TWICE: &str = "a member or field is there twice";

/// Reads the value of `key`, which has a type that is known, and gives its elements to `take`; gives their number.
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
    let (mut names, mut count, mut is_twice) = (Names::default(), 0, false);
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
            Element::State(_) => {}
        }
        take(element)
    });
    if is_twice {
        return Err(wrong(TWICE));
    }
    read?;
    if count == 0 { Err(wrong("a collection is empty")) } else { Ok(count) }
}
