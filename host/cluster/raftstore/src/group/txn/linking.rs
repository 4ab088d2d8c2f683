//! Adds [links](crate::links) to the rows that the second phase of a two-phase commit writes.

use nokv_db::core::formats::{CfId, Kind, Version};
use nokv_db::{Error, Result};
use nokv_percolator::{Change, FinalStatus, Lock, Rows};
use nokv_proto::Bytes;
use nokv_proto::v1::Commit;

use crate::group::writes::evaluate::{Evaluation, push_op};
use crate::links;

/// The rows of a region, as one `Commit` command reads and changes them.
pub(in crate::group) struct Linking<'a, 'b> {
    rows: &'a mut Evaluation<'b>,
    start: u64,
    /// The keys to list in the status record.
    secondaries: &'a [Bytes],
    /// The primary key, while the command has yet to write a link to it.
    primary: Option<&'a Bytes>,
}

impl<'a, 'b> Linking<'a, 'b> {
    pub(in crate::group) fn new(rows: &'a mut Evaluation<'b>, command: &'a Commit) -> Self {
        Self {
            rows,
            start: command.start,
            secondaries: &command.secondaries,
            primary: (!command.keys.contains(&command.primary)).then_some(&command.primary),
        }
    }

    fn link(&mut self, key: &[u8], meta: u8, commit: u64, to: &[Bytes]) {
        let row = links::encode(commit, to);
        push_op(self.rows.ops, Kind::Put, (CfId::WRITE, key), Version(self.start), meta, &row);
    }
}

impl Rows for Linking<'_, '_> {
    type Error = Error;

    fn lock(&self, key: &[u8]) -> Result<Option<Lock>> {
        self.rows.lock(key)
    }

    fn newest(&self, key: &[u8]) -> Result<u64> {
        self.rows.newest(key)
    }

    fn outcome(&self, primary: &[u8], start: u64) -> Result<Option<FinalStatus>> {
        self.rows.outcome(primary, start)
    }

    fn change(&mut self, change: Change<'_>) {
        match change {
            Change::Outcome(key, start, status @ FinalStatus::Committed(commit))
                if !self.secondaries.is_empty() =>
            {
                self.link(key, links::AT_PRIMARY, commit, self.secondaries);
                self.rows.overlay.set_outcome(key, self.rows.index, start, status, Bytes::new());
            }
            Change::Version { key, commit, .. } => {
                if let Some(primary) = self.primary.take() {
                    self.link(key, links::AT_SECONDARY, commit, std::slice::from_ref(primary));
                }
                self.rows.change(change);
            }
            _ => self.rows.change(change),
        }
    }
}
