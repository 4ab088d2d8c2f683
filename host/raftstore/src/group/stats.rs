//! A replica's request statistics, for load-based splits and for the report of hot keys.

use nokv_proto::v1::request::Command;

use super::busy_keys::BusyKeys;
use super::load::Load;
use super::validate::keys_of;
use crate::affinity::Detector;

#[derive(Default)]
pub(crate) struct Statistics {
    pub load: Load,
    pub affinities: Detector,
    pub busy_keys: BusyKeys,
}

impl Statistics {
    /// Counts a command's keys. A coprocessor request is left out, because its keys are known only after it has run.
    pub(super) fn count(&mut self, command: &Command) {
        if !matches!(command, Command::Run(_)) {
            self.load.count_keys(keys_of(command));
        }
        if matches!(command, Command::Get(_) | Command::Write(_) | Command::Prewrite(_)) {
            keys_of(command).for_each(|key| self.busy_keys.count(key));
        }
    }
}
