//! Sets, stored as one element with an empty value per member. Scans are in byte order, so sets can be
//! merge-joined.

use nokv_core::formats::redis::{Head, Kind};

use super::combine::{Combine, combine_members};
use super::elements::check_name;
use crate::commands::args::parse_integer;
use crate::fail::Answer;
use crate::store::keyspace::{Collection, Keyspace};

/// Returns whether `member` is in the set.
///
/// # Errors
/// A storage operation failed, or the member is too long.
pub fn has(keys: &mut Keyspace, of: &Collection<'_>, member: &[u8]) -> Answer<bool> {
    check_name(member)?;
    Ok(keys.get_element(of, member)?.is_some())
}

/// Adds a member; false if it was there.
///
/// # Errors
/// As [`has`].
pub fn add(keys: &mut Keyspace, of: &mut Collection<'_>, member: &[u8]) -> Answer<bool> {
    if has(keys, of, member)? {
        return Ok(false);
    }
    note(of, member);
    of.head.count += 1;
    of.note_length(member.len());
    keys.put_element(of, member, &[], false);
    Ok(true)
}

/// Removes a member; false if it was not there.
///
/// # Errors
/// As [`has`].
pub fn remove(keys: &mut Keyspace, of: &mut Collection<'_>, member: &[u8]) -> Answer<bool> {
    let is_there = has(keys, of, member)?;
    if is_there {
        of.head.count = of.head.count.saturating_sub(1);
        keys.delete_element(of, member);
    }
    Ok(is_there)
}

/// Sets `NOT_INTEGERS` if the new member is not an integer.
fn note(of: &mut Collection<'_>, member: &[u8]) {
    if !of.head.has(Head::NOT_INTEGERS) && parse_integer(member).is_none() {
        of.head.flags |= Head::NOT_INTEGERS;
    }
}

/// Overwrites `key` with the result of a set operation. Returns the number of members.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn store(
    keys: &mut Keyspace,
    how: Combine,
    sets: &[Option<Collection<'_>>],
    (db, key): (u8, &[u8]),
) -> Answer<u64> {
    let old = keys.metadata_slot(db, key)?;
    let mut new = keys.build(db, key, Kind::Set);
    combine_members(keys, how, sets, |keys, member| {
        note(&mut new.collection, member);
        new.element(keys, member, Vec::new())?;
        Ok(true)
    })?;
    // Remove the old value last, because the destination may be one of the sources.
    keys.replace(&old)?;
    Ok(new.finish(keys)?.head.count)
}
