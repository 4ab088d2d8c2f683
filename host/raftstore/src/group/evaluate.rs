//! The storage that the Percolator rules run against at the leader. Reads see proposed writes on top of applied data.
//! Writes become operations of the pending Raft entry.

use nokv_db::core::formats::batch::Op;
use nokv_db::core::formats::cluster::{self, encode_outcome};
use nokv_db::core::formats::{CfId, KeyRef, Kind, NEVER, Version};
use nokv_db::{Error, Result};
use nokv_percolator::{Change, FinalStatus, Lock, Rows};
use nokv_proto::Bytes;
use nokv_proto::v1::Value;

use super::overlay::Overlay;
use crate::data::{Data, encode_lock};
use crate::planted::{self, Bug};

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

impl Rows for Evaluation<'_> {
    type Error = Error;

    fn lock(&self, key: &[u8]) -> Result<Option<Lock>> {
        let proposed = self.overlay.lock(key).filter(|_| !planted::is(Bug::ProposedLocksAreUnseen));
        proposed.map_or_else(|| self.data.lock(key), |lock| Ok(lock.clone()))
    }

    fn newest(&self, key: &[u8]) -> Result<u64> {
        let proposed = self.overlay.newest(key).filter(|_| !planted::is(Bug::ProposedVersionsAreUnseen));
        proposed.map_or_else(|| self.data.newest(key), |value| Ok(value.version))
    }

    fn outcome(&self, first_key: &[u8], start: u64) -> Result<Option<FinalStatus>> {
        let outcome = match self.overlay.outcome(first_key, start) {
            Some((outcome, _)) => Some(outcome),
            None => self.data.outcome(first_key, start)?,
        };
        planted::instead!(OutcomesAreForgotten | RollbacksAreForgotten, Ok(Self::wrong_outcome(outcome)));
        Ok(outcome)
    }

    fn change(&mut self, change: Change<'_>) {
        match change {
            Change::Version { key, commit, value, meta, expires_at } => {
                planted::instead!(DeletesRemoveHistory if value.is_none(), self.wrong_delete(key, commit, meta, expires_at));
                let version = match value {
                    Some(value) => cluster::Version::Value { value, expires_at },
                    None => cluster::Version::Deleted,
                };
                let mut stored = Vec::new();
                version.encode(&mut stored);
                push_op(self.ops, Kind::Put, (CfId::DEFAULT, key), Version(commit), meta, &stored);
                let (deleted, value) = (value.is_none(), Bytes::copy_from_slice(value.unwrap_or_default()));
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
                let mut stored = Vec::new();
                encode_outcome(commit, &mut stored);
                stored.extend_from_slice(&self.reply);
                push_op(self.ops, Kind::Put, (CfId::WRITE, key), Version(start), 0, &stored);
                self.overlay.set_outcome(key, self.index, start, outcome, self.reply.clone());
            }
        }
    }
}
