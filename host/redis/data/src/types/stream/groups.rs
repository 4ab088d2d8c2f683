//! Consumer groups and their pending entries lists (PEL).
//!
//! 1. A group's row counts its consumers and pending entries, a consumer's row its own; the caller saves
//!    changed rows.
//! 2. `Group::lowest` is the id of the first pending entry. No scan starts before it, so earlier tombstones
//!    are never visited. [`save`] advances it if that entry was removed.
//! 3. An entry that `XNACK` has released has no owner in Redis. Here it belongs to the hidden consumer
//!    `RELEASED`, so that stored rows, dumps and replicas need no new form.

use nokv_core::formats::redis::stream::{
    Consumer as ConsumerRow, GROUPS_END, Group as GroupRow, Part, Pending as PendingRow, consumer_part,
    group_part, of_group, owned_part, pending_part,
};

use super::Id;
use crate::commands::args::check_name;
use crate::fail::{Answer, Fail};
use crate::store::backend::{Cursor, Table};
use crate::store::keyspace::{Collection, Keyspace, part_of};

/// The name of the consumer that holds released entries. They count as delivered at time 0.
pub(crate) const RELEASED: &[u8] = b"__nokv_released__";
/// The delivery count saturates at this value.
pub(crate) const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// Up to this many rows are removed by point deletes, and more by a range delete.
const SINGLE_DELETES_MAX: usize = 32;

const MISSING: Fail = Fail::of("ERR storage: a consumer group has fewer pending entries than its row says");
const NO_CONSUMER: Fail = Fail::of("ERR storage: a pending entry belongs to a consumer that is not there");
const WRONG_PART: Fail = Fail::of("ERR storage: a row of a consumer group is none");

/// A consumer group.
#[derive(Debug, Clone)]
pub struct Group {
    /// Its name.
    pub name: Vec<u8>,
    /// Its row.
    pub row: GroupRow,
    /// Whether the first pending entry was removed, so that `lowest` must be recomputed.
    lost_lowest: bool,
}

/// A consumer.
#[derive(Debug, Clone)]
pub struct Consumer {
    /// Its name.
    pub name: Vec<u8>,
    /// Its row.
    pub row: ConsumerRow,
}

/// A pending entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pending {
    /// Its id.
    pub id: Id,
    /// The last delivery time, in Unix milliseconds.
    pub delivered: u64,
    /// The delivery count.
    pub deliveries: u64,
    /// The name of the owning consumer.
    pub consumer: Vec<u8>,
}

impl Pending {
    /// The delivery count after one more delivery.
    pub(crate) fn next_delivery(&self) -> u64 {
        self.deliveries.saturating_add(1).min(DELIVERIES_MAX)
    }

    /// The owner's name as clients see it: empty for an entry that `XNACK` released.
    pub(crate) fn into_owner(self) -> Vec<u8> {
        if self.consumer == RELEASED { Vec::new() } else { self.consumer }
    }
}

/// Looks up a group by name.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn find(keys: &mut Keyspace, of: &Collection<'_>, name: &[u8]) -> Answer<Option<Group>> {
    if of.stream.groups == 0 || check_name(name).is_err() {
        return Ok(None);
    }
    let Some(stored) = keys.txn().get(Table::Elements, &of.element(&group_part(name)))? else {
        return Ok(None);
    };
    Ok(Some(Group { name: name.to_vec(), row: GroupRow::decode(&stored.value)?, lost_lowest: false }))
}

/// All groups, by name.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn all(keys: &mut Keyspace, of: &Collection<'_>) -> Answer<Vec<Group>> {
    let mut groups = Vec::new();
    if of.stream.groups == 0 {
        return Ok(groups);
    }
    let lower = of.element(&group_part(b""));
    let upper = of.element(&GROUPS_END);
    let mut cursor = keys.txn().scan(Table::Elements, &lower, Some(&upper), false)?;
    while cursor.advance()? {
        let Part::Group(name) = Part::decode(part_of(cursor.key()))? else { return Err(WRONG_PART) };
        let row = GroupRow::decode(&cursor.entry()?.value)?;
        groups.push(Group { name: name.to_vec(), row, lost_lowest: false });
    }
    Ok(groups)
}

/// Creates a group, whose name must be unused. [`save`] stores it.
///
/// # Errors
/// The name is too long.
pub fn create(of: &mut Collection<'_>, name: &[u8], last: Id, read: Option<u64>) -> Answer<Group> {
    check_name(name)?;
    let number = of.stream.next_group;
    of.stream.next_group += 1;
    of.stream.groups += 1;
    let row = GroupRow { number, last, read, ..GroupRow::default() };
    Ok(Group { name: name.to_vec(), row, lost_lowest: false })
}

/// Stores the row of a group.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn save(keys: &mut Keyspace, of: &Collection<'_>, group: &mut Group) -> Answer<()> {
    if group.row.pending == 0 {
        group.row.lowest = Id::MIN;
    } else if group.lost_lowest {
        let first = Walk::all(keys, of, group, group.row.lowest)?.next()?;
        group.row.lowest = first.ok_or(MISSING)?.id;
    }
    group.lost_lowest = false;
    keys.txn().set(Table::Elements, &of.element(&group_part(&group.name)), group.row.to_bytes());
    Ok(())
}

/// Removes a group with its consumers and pending entries.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn destroy(keys: &mut Keyspace, of: &mut Collection<'_>, group: &Group) -> Answer<()> {
    keys.txn().delete(Table::Elements, &of.element(&group_part(&group.name)));
    of.stream.groups = of.stream.groups.saturating_sub(1);
    let lower = of.element(&of_group(group.row.number));
    let upper = of.element(&of_group(group.row.number + 1));
    delete_rows(keys, &lower, &upper)
}

/// Removes a range of a stream's rows.
pub(super) fn delete_rows(keys: &mut Keyspace, lower: &[u8], upper: &[u8]) -> Answer<()> {
    let mut cursor = keys.txn().scan(Table::Elements, lower, Some(upper), false)?;
    let mut rows = Vec::new();
    while rows.len() <= SINGLE_DELETES_MAX && cursor.advance()? {
        rows.push(cursor.key().to_vec());
    }
    drop(cursor);
    if rows.len() > SINGLE_DELETES_MAX {
        keys.txn().delete_range(Table::Elements, lower, Some(upper));
    } else {
        for row in &rows {
            keys.txn().delete(Table::Elements, row);
        }
    }
    Ok(())
}

/// Looks up a consumer by name.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn consumer(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    group: &Group,
    name: &[u8],
) -> Answer<Option<Consumer>> {
    if group.row.consumers == 0 || check_name(name).is_err() {
        return Ok(None);
    }
    let key = of.element(&consumer_part(group.row.number, name));
    let Some(stored) = keys.txn().get(Table::Elements, &key)? else { return Ok(None) };
    Ok(Some(Consumer { name: name.to_vec(), row: ConsumerRow::decode(&stored.value)? }))
}

/// All consumers of a group in name order, except the hidden one that holds released entries.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn consumers(keys: &mut Keyspace, of: &Collection<'_>, group: &Group) -> Answer<Vec<Consumer>> {
    let number = group.row.number;
    let lower = of.element(&consumer_part(number, b""));
    let upper = of.element(&pending_part(number, Id::MIN));
    let mut cursor = keys.txn().scan(Table::Elements, &lower, Some(&upper), false)?;
    let mut consumers = Vec::new();
    while cursor.advance()? {
        let Part::Consumer(_, name) = Part::decode(part_of(cursor.key()))? else { return Err(WRONG_PART) };
        if name != RELEASED {
            consumers
                .push(Consumer { name: name.to_vec(), row: ConsumerRow::decode(&cursor.entry()?.value)? });
        }
    }
    Ok(consumers)
}

/// Creates a consumer, whose name must be unused. [`save_consumer`] stores it.
///
/// # Errors
/// The name is too long.
pub fn create_consumer(group: &mut Group, name: &[u8], seen: u64) -> Answer<Consumer> {
    check_name(name)?;
    let number = group.row.next_consumer;
    group.row.next_consumer += 1;
    group.row.consumers += 1;
    Ok(Consumer { name: name.to_vec(), row: ConsumerRow { number, seen, active: None, pending: 0 } })
}

/// Stores the row of a consumer.
pub fn save_consumer(keys: &mut Keyspace, of: &Collection<'_>, group: &Group, consumer: &Consumer) {
    let key = of.element(&consumer_part(group.row.number, &consumer.name));
    keys.txn().set(Table::Elements, &key, consumer.row.to_bytes());
}

/// Removes a consumer with its pending entries.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn delete_consumer(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    group: &mut Group,
    consumer: &Consumer,
) -> Answer<()> {
    let mut owned = Walk::owned(keys, of, group, consumer, Id::MIN)?;
    while let Some(id) = owned.next_id()? {
        keys.txn().delete(Table::Elements, &of.element(&pending_part(group.row.number, id)));
        keys.txn()
            .delete(Table::Elements, &of.element(&owned_part(group.row.number, consumer.row.number, id)));
        group.row.pending = group.row.pending.saturating_sub(1);
        group.lost_lowest |= id == group.row.lowest;
    }
    keys.txn().delete(Table::Elements, &of.element(&consumer_part(group.row.number, &consumer.name)));
    group.row.consumers = group.row.consumers.saturating_sub(1);
    Ok(())
}

/// The pending entry with an id, if there is one.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn pending(keys: &mut Keyspace, of: &Collection<'_>, group: &Group, id: Id) -> Answer<Option<Pending>> {
    if group.row.pending == 0 || id < group.row.lowest {
        return Ok(None);
    }
    let key = of.element(&pending_part(group.row.number, id));
    let Some(stored) = keys.txn().get(Table::Elements, &key)? else { return Ok(None) };
    decoded(id, &stored.value).map(Some)
}

fn decoded(id: Id, value: &[u8]) -> Answer<Pending> {
    let PendingRow { delivered, deliveries, consumer } = PendingRow::decode(value)?;
    let delivered = if consumer == RELEASED { 0 } else { delivered };
    Ok(Pending { id, delivered, deliveries, consumer: consumer.to_vec() })
}

/// Makes an entry pending for consumer `to`. `before` is its current pending state, possibly with another
/// owner.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn give(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    group: &mut Group,
    (before, to): (Option<&Pending>, &mut Consumer),
    (id, delivered, deliveries): (Id, u64, u64),
) -> Answer<()> {
    let number = group.row.number;
    if before.is_none_or(|before| before.consumer != to.name) {
        match before {
            Some(before) => leave(keys, of, group, before)?,
            None => {
                group.row.lowest = if group.row.pending == 0 { id } else { group.row.lowest.min(id) };
                group.row.pending += 1;
            }
        }
        to.row.pending += 1;
        keys.txn().set(Table::Elements, &of.element(&owned_part(number, to.row.number, id)), Vec::new());
    }
    let row = PendingRow { delivered, deliveries, consumer: &to.name };
    keys.txn().set(Table::Elements, &of.element(&pending_part(number, id)), row.to_bytes());
    Ok(())
}

/// Records a redelivery of a pending entry to its owner.
pub fn give_again(keys: &mut Keyspace, of: &Collection<'_>, group: &Group, pending: &Pending, now: u64) {
    let deliveries = pending.next_delivery();
    let row = PendingRow { delivered: now, deliveries, consumer: &pending.consumer };
    keys.txn().set(Table::Elements, &of.element(&pending_part(group.row.number, pending.id)), row.to_bytes());
}

/// Removes a pending entry from its owner's list.
fn leave(keys: &mut Keyspace, of: &Collection<'_>, group: &Group, pending: &Pending) -> Answer<()> {
    let mut owner = consumer(keys, of, group, &pending.consumer)?.ok_or(NO_CONSUMER)?;
    owner.row.pending = owner.row.pending.saturating_sub(1);
    save_consumer(keys, of, group, &owner);
    let key = of.element(&owned_part(group.row.number, owner.row.number, pending.id));
    keys.txn().delete(Table::Elements, &key);
    Ok(())
}

/// Removes an entry from the pending lists of the group and of its owner.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn acknowledge(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    group: &mut Group,
    pending: &Pending,
) -> Answer<()> {
    leave(keys, of, group, pending)?;
    keys.txn().delete(Table::Elements, &of.element(&pending_part(group.row.number, pending.id)));
    group.row.pending = group.row.pending.saturating_sub(1);
    group.lost_lowest |= pending.id == group.row.lowest;
    Ok(())
}

/// Acknowledges an entry like [`acknowledge`], and also updates the caller's loaded consumer `at_hand` if it
/// owned the entry.
///
/// # Errors
/// Returns an error if a storage operation fails.
pub fn forget(
    keys: &mut Keyspace,
    of: &Collection<'_>,
    group: &mut Group,
    at_hand: &mut Consumer,
    pending: &Pending,
) -> Answer<()> {
    if pending.consumer == at_hand.name {
        at_hand.row.pending = at_hand.row.pending.saturating_sub(1);
    }
    acknowledge(keys, of, group, pending)
}

/// An iterator over pending entries in id order.
pub struct Walk(Option<Box<dyn Cursor>>);

impl Walk {
    /// Iterates over a group's pending entries, starting at `first`.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn all(keys: &mut Keyspace, of: &Collection<'_>, group: &Group, first: Id) -> Answer<Self> {
        let part = |id| pending_part(group.row.number, id);
        Self::between(keys, of, group.row.pending, &part(first.max(group.row.lowest)), &part(Id::MAX), false)
    }

    /// Iterates over a group's pending entries in reverse.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn backwards(keys: &mut Keyspace, of: &Collection<'_>, group: &Group) -> Answer<Self> {
        let part = |id| pending_part(group.row.number, id);
        Self::between(keys, of, group.row.pending, &part(group.row.lowest), &part(Id::MAX), true)
    }

    /// Iterates over the ids of a consumer's pending entries, starting at `first`.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn owned(
        keys: &mut Keyspace,
        of: &Collection<'_>,
        group: &Group,
        consumer: &Consumer,
        first: Id,
    ) -> Answer<Self> {
        let part = |id| owned_part(group.row.number, consumer.row.number, id);
        Self::between(
            keys,
            of,
            consumer.row.pending,
            &part(first.max(group.row.lowest)),
            &part(Id::MAX),
            false,
        )
    }

    fn between(
        keys: &mut Keyspace,
        of: &Collection<'_>,
        pending: u64,
        first: &[u8],
        last: &[u8],
        reverse: bool,
    ) -> Answer<Self> {
        if pending == 0 {
            return Ok(Self(None));
        }
        let upper = [&of.element(last)[..], &[0]].concat();
        Ok(Self(Some(keys.txn().scan(Table::Elements, &of.element(first), Some(&upper), reverse)?)))
    }

    /// Returns the next id.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn next_id(&mut self) -> Answer<Option<Id>> {
        let Some(cursor) = &mut self.0 else { return Ok(None) };
        if !cursor.advance()? {
            return Ok(None);
        }
        match Part::decode(part_of(cursor.key()))? {
            Part::Pending(_, id) | Part::Owned(_, _, id) => Ok(Some(id)),
            _ => Err(WRONG_PART),
        }
    }

    /// Returns the next pending entry. Valid only when iterating over a whole group.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    #[expect(clippy::should_implement_trait, reason = "a step can fail")]
    pub fn next(&mut self) -> Answer<Option<Pending>> {
        let Some(id) = self.next_id()? else { return Ok(None) };
        let Some(cursor) = &self.0 else { return Ok(None) };
        decoded(id, &cursor.entry()?.value).map(Some)
    }
}

/// Returns whether an entry at or after `id` was deleted individually, rather than trimmed.
fn has_gaps_from(of: &Collection<'_>, id: Id) -> bool {
    let deleted = of.stream.highest_deleted;
    of.head.count > 0 && deleted != Id::MIN && id <= deleted
}

/// Entries that a group has yet to read, if that is known.
pub fn lag(of: &Collection<'_>, group: &GroupRow) -> Option<i64> {
    // The stream is empty, or the group's position and all deletions precede its first entry. The group has
    // yet to read every entry.
    if of.head.count == 0 || group.last.max(of.stream.highest_deleted) < of.stream.first {
        return i64::try_from(of.head.count).ok();
    }
    let read = match group.read {
        Some(read) if !has_gaps_from(of, group.last) => read,
        _ => of.stream.read_up_to(of.head.count, group.last)?,
    };
    Some(of.stream.added.wrapping_sub(read) as i64)
}

/// Advances a group's last-delivered id to `id` and updates its entries-read counter.
pub fn note_read(of: &Collection<'_>, group: &mut GroupRow, id: Id) {
    group.read = match group.read {
        Some(read) if group.last >= of.stream.first && !has_gaps_from(of, group.last) => Some(read + 1),
        _ => of.stream.read_up_to(of.head.count, id),
    };
    group.last = id;
}
