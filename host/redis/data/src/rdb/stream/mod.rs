//! Streams in payloads.
//!
//! ```text
//! stream   := length, { string: first id, string: node }, entries length, last id
//!             [from type 19 on: first id, highest deleted id, added length]
//!             length, { group }, [from type 26 on: producers]
//! group    := string: name, last id, [from type 19 on: entries read length, -1 if unknown]
//!             length, { id 16 bytes, delivered u64, deliveries length }
//!             length, { consumer }, [type 27: length, { id 16 bytes } that XNACK released]
//! consumer := string: name, seen u64, [from type 21 on: active i64, -1 if never], length, { id 16 bytes }
//! producers := duration length, size length, length, { string: producer, length, { string: its id, id } },
//!             added length, duplicates length
//! id       := milliseconds length, sequence length; where it has 16 bytes or is a string: both big-endian
//!
//! node     := listpack: entries, deleted entries, n, n fields, 0, { entry }
//! entry    := flags, milliseconds and sequence above the first id, then 2: n values of the node's fields
//!             | 0: number of fields, fields and values in turn; then how many items it has
//! ```
//! A deleted entry also has flag 1. Times are little-endian Unix milliseconds.
//!
//! 1. Parts come in the order of the payload, as they are stored: entries, the state, then each group with
//!    its consumers and their pending entries. Numbers of groups and consumers count from 0.
//! 2. Ids ascend, names are unique, and each pending entry of a group belongs to one of its consumers.

use std::borrow::Cow;
use std::collections::BTreeMap;

use nokv_core::formats::redis::stream::{
    Consumer, Group, Id, Pending, State, consumer_part, entry_part, group_part, owned_part, pending_part,
    push_field,
};

use super::packed::{Form, Item, Packed};
use super::reader::{Reader, UNPACKED_BYTES_MAX};
use super::value::{DAMAGED, Element, Names, string};
use super::{TYPE_STREAM, TYPE_STREAM_3, TYPE_STREAM_4, TYPE_STREAM_5};
use crate::fail::{Answer, Fail};
use crate::types::stream::groups::RELEASED;
use crate::types::stream::producers::{self, Producers};

/// Entry flag: the entry is deleted.
pub const DELETED: i64 = 1;
/// Entry flag: the entry uses the node's master field names.
pub const SAME_FIELDS: i64 = 2;

/// Decoded bytes allowed per payload byte, above the base limit. Entries expand because a node stores field
/// names once.
const BYTES_PER_BYTE: usize = 64;
const TOO_LARGE: Fail =
    Fail::of("ERR Bad data format: a stream expands to more than 512 MiB plus 64 times its size");

/// Maximum fields per entry, and maximum bytes of a node's shared field names.
const FIELDS_MAX: i64 = 1 << 20;
const NAMES_BYTES_MAX: usize = 64 << 20;
const TOO_WIDE: Fail =
    Fail::of("ERR Bad data format: a stream entry has more than 1048576 fields, or 64 MiB of field names");

/// Returns whether this row key suffix belongs to idempotent producer state, which `Part::decode` does not
/// handle.
pub fn is_of_producers(part: &[u8]) -> bool {
    producers::is_part(part)
}

/// Reads a stream and passes its rows to `take`.
pub fn read(reader: &mut Reader<'_>, of: u8, take: &mut impl FnMut(Element<'_>) -> Answer<()>) -> Answer<()> {
    let mut pieces = Pieces::new(of);
    for _ in 0..length(reader)? {
        pieces.node(reader, take)?;
    }
    for _ in 0..pieces.state(reader, take)? {
        pieces.group(reader, take)?;
    }
    pieces.producers(reader, take)
}

/// An incremental stream decoder. It reads the nodes, then the metadata up to the group count, then each
/// group.
pub struct Pieces {
    of: u8,
    first: Id,
    last: Id,
    /// The number of entries so far, their total size, and the limit on that size.
    count: u64,
    bytes: usize,
    bytes_max: usize,
    state: State,
    groups: Names,
    next_group: u64,
}

impl Pieces {
    /// Creates a decoder for this RDB type.
    pub fn new(of: u8) -> Self {
        Self {
            of,
            first: Id::MIN,
            last: Id::MIN,
            count: 0,
            bytes: 0,
            bytes_max: UNPACKED_BYTES_MAX,
            state: State::default(),
            groups: Names::default(),
            next_group: 0,
        }
    }

    /// Reads one node with its master id.
    pub fn node(
        &mut self,
        reader: &mut Reader<'_>,
        take: &mut impl FnMut(Element<'_>) -> Answer<()>,
    ) -> Answer<()> {
        let left = reader.left();
        let master = string(reader)?.as_ref().try_into().map(Id::from_sorted).map_err(|_| DAMAGED)?;
        let node = string(reader)?;
        let bytes = left - reader.left();
        self.bytes_max = self.bytes_max.saturating_add(bytes.saturating_mul(BYTES_PER_BYTE));

        let mut packed = Packed::new(&node, Form::Listpack).ok_or(DAMAGED)?;
        read_node(&mut packed, master, &mut |id, entry| {
            if id <= self.last {
                return Err(DAMAGED);
            }
            self.bytes += entry.len();
            if self.bytes > self.bytes_max {
                return Err(TOO_LARGE);
            }
            if self.count == 0 {
                self.first = id;
            }
            self.last = id;
            self.count += 1;
            take(Element::Part(&entry_part(id), entry))
        })?;

        reader.renew();
        Ok(())
    }

    /// Reads the metadata after the nodes. Returns the number of groups.
    pub fn state(
        &mut self,
        reader: &mut Reader<'_>,
        take: &mut impl FnMut(Element<'_>) -> Answer<()>,
    ) -> Answer<u64> {
        let count = length(reader)?;
        let last = id(reader)?;
        if count != self.count || last < self.last {
            return Err(DAMAGED);
        }
        self.state = State { last, first: self.first, added: count, ..State::default() };
        if self.of != TYPE_STREAM {
            let _first = id(reader)?;
            self.state.highest_deleted = id(reader)?;
            self.state.added = length(reader)?;
        }
        let groups = length(reader)?;
        self.state.groups = groups;
        self.state.next_group = groups;
        take(Element::State(self.state))?;
        Ok(groups)
    }

    /// Reads the next group.
    pub fn group(
        &mut self,
        reader: &mut Reader<'_>,
        take: &mut impl FnMut(Element<'_>) -> Answer<()>,
    ) -> Answer<()> {
        let name = string(reader)?;
        if !self.groups.is_new(&name) {
            return Err(DAMAGED);
        }
        let last = id(reader)?;
        let read = if self.of == TYPE_STREAM {
            self.state.read_up_to(self.count, last)
        } else {
            Some(length(reader)?)
        };
        let number = self.next_group;
        self.next_group += 1;
        read_group(reader, self.of, &name, Group { number, last, read, ..Group::default() }, take)
    }

    /// Reads the state of idempotent producers that follows the groups, if the type has it.
    pub fn producers(
        &self,
        reader: &mut Reader<'_>,
        take: &mut impl FnMut(Element<'_>) -> Answer<()>,
    ) -> Answer<()> {
        if self.of < TYPE_STREAM_4 {
            return Ok(());
        }
        let mut give = |(part, value): (Vec<u8>, Vec<u8>)| take(Element::Part(&part, &value));
        let duration_s = length(reader)?;
        let window = length(reader)?;

        let mut names = Names::default();
        for _ in 0..length(reader)? {
            let producer = producers::name_of(&string(reader)?);
            if !names.is_new(&producer) {
                return Err(DAMAGED);
            }

            let count = length(reader)?;
            let mut requests = Names::default();
            let mut newest_ms = 0;
            for ordinal in 0..count {
                let request = producers::name_of(&string(reader)?);
                let id = id(reader)?;
                if !requests.is_new(&request) {
                    return Err(DAMAGED);
                }
                newest_ms = id.ms.max(newest_ms);
                producers::request_parts((producer, request), id, ordinal)
                    .into_iter()
                    .try_for_each(&mut give)?;
            }
            give(producers::producer_part(producer, count, newest_ms))?;
        }

        if duration_s == 0 || window == 0 {
            return Err(DAMAGED);
        }
        let settings =
            Producers { duration_s, window, recorded: length(reader)?, duplicates: length(reader)? };
        settings.part().map_or(Ok(()), give)
    }
}

fn length(reader: &mut Reader<'_>) -> Answer<u64> {
    reader.length().ok_or(DAMAGED)
}

fn id(reader: &mut Reader<'_>) -> Answer<Id> {
    Ok(Id { ms: length(reader)?, seq: length(reader)? })
}

fn time(reader: &mut Reader<'_>) -> Answer<u64> {
    reader.array().map(u64::from_le_bytes).ok_or(DAMAGED)
}

fn sorted_id(reader: &mut Reader<'_>) -> Answer<Id> {
    reader.array().map(Id::from_sorted).ok_or(DAMAGED)
}

fn read_group(
    reader: &mut Reader<'_>,
    of: u8,
    name: &[u8],
    mut group: Group,
    take: &mut impl FnMut(Element<'_>) -> Answer<()>,
) -> Answer<()> {
    let mut pending = BTreeMap::new();
    group.pending = length(reader)?;
    for _ in 0..group.pending {
        let entry = (sorted_id(reader)?, (time(reader)?, length(reader)?));
        if pending.insert(entry.0, entry.1).is_some() {
            return Err(DAMAGED);
        }
    }

    group.lowest = pending.first_key_value().map_or(Id::MIN, |(id, _)| *id);
    let consumers = read_consumers(reader, of)?;
    group.consumers = consumers.len() as u64;
    group.next_consumer = group.consumers;
    take(Element::Part(&group_part(name), &group.to_bytes()))?;

    // Each pending entry must belong to exactly one consumer, so it leaves `pending` when it is claimed.
    for (number, Owner { name, seen, active, ids }) in (0..).zip(consumers) {
        let consumer = Consumer { number, seen, active, pending: ids.len() as u64 };
        take(Element::Part(&consumer_part(group.number, &name), &consumer.to_bytes()))?;
        for id in ids {
            let (delivered, deliveries) = pending.remove(&id).ok_or(DAMAGED)?;
            let row = Pending { delivered, deliveries, consumer: &name };
            take(Element::Part(&pending_part(group.number, id), &row.to_bytes()))?;
            take(Element::Part(&owned_part(group.number, number, id), &[]))?;
        }
    }
    if pending.is_empty() { Ok(()) } else { Err(DAMAGED) }
}

/// A consumer with its pending entries.
struct Owner<'p> {
    name: Cow<'p, [u8]>,
    seen: u64,
    active: Option<u64>,
    ids: Vec<Id>,
}

/// The consumers of a group. Entries that `XNACK` released go to the consumer [`RELEASED`].
fn read_consumers<'p>(reader: &mut Reader<'p>, of: u8) -> Answer<Vec<Owner<'p>>> {
    let mut names = Names::default();
    let mut all = Vec::new();
    for _ in 0..length(reader)? {
        let name = string(reader)?;
        if !names.is_new(&name) {
            return Err(DAMAGED);
        }
        let seen = time(reader)?;
        let active = if of >= TYPE_STREAM_3 { time(reader)? } else { seen };
        let active = Some(active).filter(|active| i64::try_from(*active).is_ok());
        all.push(Owner { name, seen, active, ids: sorted_ids(reader)? });
    }
    let ids = if of == TYPE_STREAM_5 { sorted_ids(reader)? } else { Vec::new() };
    if !ids.is_empty() {
        match all.iter_mut().find(|owner| *owner.name == *RELEASED) {
            Some(owner) => owner.ids.extend(ids),
            None => all.push(Owner { name: RELEASED.into(), seen: 0, active: None, ids }),
        }
    }
    Ok(all)
}

fn sorted_ids(reader: &mut Reader<'_>) -> Answer<Vec<Id>> {
    let bytes = length(reader)?.checked_mul(16).and_then(|len| reader.bytes(len)).ok_or(DAMAGED)?;
    Ok(bytes.as_chunks().0.iter().copied().map(Id::from_sorted).collect())
}

fn next<'p>(packed: &mut Packed<'p>) -> Answer<Item<'p>> {
    packed.next().flatten().ok_or(DAMAGED)
}

fn number(packed: &mut Packed<'_>) -> Answer<i64> {
    match next(packed)? {
        Item::Number(number) => Ok(number),
        Item::Bytes(_) => Err(DAMAGED),
    }
}

fn field_count(packed: &mut Packed<'_>) -> Answer<i64> {
    Some(number(packed)?).filter(|count| *count <= FIELDS_MAX).ok_or(TOO_WIDE)
}

/// Passes a node's live entries to `take`, in their stored form.
fn read_node(
    packed: &mut Packed<'_>,
    master: Id,
    take: &mut impl FnMut(Id, &[u8]) -> Answer<()>,
) -> Answer<()> {
    let there = number(packed)?;
    let deleted = number(packed)?;
    let mut text = Vec::new();
    let mut fields = Vec::new();
    let mut names_left = NAMES_BYTES_MAX;
    for _ in 0..field_count(packed)? {
        let name = next(packed)?.text(&mut text);
        names_left = names_left.checked_sub(name.len()).ok_or(TOO_WIDE)?;
        let mut field = Vec::new();
        push_field(&mut field, name);
        fields.push(field);
    }

    // `XTRIM MINID` can leave a node whose entries are all deleted.
    if number(packed)? != 0 || there < 0 || deleted < 0 {
        return Err(DAMAGED);
    }

    let mut left = there;
    let mut entry = Vec::new();
    for _ in 0..there.checked_add(deleted).ok_or(DAMAGED)? {
        let flags = number(packed)?;
        let ms = number(packed)? as u64;
        let seq = number(packed)? as u64;
        let id = Id { ms: master.ms.wrapping_add(ms), seq: master.seq.wrapping_add(seq) };
        let is_there = flags & DELETED == 0;

        entry.clear();
        let items = if flags & SAME_FIELDS != 0 {
            for field in &fields {
                let value = next(packed)?;
                if is_there {
                    entry.extend_from_slice(field);
                    push_field(&mut entry, value.text(&mut text));
                }
            }
            fields.len() as i64 + 3
        } else {
            let count = field_count(packed)?;
            let both = count.checked_mul(2).filter(|both| *both >= 0).ok_or(DAMAGED)?;
            for _ in 0..both {
                push_field(&mut entry, next(packed)?.text(&mut text));
            }
            both.checked_add(4).ok_or(DAMAGED)?
        };

        if number(packed)? != items {
            return Err(DAMAGED);
        }
        if is_there {
            left -= 1;
            take(id, &entry)?;
        }
    }

    let is_at_end = packed.next().ok_or(DAMAGED)?.is_none();
    if is_at_end && left == 0 { Ok(()) } else { Err(DAMAGED) }
}

#[cfg(test)]
mod tests;
