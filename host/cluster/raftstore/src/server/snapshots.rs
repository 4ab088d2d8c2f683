//! Installs received snapshots on a background thread.

use std::time::Duration;

use nokv_db::{MemIndex, Vfs};

use super::input::{Input, Inputs};
use crate::snapshot::Install;
use crate::store::Event;

/// Interval between installation attempts on a full disk.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(1);

/// Installs a received snapshot and reports the result to the store. On a full disk it retries, while other
/// regions keep running.
#[allow(clippy::disallowed_methods, reason = "runs on its own blocking thread")]
pub(super) fn install<V: Vfs, I: MemIndex>(inputs: Inputs, region: u64, install: Install<V, I>) {
    tokio::task::spawn_blocking(move || {
        let result = loop {
            match install.run() {
                Err(error) if error.is_no_space() && !inputs.is_stopping() => {
                    tracing::error!(region, "the disk is full: snapshot installation waits for free space");
                    std::thread::sleep(FULL_DISK_PAUSE);
                }
                result => break result,
            }
        };
        inputs.send(Input::Event(Event::Installed(region, result), None));
    });
}
