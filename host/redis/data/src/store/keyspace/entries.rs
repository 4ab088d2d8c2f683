//! Writes of a key's entry: put, remove, expire and rename, with their index rows, counts and effects.

use nokv_core::formats::redis::packed::is_packed;
use nokv_core::formats::redis::{Head, Kind};
use nokv_core::read::point::Value;

use super::strings::is_split;
use super::{Found, Keyspace, Slot, has_scores};
use crate::fail::Answer;
use crate::store::backend::{READ_BYTES_MAX, Table};
use crate::store::changes::Put;
use crate::store::effects::Class;
use crate::store::field_expiry;
use crate::store::sizes;

impl Keyspace {
    /// Sets a key to a string. `expires_at` is in Unix milliseconds, 0 for never.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn put(&mut self, slot: Slot<'_>, value: Vec<u8>, expires_at: u64) -> Answer<()> {
        self.put_as(slot, Kind::String, value, expires_at)
    }

    /// Sets a key like [`Keyspace::put`], for a string that is modified in place. See
    /// [`Keyspace::is_in_place`].
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn put_in_place(&mut self, slot: Slot<'_>, value: Vec<u8>, expires_at: u64) -> Answer<()> {
        let space = self.space(slot.db);
        let key = slot.key;
        let tag = self.in_place.tag(space, key, &value);
        self.put(slot, value, expires_at)?;
        self.in_place.note(space, key, tag);
        Ok(())
    }

    /// Returns whether the last write modified this string in place. Only short, recently written strings are
    /// tracked.
    pub fn is_in_place(&self, db: u8, key: &[u8], value: &[u8]) -> bool {
        self.in_place.has(self.space(db), key, value)
    }

    /// Sets a key like [`Keyspace::put`], for any type that is stored as a single entry.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn put_as(&mut self, slot: Slot<'_>, kind: Kind, value: Vec<u8>, expires_at: u64) -> Answer<()> {
        let space = self.space(slot.db);
        self.in_place.forget(space, slot.key);
        if let Some(found) = &slot.found {
            self.leave(space, slot.key, found, true)?;
            self.effects.counts.weigh(space, value.len() as u64, found.weight);
        } else {
            self.added(slot.db, slot.key, value.len() as u64);
        }
        self.write(slot.db, slot.key, (kind, 0), value, expires_at);
        Ok(())
    }

    /// Deletes a key and its elements. Returns false if it does not exist.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn remove(&mut self, slot: &Slot<'_>) -> Answer<bool> {
        let Some(found) = &slot.found else { return Ok(false) };
        self.remove_found(slot.db, slot.key, found)?;
        Ok(true)
    }

    /// Deletes a key like [`Keyspace::remove`], for a key that the same command then overwrites. The
    /// overwrite emits no `new` event.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn replace(&mut self, slot: &Slot<'_>) -> Answer<bool> {
        let was_there = self.remove(slot)?;
        self.command.replaced = was_there.then(|| (slot.db, slot.key.to_vec()));
        Ok(was_there)
    }

    /// Accounts for a new key whose value counts as `weight` bytes.
    pub(super) fn added(&mut self, db: u8, key: &[u8], weight: u64) {
        let space = self.space(db);
        self.used(space, key);
        self.effects.counts[usize::from(space)] += 1;
        self.effects.counts.weigh(space, sizes::of_key(key) + weight, 0);
        if self.command.replaced.take().is_none_or(|(of, name)| (of, &name[..]) != (db, key)) {
            self.effects.event(Class::NEW, "new", db, key);
        }
    }

    pub(super) fn remove_found(&mut self, db: u8, key: &[u8], found: &Found) -> Answer<()> {
        let space = self.space(db);
        self.leave(space, key, found, true)?;
        self.effects.counts[usize::from(space)] -= 1;
        self.effects.counts.weigh(space, 0, sizes::of_key(key) + found.weight);
        self.txn.delete(Table::Keys(space), key);
        self.effects.touch(db, key);
        Ok(())
    }

    /// Sets a key's expiry to a future time, or clears it if `expires_at` is 0.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn set_expiry(&mut self, slot: Slot<'_>, expires_at: u64) -> Answer<()> {
        let Some(found) = slot.found else { return Ok(()) };
        let space = self.space(slot.db);
        let found = self.unjoined(space, slot.key, &found)?.unwrap_or(found);

        if found.kind.is_single()
            && !self.is_shared
            && self.set_expiry_alone(slot.db, slot.key, &found, expires_at)?
        {
            return Ok(());
        }

        // A shared store writes the value again, so it has to be read.
        let mut found = self.unpack_oversized(slot.db, slot.key, found)?;
        if found.is_unread() {
            found.value =
                self.txn.get(Table::Keys(space), slot.key)?.ok_or(nokv_core::Error::Conflict)?.value;
        }

        // Most expiries are set once. One that changes will probably change again.
        if found.kind == Kind::String && found.expires_at != 0 && is_split(found.value.len()) {
            let old = Found { value: Value::owned(Vec::new()), ..found };
            let slot = Slot { db: slot.db, key: slot.key, found: Some(old) };
            return self.split(&slot, &found.value, expires_at).map(drop);
        }

        self.leave(space, slot.key, &found, false)?;
        let collection = collection_number(&found)?;
        self.write(slot.db, slot.key, (found.kind, collection), found.value.into_vec(), expires_at);
        Ok(())
    }

    /// Changes the expiry of a large value without writing the value, if the backend can.
    fn set_expiry_alone(&mut self, db: u8, key: &[u8], found: &Found, expires_at: u64) -> Answer<bool> {
        let space = self.space(db);
        let table = Table::Keys(space);
        let is_separate = found.is_unread()
            || (found.weight > READ_BYTES_MAX
                && self
                    .txn
                    .get_metadata(table, key)?
                    .is_some_and(|(stored, len)| stored.value.len() as u64 != len));
        if is_separate {
            self.leave(space, key, found, false)?;
            self.write(db, key, (found.kind, 0), Vec::new(), expires_at);
            self.txn.put(
                table,
                key,
                Put { value: Vec::new(), kind: found.kind as u8 | Put::KEEPS_VALUE, expires_at },
            );
        }
        Ok(is_separate)
    }

    /// Unpacks a collection whose row is too large to rewrite, and returns its new entry.
    fn unpack_oversized(&mut self, db: u8, key: &[u8], found: Found) -> Answer<Found> {
        if !matches!(found.kind, Kind::Hash | Kind::Set)
            || found.value.len() <= super::packed::bytes_max(found.kind) / 2
        {
            return Ok(found);
        }
        let mut of = self.collection_of(db, key, &found)?;
        if !of.is_oversized() {
            return Ok(found);
        }
        self.unpack(&mut of);
        self.save_unseen(&of)?;
        Ok(Found { value: Value::owned(of.to_value()), ..found })
    }

    /// Renames `from` to `to` within its database. `to` must not exist.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn rename(&mut self, from: Slot<'_>, to: &[u8]) -> Answer<()> {
        let Some(found) = from.found else { return Ok(()) };
        let space = self.space(from.db);
        let found = self.unjoined(space, from.key, &found)?.unwrap_or(found);
        self.leave(space, from.key, &found, false)?;
        // Delete the stale rows now, because a later sweep would look for them under the old name.
        self.reclaim_found(from.db, from.key, &found)?;
        self.txn.delete(Table::Keys(space), from.key);
        self.effects.counts.weigh(space, to.len() as u64, from.key.len() as u64);
        self.used(space, to);
        self.effects.touch(from.db, from.key);
        self.effects.event(Class::NEW, "new", from.db, to);
        let collection = collection_number(&found)?;
        self.write(from.db, to, (found.kind, collection), found.value.into_vec(), found.expires_at);
        Ok(())
    }

    /// Writes a key's entry and its expiry index rows.
    fn write(&mut self, db: u8, key: &[u8], of: (Kind, u64), value: Vec<u8>, expires_at: u64) {
        let space = self.space(db);
        if expires_at != 0 {
            self.add_row(space, key, of, expires_at);
        }
        let first = field_expiry::first_of(of.0 as u8, &value);
        self.count_volatile_hash(space, None, first);
        self.move_field_row(space, key, None, field_expiry::index_time(first, expires_at));
        self.txn.put(Table::Keys(space), key, Put { value, kind: of.0 as u8, expires_at });
        self.effects.touch(db, key);
    }

    /// Deletes the expiry index rows of a key's old value, and its elements if `with_elements` is set.
    fn leave(&mut self, space: u8, key: &[u8], found: &Found, with_elements: bool) -> Answer<()> {
        let head = if with_elements { self.unjoined(space, key, found)? } else { None };
        let found = head.as_ref().unwrap_or(found);
        if found.expires_at != 0 {
            self.delete_row(space, key, found.expires_at)?;
        }
        let first = field_expiry::first_of(found.kind as u8, &found.value);
        self.count_volatile_hash(space, first, None);
        self.move_field_row(space, key, field_expiry::index_time(first, found.expires_at), None);
        if with_elements && !found.kind.is_single() && !is_packed(&found.value) {
            let head = Head::decode(&found.value)?;
            self.drop_elements(space, has_scores(found.kind, &head), head.collection)?;
        }
        Ok(())
    }
}

fn collection_number(found: &Found) -> Answer<u64> {
    if found.kind.is_single() {
        return Ok(0);
    }
    Ok(Head::decode(&found.value)?.collection)
}
