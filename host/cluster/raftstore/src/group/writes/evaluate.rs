//! The storage that the Percolator rules run against at the leader. Reads see proposed writes on top of
//! applied data. Writes become operations of the pending Raft entry.

use nokv_db::core::formats::batch::Op;
use nokv_db::core::formats::cluster::{self, encode_outcome};
use nokv_db::core::formats::{CfId, KeyRef, Kind, NEVER, Version, varint};
use nokv_db::{Error, Result};
use nokv_percolator::{Change, FinalStatus, Lock, Rows};
use nokv_proto::Bytes;
use nokv_proto::v1::{Mutation, Value};

use super::overlay::Overlay;
use crate::data::{Data, encode_lock};
use crate::flush_locks::FlushLocks;
use crate::planted::{self, Bug};
use crate::tombstones::Tombstones;

/// The size of the tag that starts a stored version or status record.
const TAG_BYTES: usize = 1;
/// The approximate size of an operation without its key and value.
const OP_BYTES: usize = 32;

/// A command's view of the region's rows, and the Raft entry that collects its writes.
pub struct Evaluation<'a> {
    /// Writes that are proposed but not yet applied.
    pub overlay: &'a mut Overlay,
    /// Read access to the region's rows as of the applied Raft index.
    pub data: &'a dyn Data,
    /// The encoded operations of the pending Raft entry.
    pub ops: &'a mut Vec<u8>,
    /// The log index that the pending Raft entry will get.
    pub index: u64,
    /// The coprocessor reply to store with the transaction status. Empty for other commands.
    pub reply: Bytes,
}

/// Encodes one engine operation and appends it to `ops`.
pub fn push_op(
    ops: &mut Vec<u8>,
    kind: Kind,
    (cf, key): (CfId, &[u8]),
    version: Version,
    meta: u8,
    value: &[u8],
) {
    Op { kind, key: KeyRef::new(cf, key), version, meta, expires_at: NEVER, value }.encode(ops);
}

/// Appends a put to `ops` whose value of `len` bytes is encoded in place, by `encode`.
fn push_put(
    ops: &mut Vec<u8>,
    row: (CfId, &[u8]),
    version: u64,
    meta: u8,
    len: usize,
    encode: impl FnOnce(&mut Vec<u8>),
) {
    // A put ends with the length of its value and the value, so an empty one ends with a zero byte.
    push_op(ops, Kind::Put, row, Version(version), meta, &[]);
    assert_eq!(ops.pop(), Some(0));
    varint::encode(len as u64, ops);
    let end = ops.len() + len;
    encode(ops);
    assert_eq!(ops.len(), end);
}

impl Evaluation<'_> {
    /// Like [`Rows::newest`], but may return 0 if the newest version is at most `timestamp`.
    pub fn newest_above(&self, key: &[u8], timestamp: u64) -> Result<u64> {
        if self.overlay.cache.recent.may_have_version_above(key, timestamp) {
            self.newest(key)
        } else {
            Ok(Tombstones(&self.overlay.tombstones).newest(key))
        }
    }

    /// Makes one change. `keep` returns the bytes of a new version's value for the overlay.
    fn change_with(&mut self, change: Change<'_>, keep: impl FnOnce(&[u8]) -> Bytes) {
        match change {
            Change::Version { key, commit, value, meta, expires_at } => {
                planted::instead!(DeletesRemoveHistory if value.is_none(), self.wrong_delete(key, commit, meta, expires_at));
                let version = match value {
                    Some(value) => cluster::Version::Value { value, expires_at },
                    None => cluster::Version::Deleted,
                };
                let expiry_len = if expires_at == 0 { 0 } else { size_of::<u64>() };
                let len = TAG_BYTES + value.map_or(0, |value| expiry_len + value.len());
                push_put(self.ops, (CfId::DEFAULT, key), commit, meta, len, |ops| version.encode(ops));
                let deleted = value.is_none();
                let value = value.map(keep).unwrap_or_default();
                let version = Value { value, version: commit, meta: meta.into(), expires_at, deleted };
                self.overlay.set_newest(key, self.index, version);
            }
            Change::Lock(key, lock) => {
                push_op(self.ops, Kind::Put, (CfId::LOCK, key), Version::MAX, 0, &encode_lock(lock));
                self.overlay.set_lock(key, self.index, Some(lock.clone()));
            }
            Change::Unlock(key) => {
                push_op(self.ops, Kind::Delete, (CfId::LOCK, key), Version::MAX, 0, &[]);
                self.overlay.set_lock(key, self.index, None);
            }
            Change::Outcome(key, start, outcome) => {
                let commit = match outcome {
                    FinalStatus::Committed(commit) => Some(commit),
                    FinalStatus::RolledBack => None,
                };
                let len = TAG_BYTES + commit.map_or(0, |commit| size_of_val(&commit)) + self.reply.len();
                push_put(self.ops, (CfId::WRITE, key), start, 0, len, |ops| {
                    encode_outcome(commit, ops);
                    ops.extend_from_slice(&self.reply);
                });
                self.overlay.set_outcome(key, self.index, start, outcome, self.reply.clone());
            }
        }
    }
}

impl Rows for Evaluation<'_> {
    type Error = Error;

    fn lock(&self, key: &[u8]) -> Result<Option<Lock>> {
        if !self.overlay.cache.may_be_locked(key) {
            return Ok(None);
        }
        let proposed = if planted::is(Bug::ProposedLocksAreUnseen) { None } else { self.overlay.lock(key) };
        proposed.map_or_else(|| self.data.lock(key), |lock| Ok(lock.clone()))
    }

    fn newest(&self, key: &[u8]) -> Result<u64> {
        let proposed =
            if planted::is(Bug::ProposedVersionsAreUnseen) { None } else { self.overlay.newest(key) };
        let newest = proposed.map_or_else(|| self.data.newest(key), |value| Ok(value.version))?;
        Ok(newest.max(Tombstones(&self.overlay.tombstones).newest(key)))
    }

    fn outcome(&self, first_key: &[u8], start: u64) -> Result<Option<FinalStatus>> {
        if !self.overlay.cache.recent.may_have_outcome(first_key, start) {
            return Ok(None);
        }
        let outcome = match self.overlay.outcome(first_key, start) {
            Some((outcome, _)) => Some(outcome),
            None => self.data.outcome(first_key, start)?,
        };
        planted::instead!(OutcomesAreForgotten | RollbacksAreForgotten, Ok(Self::wrong_outcome(outcome)));
        Ok(outcome)
    }

    fn change(&mut self, change: Change<'_>) {
        self.change_with(change, Bytes::copy_from_slice);
    }
}

/// The rows as a command with mutations reads and changes them. It overlooks versions that cannot matter to
/// the command, and shares the mutations' values with the overlay instead of copying them.
pub(in crate::group) struct Writing<'a, 'b> {
    rows: &'a mut Evaluation<'b>,
    start: u64,
    /// The mutations that follow the last one written. The rules write them in order.
    rest: std::slice::Iter<'a, Mutation>,
    /// The bytes to reserve in the Raft entry at the first change.
    bytes: usize,
    above: u64,
}

impl<'a, 'b> Writing<'a, 'b> {
    /// Wraps `rows` for one command. Only versions above the timestamp `above` may affect the command's
    /// result.
    pub(in crate::group) fn new(
        rows: &'a mut Evaluation<'b>,
        start: u64,
        mutations: &'a [Mutation],
        above: u64,
    ) -> Self {
        let status = mutations.first().map_or(0, |first| OP_BYTES + first.key.len() + rows.reply.len());
        let puts = mutations.iter().map(|mutation| OP_BYTES + mutation.key.len() + mutation.value.len());
        Self { rows, start, rest: mutations.iter(), bytes: status + puts.sum::<usize>(), above }
    }
}

impl Rows for Writing<'_, '_> {
    type Error = Error;

    fn lock(&self, key: &[u8]) -> Result<Option<Lock>> {
        let flush =
            || FlushLocks(&self.rows.overlay.flush_locks).on(key).filter(|lock| lock.start != self.start);
        Ok(self.rows.lock(key)?.or_else(flush))
    }

    fn newest(&self, key: &[u8]) -> Result<u64> {
        self.rows.newest_above(key, self.above)
    }

    fn outcome(&self, first_key: &[u8], start: u64) -> Result<Option<FinalStatus>> {
        self.rows.outcome(first_key, start)
    }

    fn change(&mut self, change: Change<'_>) {
        self.rows.ops.reserve(std::mem::take(&mut self.bytes));
        self.rows.change_with(change, |value| {
            let source = self.rest.find(|mutation| std::ptr::eq(&mutation.value[..], value));
            source.map_or_else(|| Bytes::copy_from_slice(value), |mutation| mutation.value.clone())
        });
    }
}
