//! Streams, stored as one row per entry in id order.
//!
//! 1. `State::first` is the id of the first entry. No scan starts before it, so earlier tombstones and
//!    stale rows (`store/keyspace/stale.rs`) are never visited.
//! 2. `Head::count`, `State::last` and `State::added` are up to date whenever the collection is saved.
//! 3. An approximate trim stops at a node boundary. Redis packs entries into nodes; here nodes are emulated
//!    as fixed-size groups, counted from the first entry ever added.

use nokv_core::formats::redis::stream::{Fields, Part, entry_part, push_field};

use crate::fail::{Answer, Fail};
use crate::resp::reply::Bulks;
use crate::store::backend::{Cursor, Table};
use crate::store::keyspace::{Collection, Keyspace, part_of};

pub use nokv_core::formats::redis::stream::{Id, State};

pub mod groups;
pub(crate) mod producers;
pub(crate) mod references;

/// Up to this many rows are removed by point deletes, and more by a range delete.
const SINGLE_DELETES_MAX: u64 = 32;

const MISSING: Fail = Fail::of("ERR storage: a stream has fewer entries than its head says");

/// Appends an entry. Its id must be greater than the last one.
pub fn add(keys: &mut Keyspace, of: &mut Collection<'_>, id: Id, fields: &[&[u8]]) {
    let mut entry = Vec::with_capacity(fields.iter().map(|field| field.len() + 2).sum());
    for field in fields {
        push_field(&mut entry, field);
    }
    of.note_length(entry.len());
    if of.head.count == 0 {
        of.stream.first = id;
    }
    of.head.count += 1;
    of.stream.added = of.stream.added.saturating_add(1);
    of.stream.last = id;
    let key = of.element(&entry_part(id));
    keys.txn().set(Table::Elements, &key, entry);
}

/// An iterator over stream entries.
pub struct Entries(Option<Box<dyn Cursor>>);

impl Entries {
    /// Iterates over the ids `first..=last`, backwards if `reverse` is set.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn of(
        keys: &mut Keyspace,
        of: &Collection<'_>,
        (first, last): (Id, Id),
        reverse: bool,
    ) -> Answer<Self> {
        let first = first.max(of.stream.first);
        let last = last.min(of.stream.last);
        if of.head.count == 0 || first > last {
            return Ok(Self(None));
        }
        let lower = of.element(&entry_part(first));
        let upper = [&of.element(&entry_part(last))[..], &[0]].concat();
        Ok(Self(Some(keys.txn().scan(Table::Elements, &lower, Some(&upper), reverse)?)))
    }

    /// The id of the next entry.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    #[expect(clippy::should_implement_trait, reason = "a step can fail")]
    pub fn next(&mut self) -> Answer<Option<Id>> {
        let Some(cursor) = &mut self.0 else { return Ok(None) };
        if !cursor.advance()? {
            return Ok(None);
        }
        match Part::decode(part_of(cursor.key()))? {
            Part::Entry(id) => Ok(Some(id)),
            _ => Err(Fail::of("ERR storage: an entry of a stream has no id")),
        }
    }

    /// The fields and values of the current entry.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn fields(&self) -> Answer<Bulks> {
        let Some(cursor) = &self.0 else { return Err(MISSING) };
        bulks(&cursor.entry()?.value)
    }
}

fn bulks(entry: &[u8]) -> Answer<Bulks> {
    let mut bulks = Bulks::default();
    for field in Fields::of(entry) {
        bulks.push(field?);
    }
    Ok(bulks)
}

/// Fields and values of the entry with an id, if there is one.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn get(keys: &mut Keyspace, of: &Collection<'_>, id: Id) -> Answer<Option<Bulks>> {
    if !may_have(of, id) {
        return Ok(None);
    }
    let key = of.element(&entry_part(id));
    keys.txn().get(Table::Elements, &key)?.map(|stored| bulks(&stored.value)).transpose()
}

/// Returns whether an entry exists, without reading its value.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn has(keys: &mut Keyspace, of: &Collection<'_>, id: Id) -> Answer<bool> {
    let key = of.element(&entry_part(id));
    Ok(may_have(of, id) && keys.txn().expiry_of(Table::Elements, &key)?.is_some())
}

fn may_have(of: &Collection<'_>, id: Id) -> bool {
    of.head.count > 0 && (of.stream.first..=of.stream.last).contains(&id)
}

/// Removes the entries with these ids. Returns their number.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn delete(keys: &mut Keyspace, of: &mut Collection<'_>, ids: &[Id]) -> Answer<u64> {
    let mut deleted = 0;
    let mut lost_first = false;
    for id in ids {
        if !has(keys, of, *id)? {
            continue;
        }
        let key = of.element(&entry_part(*id));
        keys.txn().delete(Table::Elements, &key);
        deleted += 1;
        of.head.count = of.head.count.saturating_sub(1);
        lost_first |= *id == of.stream.first;
        of.stream.highest_deleted = of.stream.highest_deleted.max(*id);
    }
    if of.head.count == 0 {
        of.stream.first = Id::MIN;
        keys.reclaim(of);
    } else if lost_first {
        let ends = (of.stream.first, Id::MAX);
        of.stream.first = Entries::of(keys, of, ends, false)?.next()?.ok_or(MISSING)?;
    }
    Ok(deleted)
}

/// Which entries a trim keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leave {
    /// `MAXLEN`: this many of the newest entries.
    Last(u64),
    /// `MINID`: the entries from this id on.
    From(Id),
}

/// Trim options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trim {
    /// Which entries a trim keeps.
    pub leave: Leave,
    /// For an approximate trim: the entries per node. Only whole nodes are removed.
    pub nodes: Option<u64>,
    /// Maximum entries that an approximate trim removes; 0 is unlimited.
    pub limit: u64,
}

/// Removes the oldest entries and returns their number.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn trim(keys: &mut Keyspace, of: &mut Collection<'_>, how: Trim) -> Answer<u64> {
    let most = if how.limit == 0 { u64::MAX } else { how.limit };
    let over = match how.leave {
        Leave::Last(left) => of.head.count.saturating_sub(left),
        Leave::From(id) => count_before(keys, of, id, most)?,
    };
    let goes = match how.nodes {
        None => over,
        // Remove all nodes, including the last one, which may be partial.
        Some(_) if over == of.head.count && over <= most => over,
        Some(node) => {
            let gone = of.stream.added.saturating_sub(of.head.count);
            let end = gone.saturating_add(over.min(most));
            (end - end % node.max(1)).saturating_sub(gone)
        }
    };
    cut(keys, of, goes)?;
    Ok(goes)
}

/// Counts the entries before `id`. May stop once the count exceeds `most`.
fn count_before(keys: &mut Keyspace, of: &Collection<'_>, id: Id, most: u64) -> Answer<u64> {
    if id > of.stream.last {
        return Ok(of.head.count);
    }
    let Some(before) = id.previous() else { return Ok(0) };
    let mut entries = Entries::of(keys, of, (Id::MIN, before), false)?;
    let mut count = 0;
    while count <= most && entries.next()?.is_some() {
        count += 1;
    }
    Ok(count)
}

/// Removes the first `n` entries. The stream must have at least `n`.
fn cut(keys: &mut Keyspace, of: &mut Collection<'_>, n: u64) -> Answer<()> {
    if n == 0 {
        return Ok(());
    }

    let mut entries = Entries::of(keys, of, (Id::MIN, Id::MAX), false)?;
    let mut goes = Vec::new();
    let is_all = n >= of.head.count;
    if n <= SINGLE_DELETES_MAX {
        for _ in 0..n {
            goes.push(entries.next()?.ok_or(MISSING)?);
        }
    } else if !is_all {
        for _ in 0..n {
            entries.next()?.ok_or(MISSING)?;
        }
    }
    let stays = if is_all { None } else { Some(entries.next()?.ok_or(MISSING)?) };
    drop(entries);

    // `goes` is empty if there are too many entries for point deletes.
    if goes.is_empty() {
        let lower = of.element(&entry_part(of.stream.first));
        let upper = match stays {
            Some(id) => of.element(&entry_part(id)),
            None => [&of.element(&entry_part(of.stream.last))[..], &[0]].concat(),
        };
        keys.txn().delete_range(Table::Elements, &lower, Some(&upper));
    }

    of.head.count = of.head.count.saturating_sub(n);
    of.stream.first = stays.unwrap_or_default();
    let rows = goes.into_iter().map(|id| of.element(&entry_part(id))).collect();
    keys.discard(of, rows);
    Ok(())
}

#[cfg(test)]
mod tests;
