//! Access to the elements of hashes, sets, sorted sets and lists in both of their forms: packed into the
//! key's row, or one row each.
//!
//! 1. A packed collection holds its elements in its [`Collection`], and [`Keyspace::save`] writes them with
//!    the head. Its cursors present them as the rows that they would be.
//! 2. It is unpacked when it outgrows [`bytes_max`] or a field gets an expiry. A write command packs a
//!    collection that is at most half as large. Either conversion is part of the command's commit.
//! 3. A hash or set keeps Redis's order: that of insertion, or numeric while a set has only integers. The
//!    module `order` continues that in rows.
//! 4. Release 0.2.0 packed up to 65 KiB. Such a row is read as it is, and unpacked by its first write.

use nokv_core::Result;
use nokv_core::formats::Malformed;
use nokv_core::formats::redis::packed::{self, Packed};
use nokv_core::formats::redis::{self, COLLECTION_PREFIX_BYTES, Head, Kind};
use nokv_core::read::point::Value;

use super::{Collection, Keyspace, in_redis_order, part_of};
use crate::budget::ITEM_BYTES;
use crate::fail::{Answer, Fail};
use crate::store::backend::{Cursor, Stored, Table};

/// A command that sets more elements than this unpacks its hash or set at once, as Redis does.
const ARGUMENTS_MAX: usize = 512;
/// About what the deletes of one element add to a commit.
const DELETE_BYTES: u64 = 32;

/// Maximum bytes of packed elements. Every write rewrites them all, so the limit is lower for the types that
/// are mostly written.
pub(super) const fn bytes_max(kind: Kind) -> usize {
    match kind {
        Kind::Hash | Kind::Set => 2048,
        Kind::SortedSet => 1024,
        Kind::List => 512,
        Kind::String | Kind::Stream | Kind::Bloom | Kind::Json => 0,
    }
}

/// Returns whether the head shows that a collection in rows would stay packed for a while.
fn is_worth_packing(kind: Kind, head: &Head) -> bool {
    let overhead = if matches!(kind, Kind::List | Kind::SortedSet) { 10 } else { 2 };
    let most = bytes_max(kind) as u64;
    let longest = u64::from(head.longest);
    let bytes = head.bytes.unwrap_or(head.count.saturating_mul(longest));
    most > 0
        && !head.has(Head::EXPIRING_FIELDS | Head::STALE_ROWS)
        && longest <= most / 4
        && bytes.saturating_add(head.count.saturating_mul(overhead)) <= most / 2
}

/// The bits of a sorted set's score, given an element's value.
fn score_bits(value: &[u8]) -> u64 {
    value.first_chunk::<8>().map_or(0, |score| redis::score_to_bits(f64::from_le_bytes(*score)))
}

/// Compares two integers in canonical decimal form.
fn is_greater(a: &[u8], b: &[u8]) -> bool {
    match (a.starts_with(b"-"), b.starts_with(b"-")) {
        (false, false) => (a.len(), a) > (b.len(), b),
        (true, true) => (a.len(), a) < (b.len(), b),
        (is_negative, _) => !is_negative,
    }
}

fn plain(value: &[u8]) -> Stored {
    Stored { value: Value::owned(value.to_vec()), kind: 0, expires_at: 0 }
}

impl Collection<'_> {
    /// Returns whether the elements are stored in the key's row.
    pub const fn is_packed(&self) -> bool {
        self.elements.packed.is_some()
    }

    /// Returns whether the collection is packed, and would be too large with this element set.
    pub(crate) fn is_outgrown_by(&self, part: &[u8], value: &[u8]) -> bool {
        self.elements.packed.as_ref().is_some_and(|packed| {
            let bytes = packed.bytes() + Packed::bytes_of(part, value);
            let most = bytes_max(self.kind);
            bytes > most && bytes - packed.get(part).map_or(0, |old| Packed::bytes_of(part, old)) > most
        })
    }

    /// Returns whether the collection is packed beyond today's limit.
    pub(super) fn is_oversized(&self) -> bool {
        self.elements.packed.as_ref().is_some_and(|packed| packed.bytes() > bytes_max(self.kind))
    }

    /// Sets a field of a hash that is packed and stays so. Returns whether the field is new, or `None` if
    /// nothing was set. The caller updates the head.
    pub(crate) fn set_packed_field(&mut self, field: &[u8], value: &[u8]) -> Option<bool> {
        if self.is_outgrown_by(field, value) {
            return None;
        }
        let exists = self.elements.packed.as_mut()?.replace(field, value);
        Some(!exists && self.add_packed(field, value))
    }

    /// Adds a new element if the collection is packed. Returns false if it is not.
    pub(in crate::store) fn add_packed(&mut self, part: &[u8], value: &[u8]) -> bool {
        let Some(packed) = &mut self.elements.packed else { return false };
        match self.kind {
            Kind::List => packed.insert(part, value, |other| other > part),
            Kind::Set if !self.head.has(Head::NOT_INTEGERS) => {
                packed.insert(part, value, |other| is_greater(other, part));
            }
            _ => packed.push(part, value),
        }
        true
    }
}

impl Keyspace {
    /// For tests: without packing, each element is one row and is deleted at once. Small collections then reach
    /// the code for rows, and serve as a reference.
    pub const fn set_packing(&mut self, is_on: bool) {
        self.packs = is_on;
    }

    /// Returns whether a collection of this kind may become packed.
    pub(in crate::store) fn may_pack(&self, kind: Kind) -> bool {
        bytes_max(kind) > 0 && self.packs
    }

    /// Reads an element.
    pub(crate) fn get_element(&mut self, of: &Collection<'_>, part: &[u8]) -> Result<Option<Stored>> {
        match &of.elements.packed {
            Some(packed) => Ok(packed.get(part).map(plain)),
            None => self.txn.get(Table::Elements, &of.element(part)),
        }
    }

    /// Returns whether an element exists, without reading its value.
    pub(crate) fn has_element(&mut self, of: &Collection<'_>, part: &[u8]) -> Result<bool> {
        match &of.elements.packed {
            Some(packed) => Ok(packed.get(part).is_some()),
            None => Ok(self.txn.expiry_of(Table::Elements, &of.element(part))?.is_some()),
        }
    }

    /// Sets an element. `exists` says whether it has a value already. The caller updates the head.
    pub(crate) fn put_element(&mut self, of: &mut Collection<'_>, part: &[u8], value: &[u8], exists: bool) {
        if of.is_outgrown_by(part, value) {
            self.unpack(of);
        }
        let is_replaced =
            exists && of.elements.packed.as_mut().is_some_and(|packed| packed.replace(part, value));
        if !is_replaced && !of.add_packed(part, value) {
            self.put_entry(Table::Elements, &of.element(part), value.to_vec(), exists);
            if !exists {
                of.note_order(part, true);
            }
        }
    }

    /// Deletes an element that exists. The caller updates the head.
    pub(crate) fn delete_element(&mut self, of: &mut Collection<'_>, part: &[u8]) {
        if of.is_oversized() {
            self.unpack(of);
        }
        match &mut of.elements.packed {
            Some(packed) => packed.remove(part),
            None => {
                self.delete_entry(Table::Elements, &of.element(part));
                of.note_order(part, false);
            }
        }
    }

    /// A cursor over the collection's rows of `table` within `lower..upper`, in key order.
    pub(crate) fn scan_elements(
        &self,
        of: &Collection<'_>,
        table: Table,
        (lower, upper): (&[u8], &[u8]),
        reverse: bool,
    ) -> Result<Box<dyn Cursor>> {
        let Some(packed) = &of.elements.packed else {
            return self.txn.scan(table, lower, Some(upper), reverse);
        };
        let mut cursor = Rows::of(packed, of.space, table);
        let Rows { bytes, rows, .. } = &mut cursor;
        let key = |row: &Row| &bytes[row.key..row.value];
        rows.retain(|row| lower <= key(row) && key(row) < upper);
        rows.sort_unstable_by(|a, b| if reverse { key(b).cmp(key(a)) } else { key(a).cmp(key(b)) });
        Ok(Box::new(cursor))
    }

    /// A cursor over all elements: in Redis's order if the collection is small, and else in key order.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn all_elements(&self, of: &Collection<'_>) -> Result<Box<dyn Cursor>> {
        match &of.elements.packed {
            Some(packed) => Ok(Box::new(Rows::of(packed, of.space, Table::Elements))),
            None => {
                let (lower, upper) = of.bounds(Table::Elements);
                let rows = self.txn.scan(Table::Elements, &lower, Some(&upper), false)?;
                in_redis_order(of.kind, &of.head, rows, || self.txn.get_untracked(Table::Scores, &lower))
            }
        }
    }

    /// Moves the elements of a packed collection to rows. The caller saves it.
    pub(crate) fn unpack(&mut self, of: &mut Collection<'_>) {
        for (table, key, value) in self.take_packed(of) {
            self.put_entry(table, &key, value, false);
        }
    }

    /// Unpacks a collection in which the command sets `count` elements, if they are too many to search it for
    /// each. The caller saves it.
    pub(crate) fn expect_elements(&mut self, of: &mut Collection<'_>, count: usize) {
        if count > ARGUMENTS_MAX {
            self.unpack(of);
        }
    }

    /// Charges the copies of packed elements in a collection and its cursor, for a command that holds many of
    /// them.
    pub(crate) fn charge_packed(&mut self, of: &Collection<'_>) -> Answer<()> {
        let Some(packed) = &of.elements.packed else { return Ok(()) };
        self.budget.work(2 * packed.bytes() + of.head.count as usize * ITEM_BYTES)
    }

    /// Gives a packed collection a number, and returns the rows that the caller must write for its elements.
    pub(in crate::store) fn take_packed(
        &mut self,
        of: &mut Collection<'_>,
    ) -> Vec<(Table, Vec<u8>, Vec<u8>)> {
        let Some(packed) = of.elements.packed.take() else { return Vec::new() };
        of.head.collection = self.place_new(of.key);
        let mut rows = Vec::new();
        for (part, value) in packed.iter() {
            of.note_order(part, true);
            rows.push((Table::Elements, of.element(part), value.to_vec()));
            if of.kind == Kind::SortedSet {
                rows.push((Table::Scores, of.score(score_bits(value), part), Vec::new()));
            }
        }
        rows
    }

    /// Packs a small collection that is stored in rows. Nothing is written unless it is saved.
    pub(super) fn pack_if_small(&mut self, of: &mut Collection<'_>) -> Result<()> {
        if of.is_packed() || !is_worth_packing(of.kind, &of.head) || !self.may_pack(of.kind) {
            return Ok(());
        }
        // The deletes of the rows must not make the commit too large.
        if self.txn.changes().bytes() as u64 + of.head.count * DELETE_BYTES > self.builds.piece_bytes() / 16 {
            return Ok(());
        }

        let mut cursor = self.all_elements(of)?;
        let mut elements = Vec::new();
        let mut bytes = 0;
        while cursor.advance()? {
            let part = part_of(cursor.key());
            let value = cursor.entry()?.value;
            bytes += Packed::bytes_of(part, &value);
            // The head only estimates the size. Damaged rows stay for the command to report.
            if bytes > bytes_max(of.kind) || !Packed::is_valid(of.kind, part, &value) {
                return Ok(());
            }
            elements.push((part.to_vec(), value));
        }
        if elements.len() as u64 != of.head.count {
            return Ok(());
        }

        let order_row = of.elements.order.may_be_stored.take().then(|| (Table::Scores, of.element(&[])));
        let mut old_rows = Vec::from_iter(order_row);
        of.elements.packed = Some(Packed::default());
        for (part, value) in &elements {
            of.add_packed(part, value);
            old_rows.push((Table::Elements, of.element(part)));
            if of.kind == Kind::SortedSet {
                old_rows.push((Table::Scores, of.score(score_bits(value), part)));
            }
        }
        *of.elements.old_rows.get_mut() = old_rows;
        of.head.collection = packed::NUMBER;
        Ok(())
    }

    /// Completes a conversion when the collection is saved: deletes the old rows, and updates the order row
    /// and the expiry index. Refuses a packed collection that could not be read again.
    pub(in crate::store) fn save_conversion(&mut self, of: &Collection<'_>) -> Answer<()> {
        if let Some(packed) = &of.elements.packed
            && of.head.count != 0
            && of.head.count != packed.iter().count() as u64
        {
            return Err(Fail::of("ERR storage: the elements of a packed collection were written as rows"));
        }
        for (table, key) in of.elements.old_rows.take() {
            self.delete_entry(table, &key);
        }
        self.save_order(of)?;
        let number = of.head.collection;
        if of.elements.number.replace(number) != number && of.exists && of.expires_at != 0 {
            let row = redis::expiry_key(of.space, of.expires_at, of.key);
            self.txn.set(Table::Expiries, &row, redis::expiry_value(of.kind, number).to_vec());
        }
        Ok(())
    }
}

/// Opens a cursor like [`Keyspace::all_elements`], given the value of a collection's key. Returns `None` if
/// it is not packed.
///
/// # Errors
/// The value is corrupt.
pub fn packed_elements(kind: Kind, value: &[u8]) -> std::result::Result<Option<Box<dyn Cursor>>, Malformed> {
    let Some(packed) = Packed::decode(kind, value)? else { return Ok(None) };
    Ok(Some(Box::new(Rows::of(&packed, 0, Table::Elements))))
}

/// The offsets of a row's key, value and end in [`Rows::bytes`].
#[derive(Clone, Copy, Default)]
struct Row {
    key: usize,
    value: usize,
    end: usize,
}

/// A cursor over a copy of elements.
pub(super) struct Rows {
    bytes: Vec<u8>,
    rows: Vec<Row>,
    next: usize,
    current: Row,
}

impl Rows {
    fn of(packed: &Packed, space: u8, table: Table) -> Self {
        let prefix = redis::collection_prefix(space, packed::NUMBER);
        let count = packed.iter().count();
        let mut bytes = Vec::with_capacity(packed.bytes() + count * COLLECTION_PREFIX_BYTES);
        let mut rows = Vec::with_capacity(count);
        for (part, mut value) in packed.iter() {
            let key = bytes.len();
            bytes.extend_from_slice(&prefix);
            if table == Table::Scores {
                bytes.extend_from_slice(&score_bits(value).to_be_bytes());
                value = &[];
            }
            bytes.extend_from_slice(part);
            rows.push(Row { key, value: bytes.len(), end: bytes.len() + value.len() });
            bytes.extend_from_slice(value);
        }
        Self { bytes, rows, next: 0, current: Row::default() }
    }

    /// Copies at most `count` rows, and sorts them by `rank` of their parts.
    pub(super) fn sorted<R: Ord>(
        from: &mut dyn Cursor,
        count: u64,
        rank: impl Fn(&[u8]) -> R,
    ) -> Result<Box<dyn Cursor>> {
        let mut bytes = Vec::new();
        let mut rows = Vec::new();
        while (rows.len() as u64) < count && from.advance()? {
            let key = bytes.len();
            bytes.extend_from_slice(from.key());
            let value = bytes.len();
            from.with_value(&mut |value| bytes.extend_from_slice(value))?;
            rows.push(Row { key, value, end: bytes.len() });
        }
        rows.sort_by_cached_key(|row| rank(part_of(&bytes[row.key..row.value])));
        Ok(Box::new(Self { bytes, rows, next: 0, current: Row::default() }))
    }

    fn value(&self) -> &[u8] {
        &self.bytes[self.current.value..self.current.end]
    }
}

impl Cursor for Rows {
    fn advance(&mut self) -> Result<bool> {
        let row = self.rows.get(self.next).copied();
        self.next += 1;
        self.current = row.unwrap_or_default();
        Ok(row.is_some())
    }

    fn key(&self) -> &[u8] {
        &self.bytes[self.current.key..self.current.value]
    }

    fn entry(&self) -> Result<Stored> {
        Ok(plain(self.value()))
    }

    fn with_value(&self, look: &mut dyn FnMut(&[u8])) -> Result<()> {
        look(self.value());
        Ok(())
    }
}
