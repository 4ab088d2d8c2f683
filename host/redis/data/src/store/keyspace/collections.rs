//! The life of a collection: lookup, creation, saving its head and dropping its elements.

use nokv_core::formats::redis::packed::{NUMBER as PACKED_NUMBER, Packed};
use nokv_core::formats::redis::stream::State;
use nokv_core::formats::redis::{self, Head, Kind};
use nokv_core::read::point::Value;
use nokv_core::{Error, Result};

use super::held::collection_end;
use super::order::has_order_row;
use super::{Collection, Elements, Found, Keyspace, state_of};
use crate::fail::{Answer, Fail};
use crate::store::backend::{CommitError, Table, Unchanged};
use crate::store::build::record_name;
use crate::store::changes::Put;
use crate::store::field_expiry;

/// Collections with up to this many elements are removed by point deletes, and larger ones by a range delete.
pub(super) const SINGLE_DELETES_MAX: usize = 32;
/// Without range deletes, a collection that is left for later takes a transaction of its own. So point
/// deletes go on up to this many elements, while the writes of the transaction and the rows of the collection
/// are each within `STEP_BYTES_MAX`.
const STEP_DELETES_MAX: usize = 1024;
pub(super) const STEP_BYTES_MAX: usize = 512 << 10;

impl Keyspace {
    /// Looks up a collection. Returns `None` if the key does not exist.
    ///
    /// # Errors
    /// As [`Keyspace::slot`]; [`Fail::WRONG_TYPE`].
    pub fn collection<'k>(&mut self, db: u8, key: &'k [u8], kind: Kind) -> Answer<Option<Collection<'k>>> {
        let Some(found) = self.find_metadata(db, key)? else { return Ok(None) };
        if found.visible_kind() != kind {
            return Err(Fail::WRONG_TYPE);
        }
        let mut of = self.collection_of(db, key, &found)?;
        if self.command.takes_expired {
            self.pack_if_small(&mut of)?;
        }
        Ok(Some(of))
    }

    /// Decodes the collection from a lookup result.
    ///
    /// # Errors
    /// The stored head is corrupt.
    pub fn collection_of<'k>(&self, db: u8, key: &'k [u8], found: &Found) -> Answer<Collection<'k>> {
        let head = Head::decode(&found.value)?;
        let mut elements = Elements::of(found.kind, &head);
        elements.packed = Packed::decode(found.kind, &found.value)?;
        elements.order.may_be_stored.set(elements.packed.is_none() && has_order_row(found.kind, &head));
        Ok(Collection {
            db,
            key,
            kind: found.kind,
            expires_at: found.expires_at,
            head,
            stream: state_of(found.kind, &found.value)?,
            exists: true,
            space: self.space(db),
            elements,
        })
    }

    /// Looks up a collection, or creates an empty one if the key does not exist.
    ///
    /// # Errors
    /// As [`Keyspace::collection`].
    pub fn collection_or_new<'k>(&mut self, db: u8, key: &'k [u8], kind: Kind) -> Answer<Collection<'k>> {
        match self.collection(db, key, kind)? {
            Some(collection) => Ok(collection),
            None => Ok(self.new_collection(db, key, kind)),
        }
    }

    /// Creates an empty, unsaved collection. The caller must remove any old value of the key before saving
    /// it; see [`Keyspace::remove`].
    pub fn new_collection<'k>(&mut self, db: u8, key: &'k [u8], kind: Kind) -> Collection<'k> {
        let packed = self.may_pack(kind).then(Packed::default);
        let number = if packed.is_some() { PACKED_NUMBER } else { self.place_new(key) };
        let head = Head { collection: number, count: 0, longest: 0, flags: 0, ends: None, bytes: Some(0) };
        let stream = State::default();
        let mut elements = Elements::of(kind, &head);
        let space = self.space(db);
        elements.packed = packed;
        Collection { db, key, kind, expires_at: 0, head, stream, exists: false, space, elements }
    }

    /// Allocates the number for the rows of a collection at `key`.
    pub(super) fn place_new(&mut self, key: &[u8]) -> u64 {
        let number = self.take_number();
        let number = self.txn.backend().place_collection(number, key);
        self.builds.created.push(number);
        number
    }

    /// Writes the head. If the collection is empty and not a stream, deletes the key instead.
    ///
    /// # Errors
    /// Returns an error if a storage operation fails.
    pub fn save(&mut self, collection: &Collection<'_>) -> Answer<()> {
        self.save_unseen(collection)?;
        // Saving a new collection that is still empty does not count as a write.
        if collection.exists || collection.head.count > 0 || collection.kind == Kind::Stream {
            self.effects.touch(collection.db, collection.key);
        }
        Ok(())
    }

    /// Saves a collection like [`Keyspace::save`], for a change that neither wakes blocked clients nor
    /// invalidates client caches.
    ///
    /// # Errors
    /// As [`Keyspace::save`].
    pub fn save_unseen(&mut self, collection: &Collection<'_>) -> Answer<()> {
        self.save_conversion(collection)?;
        // The change is still propagated to replicas.
        self.effects.stream.writes += 1;

        let Collection { db, key, kind, expires_at, exists, space, elements, .. } = collection;
        let head = collection.stored_head();
        let weight = head.weight(*kind);
        let before = elements.weight.replace(weight);

        let first = field_expiry::first(&head);
        self.count_volatile_hash(*space, elements.first_expiry.get(), first);
        let [old, new] = [elements.first_expiry.replace(first), first]
            .map(|first| field_expiry::index_time(first, *expires_at));
        self.move_field_row(*space, key, old, new);

        if head.count == 0 && *kind != Kind::Stream {
            if *exists {
                let value = Value::owned(collection.to_value());
                let found = Found { kind: *kind, expires_at: *expires_at, value, weight: before };
                self.remove_found(*db, key, &found)?;
            }
            return Ok(());
        }

        if *exists {
            self.effects.counts.weigh(*space, weight, before);
        } else {
            self.added(*db, key, weight);
        }

        let value = collection.to_value();
        let table = Table::Keys(*space);
        if !*exists && *expires_at != 0 {
            self.add_row(*space, key, (*kind, head.collection), *expires_at);
        }
        self.txn.put(table, key, Put { value, kind: *kind as u8, expires_at: *expires_at });
        Ok(())
    }

    /// Removes all elements of a collection.
    pub(super) fn drop_elements(&mut self, space: u8, has_scores: bool, collection: u64) -> Result<()> {
        let lower = redis::collection_prefix(space, collection);
        let upper = collection_end(space, collection);
        let tables: &[Table] =
            if has_scores { &[Table::Elements, Table::Scores] } else { &[Table::Elements] };
        let mut is_large = false;
        let has_ranges = self.txn.backend().has_range_deletes();
        let takes_more = !has_ranges && self.txn.changes().bytes() <= STEP_BYTES_MAX;

        for table in tables {
            let mut cursor = self.txn.scan(*table, &lower, Some(&upper), false)?;
            let mut keys = Vec::new();
            let mut bytes = 0;
            let mut fits = true;
            while fits && cursor.advance()? {
                keys.push(cursor.key().to_vec());
                if takes_more {
                    bytes += cursor.key().len() + cursor.measure()?.len as usize;
                }
                fits = keys.len() <= SINGLE_DELETES_MAX
                    || takes_more && keys.len() <= STEP_DELETES_MAX && bytes <= STEP_BYTES_MAX;
            }
            drop(cursor);

            if keys.len() > SINGLE_DELETES_MAX && !std::mem::replace(&mut is_large, true) {
                self.effects.freed_lazily += 1;
            }

            // Without range deletes, leave a `building` record, so that a later sweep deletes the rows.
            if !fits && !has_ranges {
                self.txn.set(Table::System, &record_name(collection), vec![space]);
                self.builds.dropped(space, collection);
                return Ok(());
            }

            if !fits {
                self.txn.delete_range(*table, &lower, Some(&upper));
            } else {
                for key in &keys {
                    self.txn.delete(*table, key);
                }
            }
        }
        Ok(())
    }

    /// Removes the orphaned elements that an earlier process left without a head.
    pub(super) fn remove_unfinished(&mut self) -> Answer<()> {
        let mut cursor = self.txn.scan(Table::System, redis::SYSTEM_BUILDING, None, false)?;
        let mut left = Vec::new();
        while cursor.advance()? && cursor.key().starts_with(redis::SYSTEM_BUILDING) {
            left.push((cursor.key().to_vec(), cursor.entry()?.value));
        }
        drop(cursor);

        let since = self.txn.since();
        for (name, value) in left {
            let (space, collection) = redis::split_building(&name, &value)?;
            if self.txn.backend().has_range_deletes() {
                self.drop_elements(space, true, collection)?;
                self.txn.delete(Table::System, &name);
            } else {
                // Another server may still be building it. Rewriting the record makes that server retry.
                self.txn.require(Unchanged { table: Table::System, key: name.clone(), since });
                self.txn.set(Table::System, &name, vec![space]);
                self.builds.found(space, collection);
            }
        }

        match self.txn.commit() {
            Ok(_) => self.txn.begin(),
            Err(CommitError::Store(error)) => return Err(error.into()),
            // Another server changed a record first, so leave the cleanup to it.
            Err(CommitError::Conflict) if self.is_shared => {
                self.builds.forget_found();
                self.txn.begin();
            }
            Err(CommitError::Conflict) => return Err(Error::Conflict.into()),
        }
        Ok(())
    }
}
