//! Sets, stored as one element with an empty value per member. Scans are in byte order, so sets can be
//! merge-joined.

use nokv_core::formats::redis::{Head, Kind};

use super::elements::{check_name, walk};
use super::join::{STEPS_OF_A_LOOK, Walk};
use crate::commands::args::parse_integer;
use crate::fail::Answer;
use crate::store::keyspace::{Collection, Keyspace, part_of};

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

/// A set operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Combine {
    /// Intersection.
    Inter,
    /// Union.
    Union,
    /// Members of the first that no other has.
    Diff,
}

/// Calls `each` once per member of the result, in byte order, until it returns `false`. `None` is an empty
/// set.
///
/// # Errors
/// A storage operation or `each` failed.
pub fn combine(
    keys: &mut Keyspace,
    how: Combine,
    sets: &[Option<Collection<'_>>],
    mut each: impl FnMut(&mut Keyspace, &[u8]) -> Answer<bool>,
) -> Answer<()> {
    let is_empty = match how {
        Combine::Inter => sets.iter().any(Option::is_none),
        Combine::Diff => sets.first().is_none_or(Option::is_none),
        Combine::Union => false,
    };
    if is_empty {
        return Ok(());
    }

    let mut there: Vec<&Collection<'_>> = sets.iter().flatten().collect();
    if how == Combine::Inter {
        there.sort_by_key(|set| set.head.count);
    }
    keys.charge_walks(there.iter().copied())?;
    let Some((first, others)) = there.split_first() else { return Ok(()) };

    let total: u64 = there.iter().map(|set| set.head.count).sum();
    let looks = first.head.count.saturating_mul(others.len() as u64);
    if how == Combine::Union {
        keys.budget().expect_rows(total)?;
        union(keys, &there, &mut each)
    } else if looks.saturating_mul(STEPS_OF_A_LOOK) <= total {
        by_lookups(keys, how, first, others, &mut each)
    } else {
        side_by_side(keys, how, first, others, &mut each)
    }
}

/// Walks the first set and looks each member up in the others.
fn by_lookups(
    keys: &mut Keyspace,
    how: Combine,
    first: &Collection<'_>,
    others: &[&Collection<'_>],
    each: &mut impl FnMut(&mut Keyspace, &[u8]) -> Answer<bool>,
) -> Answer<()> {
    let mut cursor = walk(keys, first, &[])?;
    'members: while cursor.advance()? {
        let member = part_of(cursor.key());
        for other in others {
            if has(keys, other, member)? != (how == Combine::Inter) {
                continue 'members;
            }
        }
        if !each(keys, member)? {
            break;
        }
    }
    Ok(())
}

/// Merge-joins the first set with the others, for an intersection or a difference.
fn side_by_side(
    keys: &mut Keyspace,
    how: Combine,
    first: &Collection<'_>,
    others: &[&Collection<'_>],
    each: &mut impl FnMut(&mut Keyspace, &[u8]) -> Answer<bool>,
) -> Answer<()> {
    let mut leader = Walk::new(keys, Some(first))?;
    let mut walks = open_walks(keys, others)?;
    'members: while let Some(member) = leader.member() {
        for walk in &mut walks {
            match (how, walk.seek(keys, member)?) {
                (Combine::Inter, false) => leader.catch_up_with(keys, walk)?,
                (Combine::Diff, true) => leader.advance()?,
                _ => continue,
            }
            continue 'members;
        }
        if !each(keys, member)? {
            break;
        }
        // A difference may name thousands of small sets.
        walks.retain(|walk| !walk.is_exhausted());
        leader.advance()?;
    }
    Ok(())
}

fn union(
    keys: &mut Keyspace,
    sets: &[&Collection<'_>],
    each: &mut impl FnMut(&mut Keyspace, &[u8]) -> Answer<bool>,
) -> Answer<()> {
    let mut walks = open_walks(keys, sets)?;
    let mut least = Vec::new();
    while let Some(member) = walks.iter().filter_map(Walk::member).min() {
        member.clone_into(&mut least);
        for walk in walks.iter_mut().filter(|walk| walk.member() == Some(&least)) {
            walk.advance()?;
        }
        walks.retain(|walk| !walk.is_exhausted());
        if !each(keys, &least)? {
            break;
        }
    }
    Ok(())
}

fn open_walks<'a, 'k>(keys: &mut Keyspace, sets: &[&'a Collection<'k>]) -> Answer<Vec<Walk<'a, 'k>>> {
    sets.iter().map(|set| Walk::new(keys, Some(set))).collect()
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
    combine(keys, how, sets, |keys, member| {
        note(&mut new.collection, member);
        new.element(keys, member, Vec::new())?;
        Ok(true)
    })?;
    // Remove the old value last, because the destination may be one of the sources.
    keys.replace(&old)?;
    Ok(new.finish(keys)?.head.count)
}
