//! A replica's request statistics, for load-based splits, the report of hot keys and `write_hot_key_limit`.

use nokv_db::internal::ClientKeys;
use nokv_proto::attached;
use nokv_proto::receipt::is_receipt;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Mutation, Prewrite, Write};

use super::load::Load;
use crate::affinity::Detector;
use crate::data::Data;
use crate::group::validate::keys_of;

/// The delay before a client may retry a write that `write_hot_key_limit` has refused.
pub(in crate::group) const THROTTLE_MS: u32 = 50;
/// The first bytes of keys that clients name: the column families, and the other databases of Redis.
const CLIENT_SPACES: std::ops::RangeInclusive<u8> = 1..=201;

/// The client's key to which a row belongs.
fn client_key(row: &[u8]) -> Option<&[u8]> {
    CLIENT_SPACES.contains(row.first()?).then(|| attached::owner(row))
}

/// The client keys that `mutations` write. Each change of a collection writes its key, so its
/// elements do not count: a large transaction would throttle itself.
pub(in crate::group) fn written_keys(mutations: &[Mutation]) -> impl Iterator<Item = &[u8]> + Clone {
    let written = mutations.iter().filter(|mutation| mutation.writes());
    written.filter_map(|mutation| client_key(&mutation.key).filter(|key| key.len() == mutation.key.len()))
}

#[derive(Default)]
pub(crate) struct Statistics {
    pub load: Load,
    pub affinities: Detector,
    pub(in crate::group) hot_keys: Option<ClientKeys>,
}

impl Statistics {
    /// Counts a command's keys. A coprocessor request is left out, because its keys are known only after it
    /// has run. Returns false if it writes a key that is at its limit.
    pub(in crate::group) fn admit(&mut self, command: &Command, data: &dyn Data) -> bool {
        self.hot_keys = self.hot_keys.take().or_else(|| data.hot_keys());
        match (&self.hot_keys, command) {
            (_, Command::Get(_)) => self.count_reads(keys_of(command)),
            (
                Some(hot),
                Command::Write(Write { mutations, .. }) | Command::Prewrite(Prewrite { mutations, .. }),
            ) if !hot.admit_writes(written_keys(mutations)) => return false,
            _ => {}
        }
        if !matches!(command, Command::Run(_)) {
            // A region must not start at a receipt, because clients of 0.9.0 send no-op writes to that key.
            self.load.count_keys(keys_of(command).filter(|key| !is_receipt(key)));
        }
        if let Command::Write(Write { mutations, .. }) | Command::Prewrite(Prewrite { mutations, .. }) =
            command
        {
            self.load.work.add_writes(mutations);
        }
        true
    }

    pub(in crate::group) fn count_reads<'k>(&self, rows: impl Iterator<Item = &'k [u8]>) {
        if let Some(hot) = &self.hot_keys {
            hot.count_reads(rows.filter_map(client_key));
        }
    }
}
