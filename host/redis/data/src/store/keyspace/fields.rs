//! Hash fields that expire. [`field_expiry`] defines their rows.
//!
//! 1. An expired field is hidden at once, as is a hash with only expired fields. Such fields count in the
//!    head until they are deleted.
//! 2. They are deleted like expired keys (see `expiry.rs`), but a bounded number at a time. So a write
//!    command can see expired fields too.
//! 3. Replicas get `HDEL` or `DEL` for them. A writable replica deletes only fields whose time its own
//!    clients set.

use std::ops::RangeInclusive;

use nokv_core::formats::redis::FieldExpiries;
use nokv_core::formats::redis::{self, Head, Kind};

use super::expiry::OWN_MAX;
use super::{Collection, Found, Keyspace, found, part_of};
use crate::fail::Answer;
use crate::store::backend::{Cursor, Table};
use crate::store::effects::Class;
use crate::store::field_expiry::{
    self, BY_TIME_VALUE, INDEX_VALUE, RESUME, by_field, by_time, split_by_time,
};
use crate::store::prefetch::with_prefix;

/// Maximum number of expired fields deleted by a write command's lookup, and by one background step.
const LOOKUP_FIELDS_MAX: usize = 64;
const STEP_FIELDS_MAX: usize = 1024;
/// Maximum bytes of field names per step. A transaction starts no further step once its changes are this
/// large.
const STEP_BYTES: usize = 64 << 10;
/// An expiry this far ahead can be a deadline without failing a commit, which saves the search for a later one.
const DISTANT_MS: u64 = 10_000;

impl Keyspace {
    /// Returns whether a hash may have expired fields that are still stored.
    pub(crate) fn has_due_fields(&self, of: &Collection<'_>) -> bool {
        field_expiry::first(&of.head).is_some_and(|first| first <= self.txn.now())
    }

    /// The stored expiry of a field, which may have passed; 0 for none.
    pub(crate) fn field_expiry(&mut self, of: &Collection<'_>, field: &[u8]) -> Answer<u64> {
        if field_expiry::first(&of.head).is_none() {
            return Ok(0);
        }
        let Some(stored) = self.txn.get(Table::Scores, &of.element(&by_field(field)))? else { return Ok(0) };
        let time = field_expiry::time_of(&stored.value)?;
        self.txn.see(time);
        Ok(time)
    }

    /// Whether the running command reads the expiry of each field that it uses, and so relies on no other. On a
    /// cluster a write command does, or it could not commit while other fields keep expiring.
    const fn reads_each_expiry(&self) -> bool {
        self.command.takes_expired && self.is_shared
    }

    /// Returns whether a field has expired and is still stored.
    pub(crate) fn is_field_over(&mut self, of: &Collection<'_>, field: &[u8]) -> Answer<bool> {
        if !(self.has_due_fields(of) || self.reads_each_expiry()) {
            return Ok(false);
        }
        let time = self.field_expiry(of, field)?;
        Ok(self.is_over(time))
    }

    /// On a cluster, fetches the expiries of these fields in one round trip.
    pub(crate) fn prefetch_field_expiries<'f>(
        &self,
        of: &Collection<'_>,
        fields: impl Iterator<Item = &'f [u8]>,
    ) {
        if self.is_shared && field_expiry::first(&of.head).is_some() {
            let backend = self.txn.backend();
            let fields = fields.collect::<Vec<_>>();
            with_prefix(&of.element(&by_field(&[])), &fields, |rows| backend.prefetch(Table::Scores, rows));
        }
    }

    /// Changes the expiry of a stored field from `old` to `new`; 0 is none. The caller saves the hash.
    pub(crate) fn set_field_expiry(&mut self, of: &mut Collection<'_>, field: &[u8], old: u64, new: u64) {
        if old == new {
            return;
        }
        self.unpack(of);
        if old != 0 {
            self.txn.delete(Table::Scores, &of.element(&by_time(old, field)));
            let FieldExpiries { first_ms, count } = of.head.field_expiries().unwrap_or_default();
            of.head.set_field_expiries((count > 1).then(|| FieldExpiries { first_ms, count: count - 1 }));
            of.elements.is_first_stale |= old == first_ms;
        }
        // The stored resume position of the expiry scan is invalid once a by-time row may sort before it.
        if of.head.field_expiries().is_none_or(|expiries| new != 0 && new <= expiries.first_ms) {
            self.set_resume(of, None);
        }
        if new == 0 {
            self.txn.delete(Table::Scores, &of.element(&by_field(field)));
            return;
        }
        self.txn.set(Table::Scores, &of.element(&by_time(new, field)), BY_TIME_VALUE.to_vec());
        self.txn.set(Table::Scores, &of.element(&by_field(field)), new.to_le_bytes().to_vec());
        self.count_field_expiry(of, new);
    }

    /// Accounts for a new field expiry in the head.
    pub(in crate::store) fn count_field_expiry(&mut self, of: &mut Collection<'_>, time: u64) {
        let old = of.head.field_expiries().unwrap_or(FieldExpiries { first_ms: time, count: 0 });
        of.head.set_field_expiries(Some(FieldExpiries {
            first_ms: old.first_ms.min(time),
            count: old.count + 1,
        }));
        of.elements.is_first_stale &= old.count > 0 && time > old.first_ms;
        of.head.flags |= Head::EXPIRING_FIELDS;
        if let Some(own) = self.own.as_mut().filter(|own| self.txn.now() != 0 && own.len() < OWN_MAX) {
            own.insert((time, of.space, of.key.to_vec()));
        }
    }

    fn set_resume(&mut self, of: &mut Collection<'_>, field: Option<&[u8]>) {
        if let Some(field) = field {
            self.txn.set(Table::Scores, &of.element(RESUME), field.to_vec());
            of.head.flags |= Head::HAS_GAPS;
        } else if of.head.has(Head::HAS_GAPS) {
            self.txn.delete(Table::Scores, &of.element(RESUME));
            of.head.flags &= !Head::HAS_GAPS;
        }
    }

    /// A cursor over the hash's by-time rows whose expiry is within `times`.
    fn fields_by_time(&mut self, of: &Collection<'_>, times: RangeInclusive<u64>) -> Answer<Box<dyn Cursor>> {
        let first = field_expiry::first(&of.head).unwrap_or(0);
        let resume = if of.head.has(Head::HAS_GAPS) && *times.start() <= first {
            self.txn.get(Table::Scores, &of.element(RESUME))?
        } else {
            None
        };
        let lower = by_time(first.max(*times.start()), resume.as_ref().map_or(&[][..], |row| &row.value[..]));
        let upper = times.end().checked_add(1).map_or(RESUME.to_vec(), |end| by_time(end, &[]));
        Ok(self.txn.scan(
            Table::Scores,
            &of.element((&lower).min(&upper)),
            Some(&of.element(&upper)),
            false,
        )?)
    }

    /// Saves a hash like [`Keyspace::save`], after updating its earliest field expiry, because its fields may
    /// have lost expiries.
    pub(crate) fn save_hash(&mut self, of: &mut Collection<'_>) -> Answer<()> {
        self.renew_first(of)?;
        self.save(of)
    }

    /// Recomputes the earliest field expiry in the head from the remaining rows, if it is stale.
    fn renew_first(&mut self, of: &mut Collection<'_>) -> Answer<()> {
        let is_stale = std::mem::take(&mut of.elements.is_first_stale);
        if !is_stale {
            return Ok(());
        }
        let Some(old) = of.head.field_expiries() else { return Ok(()) };
        let mut cursor = self.fields_by_time(of, 0..=u64::MAX)?;
        if !cursor.advance()? {
            // An error would fail every write to the key, including `DEL`, and stop active expiry at it.
            tracing::warn!("a hash has lost field expiries: run nokv check");
            of.head.set_field_expiries(None);
            self.set_resume(of, None);
            return Ok(());
        }
        let (time, field) = split_by_time(part_of(cursor.key()))?;
        of.head.set_field_expiries(Some(FieldExpiries { first_ms: time, ..old }));
        self.set_resume(of, (time == old.first_ms).then_some(field));
        Ok(())
    }

    /// Counts the fields that have not expired.
    pub(crate) fn live_fields(&mut self, of: &Collection<'_>) -> Answer<u64> {
        let mut count = of.head.count;
        if self.has_due_fields(of) {
            let mut cursor = self.fields_by_time(of, 0..=self.txn.now())?;
            while cursor.advance()? {
                count = count.saturating_sub(1);
            }
        }
        Ok(count)
    }

    fn has_only_expired_fields(&mut self, of: &Collection<'_>) -> Answer<bool> {
        Ok(of.head.field_expiries().is_some_and(|expiries| expiries.count == of.head.count)
            && !self.fields_by_time(of, self.txn.now() + 1..=u64::MAX)?.advance()?)
    }

    /// Notes the time at which a hash ends, if all its fields expire.
    fn see_last_field(&mut self, of: &Collection<'_>) -> Answer<()> {
        if of.head.field_expiries().is_none_or(|expiries| expiries.count < of.head.count) {
            return Ok(());
        }
        let lower = of.element(&by_time(self.txn.now() + 1, &[]));
        let mut latest = self.txn.scan(Table::Scores, &lower, Some(&of.element(RESUME)), true)?;
        if latest.advance()? {
            self.txn.see(split_by_time(part_of(latest.key()))?.0);
        }
        Ok(())
    }

    /// Applies field expiry to a lookup result. A write command deletes expired fields first.
    pub(super) fn without_expired_fields(
        &mut self,
        db: u8,
        key: &[u8],
        found: Found,
    ) -> Answer<Option<Found>> {
        let Some(first) = field_expiry::first_of(found.kind as u8, &found.value) else {
            return Ok(Some(found));
        };
        let now = self.now();
        // The head gives only the first expiry. Behind one that has passed, the next may come at any moment.
        if !self.reads_each_expiry() || first > now.saturating_add(DISTANT_MS) {
            self.txn.see(first.max(now + 1));
        } else {
            self.see_last_field(&self.collection_of(db, key, &found)?)?;
        }
        if first > now {
            return Ok(Some(found));
        }
        self.txn.see(now);

        let of = self.collection_of(db, key, &found)?;
        let is_gone = self.has_only_expired_fields(&of)?;
        if !self.command.takes_expired {
            self.meet(db, key);
            return Ok((!is_gone).then_some(found));
        }

        if is_gone {
            self.remove_expired_hash(&of, &found)?;
            return Ok(None);
        }
        // A replica leaves the deletion of single fields to its master.
        if self.own.is_some() {
            return Ok(Some(found));
        }
        self.delete_fields(of, 0..=self.txn.now(), LOOKUP_FIELDS_MAX)?;
        self.stored(db, key)
    }

    /// Deletes some expired fields of a key, unless the transaction is large already. Returns the time of the
    /// key's index row afterwards.
    pub(super) fn expire_fields(&mut self, space: u8, key: &[u8]) -> Answer<Option<u64>> {
        let Some(found) = self.hash_with_expiries(space, key)? else { return Ok(None) };
        let of = self.collection_of(self.db_of(space), key, &found)?;
        if self.has_due_fields(&of) && self.has_room_for_fields() {
            if self.has_only_expired_fields(&of)? {
                self.remove_expired_hash(&of, &found)?;
            } else {
                self.delete_fields(of, 0..=self.txn.now(), STEP_FIELDS_MAX)?;
            }
        }
        Ok(self.hash_with_expiries(space, key)?.and_then(|found| index_time_of(&found)))
    }

    /// Processes a hash's due row in the expiry index.
    pub(super) fn take_field_row(&mut self, space: u8, time: u64, key: &[u8]) -> Answer<()> {
        if self.expire_fields(space, key)? == Some(time) {
            self.due.add(space, time, key);
        } else {
            // The row may be left from a key that expired while the server was stopped.
            self.txn.delete(Table::Expiries, &redis::expiry_key(space, time, key));
        }
        Ok(())
    }

    /// On a replica, deletes some fields that expire at exactly `time`. Returns whether more may be left.
    pub(super) fn expire_own_fields(&mut self, space: u8, time: u64, key: &[u8]) -> Answer<bool> {
        let Some(found) = self.hash_with_expiries(space, key)? else { return Ok(false) };
        let of = self.collection_of(self.db_of(space), key, &found)?;
        Ok(self.has_due_fields(&of) && self.delete_fields(of, time..=time, STEP_FIELDS_MAX)?)
    }

    pub(super) const fn has_room_for_fields(&self) -> bool {
        self.txn.changes().bytes() < STEP_BYTES
    }

    /// The key, if it is a hash that has not expired and has field expiries. Does not read a string's value.
    fn hash_with_expiries(&mut self, space: u8, key: &[u8]) -> Answer<Option<Found>> {
        let measure = self.txn.measure(Table::Keys(space), key)?;
        if measure.is_none_or(|entry| entry.kind != Kind::Hash as u8 || self.is_over(entry.expires_at)) {
            return Ok(None);
        }
        let stored = self.txn.get(Table::Keys(space), key)?;
        stored
            .filter(|stored| field_expiry::first_of(stored.kind, &stored.value).is_some())
            .map(found)
            .transpose()
    }

    /// Deletes up to `limit` fields that expire within `times`, and saves the hash. Returns whether more are
    /// left.
    fn delete_fields(
        &mut self,
        mut of: Collection<'_>,
        times: RangeInclusive<u64>,
        limit: usize,
    ) -> Answer<bool> {
        let mut due = Vec::new();
        let mut bytes = 0;
        let mut cursor = self.fields_by_time(&of, times)?;
        let mut has_more = cursor.advance()?;
        while has_more && due.len() < limit && bytes < STEP_BYTES {
            let (time, field) = split_by_time(part_of(cursor.key()))?;
            bytes += field.len();
            due.push((time, field.to_vec()));
            has_more = cursor.advance()?;
        }
        drop(cursor);

        for (time, field) in &due {
            self.delete_entry(Table::Elements, &of.element(field));
            of.head.count = of.head.count.saturating_sub(1);
            self.set_field_expiry(&mut of, field, *time, 0);
        }

        of.elements.is_first_stale |= due.is_empty();
        self.renew_first(&mut of)?;
        self.save_for_no_command(&of)?;

        if !due.is_empty() {
            self.report_expired_fields(&of, due.into_iter().map(|(_, field)| field));
        }
        if of.head.count == 0 {
            self.effects.event(Class::GENERIC, "del", of.db, of.key);
        }
        Ok(has_more)
    }

    /// Saves a hash without making the running command count as a write.
    fn save_for_no_command(&mut self, of: &Collection<'_>) -> Answer<()> {
        let writes = self.effects.stream.writes;
        self.save_unseen(of)?;
        self.effects.stream.writes = writes;
        Ok(())
    }

    /// Notifies replicas, caching clients and subscribers that fields have expired.
    pub(crate) fn report_expired_fields(
        &mut self,
        of: &Collection<'_>,
        fields: impl ExactSizeIterator<Item = Vec<u8>>,
    ) {
        self.txn.deltas().expired_fields += fields.len() as u64;
        self.effects.expire(of.db, of.key);
        if self.effects.stream.is_on {
            let args = [b"HDEL".to_vec(), of.key.to_vec()].into_iter().chain(fields);
            self.effects.stream.say(of.db, args.collect());
        }
        self.effects.event(Class::HASH, "hexpired", of.db, of.key);
    }

    fn remove_expired_hash(&mut self, of: &Collection<'_>, found: &Found) -> Answer<()> {
        let writes = self.effects.stream.writes;
        self.txn.deltas().expired_fields += of.head.count;
        self.effects.gone(of.db, of.key);
        self.remove_found(of.db, of.key, found)?;
        self.effects.stream.writes = writes;
        self.effects.event(Class::HASH, "hexpired", of.db, of.key);
        self.effects.event(Class::GENERIC, "del", of.db, of.key);
        Ok(())
    }

    /// Moves a hash's row in the expiry index from time `old` to `new`; `None` means no row.
    pub(super) fn move_field_row(&mut self, space: u8, key: &[u8], old: Option<u64>, new: Option<u64>) {
        if let Some(time) = old
            && old != new
        {
            self.txn.delete(Table::Expiries, &redis::expiry_key(space, time, key));
        }
        if let Some(time) = new
            && old != new
        {
            self.txn.set(Table::Expiries, &redis::expiry_key(space, time, key), INDEX_VALUE.to_vec());
            self.due.add(space, time, key);
        }
    }

    /// Deletes the index row of an expired key, and returns whether its collection may have rows of field
    /// expiries.
    pub(super) fn leave_expired_hash(&mut self, space: u8, key: &[u8], time: u64) -> Answer<bool> {
        let stored = self.txn.get(Table::Keys(space), key)?.filter(|stored| stored.expires_at == time);
        // The engine has already dropped the expired head, so assume that rows of field expiries may exist.
        let Some(stored) = stored else { return Ok(true) };
        let first = field_expiry::first_of(stored.kind, &stored.value);
        self.move_field_row(space, key, field_expiry::index_time(first, time), None);
        Ok(first.is_some())
    }
}

/// The time of a value's field expiry index row, if it has one.
fn index_time_of(found: &Found) -> Option<u64> {
    field_expiry::index_time(field_expiry::first_of(found.kind as u8, &found.value), found.expires_at)
}
