//! Reports the progress of `backup --follow` to the cluster, which warns when the reports stop.

use std::path::Path;
use std::time::{Duration, Instant};

use nokv_client::{Client, Net};

use crate::store::location::is_url;

/// The shortest time between two reports. Each one is a write to the control region.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const REPORT_TIMEOUT_MS: u64 = 2_000;
/// The lag that a follower may have on top of two of its intervals. It covers an election and a lost report.
const SLACK_MS: u64 = 20_000;

pub(super) struct Reports {
    /// Derived from the destination, so that a restarted follower replaces its predecessor.
    id: u64,
    lag_ms_max: u64,
    sent: Option<Instant>,
}

impl Reports {
    /// For a follower that stores changes at `address` once in each `interval`.
    pub(super) fn new(address: &str, interval: Duration) -> Self {
        let path = Path::new(address);
        let resolved = if is_url(path) { None } else { path.canonicalize().ok() };
        let name = resolved.map_or_else(|| address.to_owned(), |path| path.display().to_string());
        let id = xxhash_rust::xxh3::xxh3_64(name.trim_end_matches('/').as_bytes()).max(1);
        let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
        Self { id, lag_ms_max: interval_ms.saturating_mul(2).saturating_add(SLACK_MS), sent: None }
    }

    /// Call it when all changes up to timestamp `at` are stored. After the last call, the warning begins at
    /// once.
    pub(super) fn stored(&mut self, client: &Client, at: u64, is_last: bool) {
        if !is_last && self.sent.is_some_and(|sent| sent.elapsed() < REPORT_INTERVAL) {
            return;
        }
        self.sent = Some(Instant::now());
        let cluster = client.cluster().until(client.cluster().net().now_ms() + REPORT_TIMEOUT_MS);
        let lag_ms_max = if is_last { 0 } else { self.lag_ms_max };
        // The backup does not depend on its reports.
        if let Err(error) = client.wait(cluster.report_follower(self.id, at, lag_ms_max)) {
            tracing::debug!(%error, "cannot report the progress of the backup");
        }
    }
}
