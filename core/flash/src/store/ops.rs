//! The operations of a batch in key order, and their form in a leaf.

use alloc::vec::Vec;

use nokv_core::formats::{Reader, batch, varint};

use super::{Fault, Outcome, reserve};

/// A key, and its value unless it is deleted.
pub(super) type Op<'a> = (&'a [u8], Option<&'a [u8]>);

/// The last operation on each key of a batch.
#[derive(Clone, Copy, Default)]
pub(super) struct Ops<'a> {
    pub encoded: &'a [u8],
    /// Offsets of valid operations, by key.
    pub order: &'a [u32],
}

impl<'a> Ops<'a> {
    /// Computes the `order` of a batch: the offset of each key's last operation, sorted by key.
    pub fn sort(encoded: &'a [u8]) -> Outcome<Vec<u32>> {
        let mut order = Vec::new();
        let mut all = batch::Ops::new(encoded);
        reserve(&mut order, batch::Ops::new(encoded).count(), usize::MAX)?;
        loop {
            let at = all.offset() as u32;
            let Some(op) = all.next() else { break };
            let key = op.map_err(|_| Fault::Damaged(0))?.key.user_key;
            match order.binary_search_by(|other| Self { encoded, order: &[] }.at(*other).0.cmp(key)) {
                Ok(index) => order[index] = at,
                Err(index) => order.insert(index, at),
            }
        }
        Ok(order)
    }

    pub fn at(self, offset: u32) -> Op<'a> {
        match batch::Ops::new(&self.encoded[offset as usize..]).next() {
            Some(Ok(op)) => (op.key.user_key, op.kind.has_value().then_some(op.value)),
            _ => unreachable!(),
        }
    }

    pub fn iter(self) -> impl DoubleEndedIterator<Item = Op<'a>> {
        self.order.iter().map(move |offset| self.at(*offset))
    }

    /// Splits the operations into those below `key` and the others. Without a key, all are in the first part.
    pub fn split(self, key: Option<&[u8]>) -> (Self, Self) {
        let is_below = |offset: &u32| key.is_none_or(|key| self.at(*offset).0 < key);
        let (below, others) = self.order.split_at(self.order.partition_point(is_below));
        (Self { order: below, ..self }, Self { order: others, ..self })
    }
}

/// The length of an op that shares `shared` bytes of its key.
pub(super) fn stored_len(shared: usize, op: Op<'_>) -> usize {
    let mut len = 0;
    store(shared, op, &mut |bytes| len += bytes.len());
    len
}

pub(super) fn store(shared: usize, (key, value): Op<'_>, put: &mut dyn FnMut(&[u8])) {
    for number in [shared, key.len() - shared, value.map_or(0, |value| value.len() + 1)] {
        put_varint(number, put);
    }
    put(&key[shared..]);
    put(value.unwrap_or_default());
}

pub(super) fn put_varint(mut number: usize, put: &mut dyn FnMut(&[u8])) {
    while number >= 0x80 {
        put(&[number as u8 | 0x80]);
        number >>= 7;
    }
    put(&[number as u8]);
}

/// The length of the bounds of a leaf.
pub(super) const fn bounds_len(low: usize, high: usize) -> usize {
    varint::len(low as u64) + low + high
}

/// Takes an op off `reader`: the shared length, the rest of the key, and the value. `None` if it is
/// malformed.
pub(super) fn parse<'a>(reader: &mut Reader<'a>) -> Option<(usize, Op<'a>)> {
    let mut number = || reader.varint_u32("").ok().map(|number| number as usize);
    let shared = number()?;
    let rest = number()?;
    let tag = number()?;
    let rest = reader.take(rest, "").ok()?;
    let value = reader.take(tag.saturating_sub(1), "").ok()?;
    Some((shared, (rest, (tag > 0).then_some(value))))
}

pub(super) fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}
