//! Key lookups, which hide expired keys and decode the stored entry.

use nokv_core::Error;
use nokv_core::formats::redis::value::StoredValue;
use nokv_core::formats::redis::{Kind, NAME_BYTES_MAX};

use super::{Found, Keyspace, Slot};
use crate::fail::{Answer, Fail};
use crate::store::backend::{Stored, Table};
use crate::store::field_expiry;

/// How much of its value a lookup needs.
#[derive(Clone, Copy)]
enum Needed {
    Value,
    Part,
    Metadata,
}

impl Keyspace {
    /// Looks a key up.
    ///
    /// # Errors
    /// A storage operation failed, or the key is too long.
    pub fn slot<'k>(&mut self, db: u8, key: &'k [u8]) -> Answer<Slot<'k>> {
        Ok(Slot { db, key, found: self.find(db, key)? })
    }

    /// Returns the value of a key, unless it is missing or expired.
    ///
    /// # Errors
    /// As [`Keyspace::slot`].
    pub fn find(&mut self, db: u8, key: &[u8]) -> Answer<Option<Found>> {
        self.find_stored(db, key)?.map(|found| self.joined(db, key, found)).transpose()
    }

    /// Looks a key up like [`Keyspace::slot`], but with [`Keyspace::find_stored`].
    pub(crate) fn stored_slot<'k>(&mut self, db: u8, key: &'k [u8]) -> Answer<Slot<'k>> {
        Ok(Slot { db, key, found: self.find_stored(db, key)? })
    }

    /// Looks a key up like [`Keyspace::find`], but a chunked string appears as the collection that stores it.
    pub(crate) fn find_stored(&mut self, db: u8, key: &[u8]) -> Answer<Option<Found>> {
        self.look_up(db, key, Needed::Value)
    }

    /// Looks a key up like [`Keyspace::find_stored`], for a command that reads a part of a string, and
    /// charges that part.
    pub(crate) fn find_for_part(&mut self, db: u8, key: &[u8]) -> Answer<Option<Found>> {
        self.look_up(db, key, Needed::Part)
    }

    /// Looks a key up like [`Keyspace::slot`], but with [`Keyspace::find_metadata`]. The result is enough to
    /// overwrite or delete the key, or to set its expiry.
    ///
    /// # Errors
    /// As [`Keyspace::slot`].
    pub fn metadata_slot<'k>(&mut self, db: u8, key: &'k [u8]) -> Answer<Slot<'k>> {
        Ok(Slot { db, key, found: self.find_metadata(db, key)? })
    }

    /// Looks up a key without joining chunks, and may leave the value of a large string or document empty.
    ///
    /// # Errors
    /// As [`Keyspace::slot`].
    pub fn find_metadata(&mut self, db: u8, key: &[u8]) -> Answer<Option<Found>> {
        self.look_up(db, key, Needed::Metadata)
    }

    #[inline]
    fn look_up(&mut self, db: u8, key: &[u8], needed: Needed) -> Answer<Option<Found>> {
        if key.len() > NAME_BYTES_MAX {
            return Err(Error::KeyTooLarge(key.len()).into());
        }

        let table = Table::Keys(self.space(db));
        let entry = match needed {
            Needed::Value => self.txn.get(table, key)?.map(Stored::with_len),
            Needed::Part => self.txn.get_for_part(table, key)?.map(Stored::with_len),
            Needed::Metadata => self.txn.get_metadata(table, key)?,
        };
        let Some((stored, len)) = entry else { return Ok(None) };

        if let Some(footprint) = &mut self.footprint {
            footprint.note_expiry(stored.expires_at);
            footprint.note_expiry(
                field_expiry::first_of(stored.kind, &stored.value).map_or(0, |first| first.max(1)),
            );
        }

        if self.is_over(stored.expires_at) {
            if self.command.takes_expired {
                self.take_expired(self.space(db), key, stored.expires_at)?;
            } else {
                self.meet(db, key);
            }
            return Ok(None);
        }

        let Some(found) = self.without_expired_fields(db, key, found_with_len((stored, len))?)? else {
            return Ok(None);
        };
        self.used(self.space(db), key);
        Ok(Some(found))
    }

    /// Returns the stored value of a key even if it has expired, for `DEBUG`.
    ///
    /// # Errors
    /// As [`Keyspace::find`].
    pub fn stored(&mut self, db: u8, key: &[u8]) -> Answer<Option<Found>> {
        if key.len() > NAME_BYTES_MAX {
            return Err(Error::KeyTooLarge(key.len()).into());
        }
        let stored = self.txn.get(Table::Keys(self.space(db)), key)?;
        stored.map(|stored| self.joined(db, key, found(stored)?)).transpose()
    }

    /// Returns whether an expiry time has been reached. 0 means never.
    pub(super) const fn is_over(&self, expires_at: u64) -> bool {
        expires_at != 0 && expires_at <= self.txn.now()
    }

    /// Returns whether a key exists. Neither reads the value nor deletes an expired key.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn holds(&mut self, db: u8, key: &[u8]) -> Answer<bool> {
        Ok(self.expiry_of(db, key)?.is_some())
    }

    /// Looks up a key that must be a string or missing.
    ///
    /// # Errors
    /// As [`Keyspace::slot`]; [`Fail::WRONG_TYPE`].
    pub fn string<'k>(&mut self, db: u8, key: &'k [u8]) -> Answer<Slot<'k>> {
        let slot = self.slot(db, key)?;
        match &slot.found {
            Some(found) if found.kind != Kind::String => Err(Fail::WRONG_TYPE),
            _ => Ok(slot),
        }
    }
}

/// Decodes the entry of a key.
pub(super) fn found(stored: Stored) -> Answer<Found> {
    found_with_len(stored.with_len())
}

fn found_with_len((stored, len): (Stored, u64)) -> Answer<Found> {
    let kind = Kind::from_byte(stored.kind)
        .ok_or_else(|| Fail::text(format!("ERR storage: a key of unknown type {}", stored.kind)))?;
    let weight = match kind {
        kind if kind.is_single() => len,
        // A corrupt head is reported later, when it is used.
        _ => StoredValue::collection(stored.kind, &stored.value).map_or(0, |value| value.weight()),
    };
    Ok(Found { kind, expires_at: stored.expires_at, value: stored.value, weight })
}
