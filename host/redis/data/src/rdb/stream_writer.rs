//! Serializes streams for `DUMP` and RDB files; see [`super::stream`] for the format.
//!
//! Only one node is buffered at a time, because the node count can be computed from the head.

use nokv_core::Result;
use nokv_core::formats::redis::Head;
use nokv_core::formats::redis::stream::{
    Consumer, Fields, GROUPS_END, Group, Id, Part, Pending, State, consumer_part, entry_part, group_part,
    owned_part, pending_part,
};

use super::packed::Listpack;
use super::stream::SAME_FIELDS;
use super::writer::{push_length, push_string};
use crate::fail::{Answer, Fail};
use crate::store::backend::Cursor;
use crate::store::keyspace::part_of;

/// Maximum entries per node, and the target node size.
const NODE_ENTRIES_MAX: u64 = 100;
const NODE_BYTES: u64 = 4096;

/// Opens a cursor over a half-open range of the stream's rows.
pub type Scan<'s> = dyn FnMut(&[u8], &[u8]) -> Result<Box<dyn Cursor>> + 's;
/// The output sink.
pub type Out<'o> = dyn FnMut(&[u8]) -> Answer<()> + 'o;

const MISCOUNTED: Fail = Fail::of("ERR storage: a stream does not have what its head or a group's row says");

/// Writes the value of a stream, of the type [`super::TYPE_OF_STREAMS`].
///
/// # Errors
/// A storage operation or `out` failed, or the stream is corrupt.
pub fn write_stream(head: &Head, state: &State, scan: &mut Scan<'_>, out: &mut Out<'_>) -> Answer<()> {
    write_entries(head, state.first, scan, out)?;
    let mut bytes = Vec::new();
    push_length(&mut bytes, head.count);
    for id in [state.last, state.first, state.highest_deleted] {
        push_id(&mut bytes, id);
    }
    push_length(&mut bytes, state.added);
    push_length(&mut bytes, state.groups);
    out(&bytes)?;
    let mut groups = scan(&group_part(b""), &GROUPS_END)?;
    let mut count = 0;
    while groups.advance()? {
        let Part::Group(name) = Part::decode(part_of(groups.key()))? else { return Err(MISCOUNTED) };
        write_group(name, &Group::decode(&groups.entry()?.value)?, scan, out)?;
        count += 1;
    }
    if count == state.groups { Ok(()) } else { Err(MISCOUNTED) }
}

fn push_id(out: &mut Vec<u8>, id: Id) {
    push_length(out, id.ms);
    push_length(out, id.seq);
}

/// The smallest key greater than `part`.
fn behind(part: &[u8]) -> Vec<u8> {
    [part, &[0]].concat()
}

fn write_entries(head: &Head, first: Id, scan: &mut Scan<'_>, out: &mut Out<'_>) -> Answer<()> {
    let node_entries = (NODE_BYTES / u64::from(head.longest).max(1)).clamp(1, NODE_ENTRIES_MAX);
    let mut bytes = Vec::new();
    push_length(&mut bytes, head.count.div_ceil(node_entries));

    let mut entries = scan(&entry_part(first), &behind(&entry_part(Id::MAX)))?;
    let mut left = head.count;
    while left > 0 {
        let here = left.min(node_entries);
        left -= here;
        let mut node = Node::default();
        for _ in 0..here {
            if !entries.advance()? {
                return Err(MISCOUNTED);
            }
            let Part::Entry(id) = Part::decode(part_of(entries.key()))? else { return Err(MISCOUNTED) };
            let entry = entries.entry()?.value;
            let fields = Fields::of(&entry).collect::<std::result::Result<Vec<_>, _>>()?;
            node.push(here, id, &fields);
        }

        push_string(&mut bytes, &node.master.to_sorted());
        push_string(&mut bytes, &node.packed.finish().ok_or(Fail::STRING_TOO_LONG)?);
        out(&bytes)?;
        bytes.clear();
    }

    if entries.advance()? {
        return Err(MISCOUNTED);
    }
    out(&bytes)
}

/// A node that is being written.
#[derive(Default)]
struct Node {
    packed: Listpack,
    /// The id of the first entry, and its fields, which the others may share.
    master: Id,
    fields: Vec<Vec<u8>>,
}

impl Node {
    /// Adds an entry to a node that will hold `count` entries.
    fn push(&mut self, count: u64, id: Id, entry: &[&[u8]]) {
        let names = entry.iter().step_by(2);
        let packed = &mut self.packed;

        // Redis's master entry: the live count, the deleted count, the field names with their count, and a 0.
        if packed.is_empty() {
            self.master = id;
            self.fields = names.clone().map(|name| name.to_vec()).collect();
            for number in [count as i64, 0, self.fields.len() as i64] {
                packed.number(number);
            }
            for field in &self.fields {
                packed.bytes(field);
            }
            packed.number(0);
        }

        let is_same = names.eq(self.fields.iter());
        packed.number(if is_same { SAME_FIELDS } else { 0 });
        packed.number(id.ms.wrapping_sub(self.master.ms) as i64);
        packed.number(id.seq.wrapping_sub(self.master.seq) as i64);
        if is_same {
            for value in entry.iter().skip(1).step_by(2) {
                packed.bytes(value);
            }
            packed.number(self.fields.len() as i64 + 3);
        } else {
            packed.number(entry.len() as i64 / 2);
            for item in entry {
                packed.bytes(item);
            }
            packed.number(entry.len() as i64 + 4);
        }
    }
}

fn write_group(name: &[u8], group: &Group, scan: &mut Scan<'_>, out: &mut Out<'_>) -> Answer<()> {
    let number = group.number;
    let mut bytes = Vec::new();
    push_string(&mut bytes, name);
    push_id(&mut bytes, group.last);
    push_length(&mut bytes, group.read.unwrap_or(u64::MAX));
    push_length(&mut bytes, group.pending);

    let mut pending = scan(&pending_part(number, Id::MIN), &behind(&pending_part(number, Id::MAX)))?;
    let mut count = 0;
    while pending.advance()? {
        let Part::Pending(_, id) = Part::decode(part_of(pending.key()))? else { return Err(MISCOUNTED) };
        let entry = pending.entry()?.value;
        let row = Pending::decode(&entry)?;
        bytes.extend_from_slice(&id.to_sorted());
        bytes.extend_from_slice(&row.delivered.to_le_bytes());
        push_length(&mut bytes, row.deliveries);
        out(&bytes)?;
        bytes.clear();
        count += 1;
    }

    push_length(&mut bytes, group.consumers);
    let mut consumers = scan(&consumer_part(number, b""), &pending_part(number, Id::MIN))?;
    let mut there = 0;
    let mut owned_count = 0;
    while consumers.advance()? {
        let Part::Consumer(_, name) = Part::decode(part_of(consumers.key()))? else { return Err(MISCOUNTED) };
        let consumer = Consumer::decode(&consumers.entry()?.value)?;
        push_string(&mut bytes, name);
        bytes.extend_from_slice(&consumer.seen.to_le_bytes());
        push_length(&mut bytes, consumer.pending);

        let part = |id| owned_part(number, consumer.number, id);
        let mut owned = scan(&part(Id::MIN), &behind(&part(Id::MAX)))?;
        let mut left = consumer.pending;
        while owned.advance()? {
            let Part::Owned(_, _, id) = Part::decode(part_of(owned.key()))? else { return Err(MISCOUNTED) };
            bytes.extend_from_slice(&id.to_sorted());
            out(&bytes)?;
            bytes.clear();
            left = left.checked_sub(1).ok_or(MISCOUNTED)?;
            owned_count += 1;
        }
        if left > 0 {
            return Err(MISCOUNTED);
        }
        there += 1;
    }

    if (count, owned_count, there) != (group.pending, group.pending, group.consumers) {
        return Err(MISCOUNTED);
    }
    out(&bytes)
}
