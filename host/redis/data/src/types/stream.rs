//! Entries in the order of their ids.
//!
//! 1. `State::first` is the id of the first entry: no walk begins before it, so what was deleted in front of it costs
//!    nothing again.
//! 2. `Head::count`, `State::last` and `State::added` are right whenever the collection is saved.
//! 3. A trim may be approximate: it then leaves off between two nodes. Redis packs so many entries into one; here they are
//!    counted from the first that was ever added.

use nokv_core::formats::redis::stream::{Fields, Part, entry_part, push_field};

use crate::fail::{Answer, Fail};
use crate::resp::reply::Bulks;
use crate::store::backend::{Cursor, Table};
use crate::store::keyspace::{Collection, Keyspace, part_of};

pub use nokv_core::formats::redis::stream::{Id, State};

pub mod groups;
pub(crate) mod producers;
pub(crate) mod references;

/// Entries that are removed one by one; more are a range.
const SINGLE_DELETES_MAX: u64 = 32;

const MISSING: Fail = Fail::of("ERR storage: a stream has fewer entries than its head says");

/// Appends an entry; its id is higher than the last one.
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

/// A walk over entries.
pub struct Entries(Option<Box<dyn Cursor>>);

impl Entries {
    /// Those from `first` to `last`, or from `last` to `first`.
    ///
    /// # Errors
    /// What the store met.
    pub fn of(
        keys: &mut Keyspace,
        of: &Collection<'_>,
        (first, last): (Id, Id),
        reverse: bool,
    ) -> Answer<Self> {
        let (first, last) = (first.max(of.stream.first), last.min(of.stream.last));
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
    /// What the store met.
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

    /// Fields and values of the entry that it came to.
    ///
    /// # Errors
    /// What the store met.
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
/// What the store met.
pub fn get(keys: &mut Keyspace, of: &Collection<'_>, id: Id) -> Answer<Option<Bulks>> {
    if !may_have(of, id) {
        return Ok(None);
    }
    let key = of.element(&entry_part(id));
    keys.txn().get(Table::Elements, &key)?.map(|stored| bulks(&stored.value)).transpose()
}

/// Is there an entry with this id? Its value is not looked at.
///
/// # Errors
/// What the store met.
pub fn has(keys: &mut Keyspace, of: &Collection<'_>, id: Id) -> Answer<bool> {
    let key = of.element(&entry_part(id));
    Ok(may_have(of, id) && keys.txn().expiry_of(Table::Elements, &key)?.is_some())
}

fn may_have(of: &Collection<'_>, id: Id) -> bool {
    of.head.count > 0 && (of.stream.first..=of.stream.last).contains(&id)
}

/// Removes the entries with these ids; gives their number.
///
/// # Errors
/// What the store met.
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
    } else if lost_first {
        let ends = (of.stream.first, Id::MAX);
        of.stream.first = Entries::of(keys, of, ends, false)?.next()?.ok_or(MISSING)?;
    }
    Ok(deleted)
}

/// What a trim leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Leave {
    /// So many entries, the last ones.
    Last(u64),
    /// Those from an id on.
    From(Id),
}

/// How a trim is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trim {
    /// What is to stay.
    pub leave: Leave,
    /// More may stay: as many as make a node, in entries.
    pub nodes: Option<u64>,
    /// It removes no more than so many; 0 is no limit.
    pub limit: u64,
}

/// Removes the first entries; gives their number.
///
/// # Errors
/// What the store met.
pub fn trim(keys: &mut Keyspace, of: &mut Collection<'_>, how: Trim) -> Answer<u64> {
    let most = if how.limit == 0 { u64::MAX } else { how.limit };
    let over = match how.leave {
        Leave::Last(left) => of.head.count.saturating_sub(left),
        Leave::From(id) => count_before(keys, of, id, most)?,
    };
    let goes = match how.nodes {
        None => over,
        // All nodes go, also the last one, which may not be full.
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

/// Entries before `id`; if they are more than `most`, some number above it.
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

/// Removes the first `n` entries; there are as many.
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
    if goes.is_empty() {
        let lower = of.element(&entry_part(of.stream.first));
        let upper = match stays {
            Some(id) => of.element(&entry_part(id)),
            None => [&of.element(&entry_part(of.stream.last))[..], &[0]].concat(),
        };
        keys.txn().delete_range(Table::Elements, &lower, Some(&upper));
    }
    for id in goes {
        let key = of.element(&entry_part(id));
        keys.txn().delete(Table::Elements, &key);
    }
    of.head.count = of.head.count.saturating_sub(n);
    of.stream.first = stays.unwrap_or_default();
    Ok(())
}

#[cfg(test)]
mod tests;
