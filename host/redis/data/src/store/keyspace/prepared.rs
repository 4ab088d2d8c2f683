//! Reads that another thread makes ahead of a command, and what its transaction needs to adopt them.

use std::sync::Arc;

use nokv_core::formats::redis::SPACES;

use super::Keyspace;
use crate::store::backend::{Backend, Table, Unchanged};
use crate::store::ranks::Ranks;

/// What a read-only command has depended on.
#[derive(Clone, Default)]
pub struct Footprint {
    /// The sequence number before the command's first read.
    since: u64,
    /// The earliest expiry among its keys and their fields.
    first_expiry: Option<u64>,
    /// For each access: its kind, the key space, the length of the key as `u32`, and the key.
    accesses: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(super) enum Access {
    Read,
    /// A use for the eviction policies.
    Use,
}

impl Footprint {
    pub(super) fn note(&mut self, access: Access, space: u8, key: &[u8]) {
        self.accesses.extend([access as u8, space]);
        self.accesses.extend((key.len() as u32).to_le_bytes());
        self.accesses.extend_from_slice(key);
    }

    /// Records the expiry time of a key or field that was read; 0 means never.
    pub(super) fn note_expiry(&mut self, time: u64) {
        if time != 0 {
            self.first_expiry = Some(self.first_expiry.map_or(time, |first| first.min(time)));
        }
    }

    fn keys(&self, access: Access) -> impl Iterator<Item = (u8, &[u8])> {
        let mut rest = &self.accesses[..];
        let all = std::iter::from_fn(move || {
            let ([kind, space, len @ ..], after) = rest.split_first_chunk::<6>()?;
            rest = after;
            Some((*kind, (*space, rest.split_off(..u32::from_le_bytes(*len) as usize)?)))
        });
        all.filter_map(move |(kind, key)| (kind == access as u8).then_some(key))
    }

    /// Returns whether nothing that was read has expired at `now`.
    pub fn lasts_at(&self, now: u64) -> bool {
        self.first_expiry.is_none_or(|first| now < first)
    }

    pub const fn memory(&self) -> usize {
        self.accesses.len()
    }
}

/// Methods for the thread that makes the reads ahead.
impl Keyspace {
    /// A keyspace that never commits. A command that needs a rank index fails as after a cache miss.
    pub fn for_preparing(backend: Arc<dyn Backend>) -> Self {
        Self { ranks: Ranks::elsewhere(), ..Self::transient(backend, [0; SPACES], 0..0) }
    }

    /// Starts a transaction like [`Keyspace::begin`], and records its reads for [`Keyspace::take_footprint`].
    pub fn begin_footprint(&mut self, now: u64) {
        self.begin(now);
        let footprint = self.footprint.get_or_insert_default();
        footprint.since = self.txn.since();
        footprint.first_expiry = None;
        footprint.accesses.clear();
    }

    /// Returns what the transaction has read. `None` if it has written, or has found something expired, which
    /// the server has to delete.
    pub fn take_footprint(&mut self) -> Option<Footprint> {
        let mut footprint = self.footprint.take()?;
        for (space, key) in self.read_keys() {
            footprint.note(Access::Read, space, key);
        }
        let is_pure = self.txn.changes().is_empty() && footprint.lasts_at(self.txn.now());
        let footprint = self.footprint.insert(footprint);
        is_pure.then(|| Footprint::clone(footprint))
    }
}

/// Methods for the command's own transaction. An error of the backend counts as a change: the command then
/// runs into that error by itself.
impl Keyspace {
    /// Returns whether no commit has written one of the keys since they were read.
    pub fn is_unchanged(&self, footprint: &Footprint) -> bool {
        let backend = self.txn.backend();
        let since = footprint.since;
        backend.seq() == since
            || footprint.keys(Access::Read).all(|(space, key)| {
                backend
                    .is_unchanged(&Unchanged { table: Table::Keys(space), key: key.to_vec(), since })
                    .unwrap_or(false)
            })
    }

    /// Returns whether the open transaction has written one of the keys.
    pub fn overwrites(&self, footprint: &Footprint) -> bool {
        let changes = self.txn.changes();
        !changes.is_empty()
            && footprint.keys(Access::Read).any(|(space, key)| changes.get(Table::Keys(space), key).is_some())
    }

    /// Makes the reads those of the open transaction.
    pub fn adopt(&mut self, footprint: &Footprint, is_use: bool) {
        for (space, key) in footprint.keys(Access::Read) {
            self.txn.note_read(Table::Keys(space), key);
        }
        let used_at = is_use.then_some(self.txn.now());
        for (space, key) in footprint.keys(Access::Use) {
            self.used_elsewhere(space, key, used_at, false);
        }
    }
}
