//! Turns `--at` into a pinned snapshot of a running cluster.

use std::time::Duration;

use nokv_client::space::RESTORE_MARK;
use nokv_client::{Client, ClusterError, SnapshotPin, Wire, unix_ms};
use nokv_transfer::internal::last_timestamp_of;

use super::store::next_step;
use crate::args::moment::{Moment, date};
use crate::store::{Failure, Result};

/// A time this far in the future is waited for, because the user's clock may be slightly ahead of the
/// cluster's.
const AHEAD_MS_MAX: u64 = 2000;

/// A past state of a cluster, protected from garbage collection until this is dropped.
pub(crate) struct Past {
    pub(crate) at: u64,
    unix_ms: u64,
    _pin: SnapshotPin<Wire>,
}

impl Past {
    pub(crate) fn pin(client: &Client, moment: Moment, addresses: &str) -> Result<Self> {
        let fail = |error| Failure::new(format!("{error}"), addresses, next_step(&error));
        let cluster = client.cluster();
        let mut now = client.wait(cluster.timestamps(1)).map_err(fail)?;
        // The offset comes with a timestamp, so it is known only now.
        let offset = cluster.clock_offset();
        let at = match moment {
            Moment::Latest => now,
            Moment::Ago(ms) => last_timestamp_of(unix_ms(now).saturating_sub(ms)).min(now),
            Moment::UnixMs(ms) => last_timestamp_of(offset.to_cluster(ms)),
            Moment::Timestamp(at) => at,
        };

        while at > now {
            let ahead_ms = unix_ms(at) - unix_ms(now);
            if ahead_ms > AHEAD_MS_MAX {
                let [asked, now] = [at, now].map(|at| date(offset.to_wall(unix_ms(at))));
                let what = format!("{asked} is in the future: the cluster's time is {now}");
                return Err(Failure::new(what, "--at", "a date without a zone is in UTC"));
            }
            std::thread::sleep(Duration::from_millis(ahead_ms + 1));
            now = client.wait(cluster.timestamps(1)).map_err(fail)?;
        }
        let past = Self { at, unix_ms: offset.to_wall(unix_ms(at)), _pin: cluster.pin_snapshot(at) };

        // Only the region of the restore marker knows whether the time precedes a restore.
        match client.wait(cluster.get_many_at(at, &[RESTORE_MARK])) {
            // A token for a key range may not read the marker.
            Ok(_) | Err(ClusterError::Denied { .. }) => Ok(past),
            Err(error) => Err(past.explain(&error).unwrap_or_else(|| fail(error))),
        }
    }

    /// Returns the failure to report if `error` of a read means that this state is gone.
    pub(crate) fn explain(&self, error: &ClusterError) -> Option<Failure> {
        let what = format!(
            "{} is too old: it is beyond the cluster's GC lifetime, or before its restore, or in a full sync, or disk space was short",
            date(self.unix_ms)
        );
        let next = "choose a later time, or restore a backup with nokv cluster restore --at";
        matches!(error, ClusterError::RolledBack | ClusterError::HistoryGone(_))
            .then(|| Failure::new(what, "--at", next))
    }
}
