//! A replica's request statistics, for load-based splits and for the report of hot keys.

use nokv_db::internal::ClientKeys;
use nokv_proto::attached;
use nokv_proto::v1::request::Command;
use nokv_proto::v1::{Mutation, MutationKind, Prewrite, Write};

use super::busy_keys::BusyKeys;
use super::load::Load;
use super::validate::keys_of;
use crate::affinity::Detector;
use crate::data::Data;

/// When a client may repeat a write that `write_hot_key_limit` has refused.
pub(super) const THROTTLE_MS: u32 = 50;
/// The first bytes of keys that clients name: the column families, and the other databases of Redis.
const CLIENT_SPACES: std::ops::RangeInclusive<u8> = 1..=201;

/// The client's key to which a row belongs.
fn client_key(row: &[u8]) -> Option<&[u8]> {
    CLIENT_SPACES.contains(row.first()?).then(|| attached::owner(row))
}

/// The distinct client keys that `mutations` write, in order. Each change of a collection writes its key, so its
/// elements do not count: a large transaction would throttle itself.
pub(super) fn written_keys(mutations: &[Mutation]) -> Vec<&[u8]> {
    let written = mutations.iter().filter(|mutation| mutation.kind() != MutationKind::Check);
    let mut keys = Vec::from_iter(
        written
            .filter_map(|mutation| client_key(&mutation.key).filter(|key| key.len() == mutation.key.len())),
    );
    keys.sort_unstable();
    keys.dedup();
    keys
}

#[derive(Default)]
pub(crate) struct Statistics {
    pub load: Load,
    pub affinities: Detector,
    pub busy_keys: BusyKeys,
    pub(super) hot_keys: Option<ClientKeys>,
}

impl Statistics {
    /// Counts a command's keys. A coprocessor request is left out, because its keys are known only after it has run.
    /// Returns false if it writes a key that is at its limit.
    pub(super) fn admit(&mut self, command: &Command, data: &dyn Data) -> bool {
        self.hot_keys = self.hot_keys.take().or_else(|| data.hot_keys());
        match (&self.hot_keys, command) {
            (Some(hot), Command::Get(_)) => {
                keys_of(command).filter_map(client_key).for_each(|key| hot.count_read(key))
            }
            (
                Some(hot),
                Command::Write(Write { mutations, .. }) | Command::Prewrite(Prewrite { mutations, .. }),
            ) if !hot.admit_writes(&written_keys(mutations)) => return false,
            _ => {}
        }
        if !matches!(command, Command::Run(_)) {
            self.load.count_keys(keys_of(command));
        }
        if matches!(command, Command::Get(_) | Command::Write(_) | Command::Prewrite(_)) {
            keys_of(command).for_each(|key| self.busy_keys.count(key));
        }
        true
    }

    /// Counts the units of a coprocessor request by their lowest keys. The tracker has counted their `writes` already.
    pub(super) fn count_units(&mut self, units: &[(&[u8], &[u8])], writes: &[Mutation]) {
        units.iter().for_each(|(lowest, _)| self.busy_keys.count(lowest));
        if let Some(hot) = &self.hot_keys {
            let (written, keys) =
                (written_keys(writes), units.iter().filter_map(|(lowest, _)| client_key(lowest)));
            keys.filter(|key| written.binary_search(key).is_err()).for_each(|key| hot.count_read(key));
        }
    }
}
