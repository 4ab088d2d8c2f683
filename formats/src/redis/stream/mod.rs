//! Stored formats of a stream: entries, consumer groups and pending entries. A *part* is the suffix of a
//! row's key after the collection prefix.
//!
//! ```text
//! value of the key       := head without ends, state
//! state                  := last id, first id, highest deleted id, added u64, groups u64, next group u64
//!
//! part in redis.elements                               value
//!   0x00, id                                           { length varint, bytes }: fields and values in turn
//!   0x01, name of a group                              number u64, last id, read i64, pending u64, lowest id,
//!                                                      consumers u64, next consumer u64
//!   0x02, group u64, 0x00, name of a consumer          number u64, seen u64, active i64, pending u64
//!   0x02, group u64, 0x01, id                          delivered u64, deliveries u64, name of the consumer
//!   0x02, group u64, 0x02, consumer u64, id            nothing
//! id := milliseconds u64, sequence u64
//! ```
//! Integers within parts are big-endian, in values little-endian. `first id` is that of the first entry, 0-0
//! if there is none; `lowest id` is that of the group's first pending entry, 0-0 if there is none. `read` is
//! how many entries of the stream the group has read, -1 if that is not known; times are Unix milliseconds,
//! `active` is -1 before the first entry. Each pending entry of a group has one row under 0x01 and one under
//! 0x02.

use alloc::vec::Vec;

use crate::bytes::{Malformed, Reader};
use crate::varint;

const ENTRY: u8 = 0;
const GROUP: u8 = 1;
const OF_GROUP: u8 = 2;
const CONSUMER: u8 = 0;
const PENDING: u8 = 1;
const OWNED: u8 = 2;

/// A stream entry id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Id {
    /// Milliseconds.
    pub ms: u64,
    /// The sequence number within the millisecond.
    pub seq: u64,
}

impl Id {
    /// 0-0, which no entry has.
    pub const MIN: Self = Self { ms: 0, seq: 0 };
    /// The maximum id.
    pub const MAX: Self = Self { ms: u64::MAX, seq: u64::MAX };

    /// The next higher id.
    pub const fn next(self) -> Option<Self> {
        match (self.seq.checked_add(1), self.ms.checked_add(1)) {
            (Some(seq), _) => Some(Self { ms: self.ms, seq }),
            (None, Some(ms)) => Some(Self { ms, seq: 0 }),
            (None, None) => None,
        }
    }

    /// The next lower id.
    pub const fn previous(self) -> Option<Self> {
        match (self.seq.checked_sub(1), self.ms.checked_sub(1)) {
            (Some(seq), _) => Some(Self { ms: self.ms, seq }),
            (None, Some(ms)) => Some(Self { ms, seq: u64::MAX }),
            (None, None) => None,
        }
    }

    /// Encodes the id as order-preserving bytes.
    pub fn to_sorted(self) -> [u8; 16] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    /// The inverse of [`Id::to_sorted`].
    pub const fn from_sorted(bytes: [u8; 16]) -> Self {
        let both = u128::from_be_bytes(bytes);
        Self { ms: (both >> 64) as u64, seq: both as u64 }
    }

    fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.ms.to_le_bytes());
        out.extend_from_slice(&self.seq.to_le_bytes());
    }

    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<Self, Malformed> {
        Ok(Self { ms: reader.u64(what)?, seq: reader.u64(what)? })
    }
}

/// Stream metadata, stored after the head.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct State {
    /// The last generated id. New ids must be greater.
    pub last: Id,
    /// The first entry, 0-0 if there is none.
    pub first: Id,
    /// The highest id deleted individually rather than by trimming; 0-0 if none.
    pub highest_deleted: Id,
    /// Entries that were ever added.
    pub added: u64,
    /// Consumer groups.
    pub groups: u64,
    /// No group has this number or a higher one.
    pub next_group: u64,
}

const STATE: &str = "state of a stream";

impl State {
    /// Bytes of the stored form.
    pub const BYTES: usize = 72;

    /// Appends the stored form.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for id in &[self.last, self.first, self.highest_deleted] {
            id.encode(out);
        }
        for number in [self.added, self.groups, self.next_group] {
            out.extend_from_slice(&number.to_le_bytes());
        }
    }

    /// The state in the value of a stream's key, after the head.
    ///
    /// # Errors
    /// [`Malformed`] if there is none.
    pub fn of_value(value: &[u8]) -> Result<Self, Malformed> {
        let state = value.get(super::HEAD_BYTES..).filter(|state| state.len() == Self::BYTES);
        let mut reader = Reader::new(state.ok_or(Malformed::new(super::HEAD_BYTES, STATE))?);
        Ok(Self {
            last: Id::read(&mut reader, STATE)?,
            first: Id::read(&mut reader, STATE)?,
            highest_deleted: Id::read(&mut reader, STATE)?,
            added: reader.u64(STATE)?,
            groups: reader.u64(STATE)?,
            next_group: reader.u64(STATE)?,
        })
    }

    /// The number of entries added up to `id`, if it can be derived without a scan. `count` is the stream's
    /// length.
    pub fn read_up_to(&self, count: u64, id: Id) -> Option<u64> {
        if self.added == 0 {
            return Some(0);
        }
        if id == self.last || (count == 0 && id < self.last) {
            return Some(self.added);
        }
        // Something after the first entry may have been deleted.
        let has_gaps = self.highest_deleted != Id::MIN && self.highest_deleted >= self.first;
        if id > self.last || has_gaps {
            return None;
        }
        let gone = self.added.saturating_sub(count);
        match id.cmp(&self.first) {
            core::cmp::Ordering::Less => Some(gone),
            core::cmp::Ordering::Equal => Some(gone.saturating_add(1)),
            core::cmp::Ordering::Greater => None,
        }
    }
}

/// A consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Group {
    /// Its number: the rows of its consumers carry it.
    pub number: u64,
    /// The last delivered id.
    pub last: Id,
    /// Entries of the stream that it has read, if that is known.
    pub read: Option<u64>,
    /// The number of pending entries.
    pub pending: u64,
    /// The id of the first pending entry, 0-0 if there is none.
    pub lowest: Id,
    /// The number of consumers.
    pub consumers: u64,
    /// No consumer has this number or a higher one.
    pub next_consumer: u64,
}

const GROUP_ROW: &str = "consumer group";
const UNKNOWN: u64 = u64::MAX;

/// Encodes an optional number. Values above `i64::MAX` are stored as unknown.
fn known(number: Option<u64>) -> u64 {
    number.filter(|number| i64::try_from(*number).is_ok()).unwrap_or(UNKNOWN)
}

fn if_known(number: u64, reader: &Reader<'_>, what: &'static str) -> Result<Option<u64>, Malformed> {
    match i64::try_from(number) {
        Ok(_) => Ok(Some(number)),
        Err(_) if number == UNKNOWN => Ok(None),
        Err(_) => Err(reader.malformed(what)),
    }
}

impl Group {
    /// The stored form.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(72);
        out.extend_from_slice(&self.number.to_le_bytes());
        self.last.encode(&mut out);
        out.extend_from_slice(&known(self.read).to_le_bytes());
        out.extend_from_slice(&self.pending.to_le_bytes());
        self.lowest.encode(&mut out);
        out.extend_from_slice(&self.consumers.to_le_bytes());
        out.extend_from_slice(&self.next_consumer.to_le_bytes());
        out
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// [`Malformed`] for a wrong length or number.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let number = reader.u64(GROUP_ROW)?;
        let last = Id::read(&mut reader, GROUP_ROW)?;
        let read = reader.u64(GROUP_ROW)?;
        let read = if_known(read, &reader, GROUP_ROW)?;
        let pending = reader.u64(GROUP_ROW)?;
        let lowest = Id::read(&mut reader, GROUP_ROW)?;
        let consumers = reader.u64(GROUP_ROW)?;
        let next_consumer = reader.u64(GROUP_ROW)?;
        reader.finish(GROUP_ROW)?;
        Ok(Self { number, last, read, pending, lowest, consumers, next_consumer })
    }
}

/// A consumer of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Consumer {
    /// Its number within the group, which is part of the keys of its pending entries.
    pub number: u64,
    /// The time of its last attempted read or claim, in Unix milliseconds.
    pub seen: u64,
    /// The time of its last successful read or claim.
    pub active: Option<u64>,
    /// Entries that it has not acknowledged.
    pub pending: u64,
}

const CONSUMER_ROW: &str = "consumer of a group";

impl Consumer {
    /// The stored form.
    pub fn to_bytes(&self) -> Vec<u8> {
        [self.number, self.seen, known(self.active), self.pending]
            .iter()
            .flat_map(|n| n.to_le_bytes())
            .collect()
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// [`Malformed`] for a wrong length or number.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let number = reader.u64(CONSUMER_ROW)?;
        let seen = reader.u64(CONSUMER_ROW)?;
        let active = reader.u64(CONSUMER_ROW)?;
        let active = if_known(active, &reader, CONSUMER_ROW)?;
        let pending = reader.u64(CONSUMER_ROW)?;
        reader.finish(CONSUMER_ROW)?;
        Ok(Self { number, seen, active, pending })
    }
}

/// An entry that was delivered to a consumer and not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pending<'p> {
    /// The last delivery time, in Unix milliseconds.
    pub delivered: u64,
    /// The delivery count.
    pub deliveries: u64,
    /// The name of the consumer.
    pub consumer: &'p [u8],
}

const PENDING_ROW: &str = "pending entry of a group";

impl<'p> Pending<'p> {
    /// The stored form.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(16 + self.consumer.len());
        out.extend_from_slice(&self.delivered.to_le_bytes());
        out.extend_from_slice(&self.deliveries.to_le_bytes());
        out.extend_from_slice(self.consumer);
        out
    }

    /// Reads the stored form.
    ///
    /// # Errors
    /// [`Malformed`] if it is too short.
    pub fn decode(bytes: &'p [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let delivered = reader.u64(PENDING_ROW)?;
        let deliveries = reader.u64(PENDING_ROW)?;
        Ok(Self { delivered, deliveries, consumer: reader.take(reader.remaining(), PENDING_ROW)? })
    }
}

/// Appends a field or a value to the stored form of an entry.
pub fn push_field(entry: &mut Vec<u8>, bytes: &[u8]) {
    varint::encode(bytes.len() as u64, entry);
    entry.extend_from_slice(bytes);
}

/// Fields and values of an entry, in turn.
#[derive(Debug, Clone)]
pub struct Fields<'e>(Reader<'e>);

const FIELD: &str = "field of a stream's entry";

impl<'e> Fields<'e> {
    /// Iterates over a stored entry.
    pub const fn of(entry: &'e [u8]) -> Self {
        Self(Reader::new(entry))
    }
}

impl<'e> Iterator for Fields<'e> {
    type Item = Result<&'e [u8], Malformed>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let one = self.0.prefixed(FIELD);
        if one.is_err() {
            self.0 = Reader::new(&[]);
        }
        Some(one)
    }
}

/// The part of an entry.
pub fn entry_part(id: Id) -> [u8; 17] {
    let mut part = [ENTRY; 17];
    part[1..].copy_from_slice(&id.to_sorted());
    part
}

/// The part of a group. An empty name gives the lower bound for a scan.
pub fn group_part(name: &[u8]) -> Vec<u8> {
    [&[GROUP], name].concat()
}

/// The exclusive upper bound of the group rows.
pub const GROUPS_END: [u8; 1] = [OF_GROUP];

/// The first bytes of all parts that belong to a group.
pub fn of_group(group: u64) -> [u8; 9] {
    let mut part = [OF_GROUP; 9];
    part[1..].copy_from_slice(&group.to_be_bytes());
    part
}

/// The part of a consumer. An empty name gives the lower bound for a scan.
pub fn consumer_part(group: u64, name: &[u8]) -> Vec<u8> {
    [&of_group(group), &[CONSUMER][..], name].concat()
}

/// The part of a pending entry.
pub fn pending_part(group: u64, id: Id) -> Vec<u8> {
    [&of_group(group), &[PENDING][..], &id.to_sorted()].concat()
}

/// The part that says to whom a pending entry belongs.
pub fn owned_part(group: u64, consumer: u64, id: Id) -> Vec<u8> {
    [&of_group(group), &[OWNED][..], &consumer.to_be_bytes(), &id.to_sorted()].concat()
}

/// A decoded key suffix of a stream row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part<'p> {
    /// An entry.
    Entry(Id),
    /// A group, with its name.
    Group(&'p [u8]),
    /// A consumer of a group, with its name.
    Consumer(u64, &'p [u8]),
    /// A pending entry of a group.
    Pending(u64, Id),
    /// A pending entry of a group's consumer.
    Owned(u64, u64, Id),
}

const PART: &str = "part of a stream";

impl<'p> Part<'p> {
    /// Reads a part.
    ///
    /// # Errors
    /// [`Malformed`] if the encoding is invalid.
    pub fn decode(part: &'p [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(part);
        let [kind] = reader.array(PART)?;
        let number = |reader: &mut Reader<'_>| reader.array(PART).map(u64::from_be_bytes);
        let id = |reader: &mut Reader<'_>| reader.array(PART).map(Id::from_sorted);
        let found = match kind {
            ENTRY => Self::Entry(id(&mut reader)?),
            GROUP => Self::Group(reader.take(reader.remaining(), PART)?),
            OF_GROUP => {
                let group = number(&mut reader)?;
                match reader.array(PART)? {
                    [CONSUMER] => Self::Consumer(group, reader.take(reader.remaining(), PART)?),
                    [PENDING] => Self::Pending(group, id(&mut reader)?),
                    [OWNED] => Self::Owned(group, number(&mut reader)?, id(&mut reader)?),
                    _ => return Err(reader.malformed(PART)),
                }
            }
            _ => return Err(Malformed::new(0, PART)),
        };
        reader.finish(PART)?;
        Ok(found)
    }
}

#[cfg(test)]
mod tests;
