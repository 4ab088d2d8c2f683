//! Rate-limited, resumable transfer of snapshot data between stores.
//!
//! The receiver acknowledges each chunk that it has written. The sender keeps unacknowledged chunks and
//! resends them on a new connection. It reads the data only once, so the chunks of all connections belong to
//! the same file.
//!
//! | event | result |
//! |---|---|
//! | the connection breaks | the transfer resumes at the first unacknowledged chunk |
//! | no progress for [`super::ServerOptions::snapshot_patience`] | the sender aborts; the partial file is removed after twice that time |
//! | the leader changes, or either side restarts | the next transfer [continues](crate::snapshot) the partial file from its recorded progress |
//! | that transfer finds the region split or merged, or lacks the log since | it starts over |

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep_until};

use crate::limits;

mod receive;
mod running;
mod send;

pub(super) use receive::{Parts, check_cluster};
pub(super) use running::Running;
pub(super) use send::send;

/// Maximum number of unacknowledged chunks per transfer.
const WINDOW: usize = 16;
/// Burst allowance of the snapshot rate limiter. It compensates for timers that fire late while the store
/// syncs.
const BURST: Duration = Duration::from_millis(50);

/// Counters of a store's snapshot transfers since it started.
#[derive(Debug, Default)]
pub struct SnapshotCounters {
    sent: AtomicU64,
    received: AtomicU64,
    resumed: AtomicU64,
}

impl SnapshotCounters {
    /// Returns the bytes sent, including retransmissions.
    pub fn sent_bytes(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Returns the bytes received, including retransmissions.
    pub fn received_bytes(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Returns how often an outgoing transfer resumed on a new connection, or continued an earlier one.
    pub fn resumed(&self) -> u64 {
        self.resumed.load(Ordering::Relaxed)
    }
}

/// The rate limit and concurrency limit shared by all of a store's snapshot transfers, in both directions.
pub(super) struct Budget {
    bytes_per_second: AtomicU64,
    stall_timeout: Duration,
    /// The instant until which the bytes already transferred use up the snapshot rate limit.
    spent_until: Mutex<Instant>,
    senders: Semaphore,
    pub counters: Arc<SnapshotCounters>,
}

impl Budget {
    pub fn new(bytes_per_second: u64, stall_timeout: Duration) -> Self {
        Self {
            bytes_per_second: AtomicU64::new(bytes_per_second),
            stall_timeout,
            spent_until: Mutex::new(Instant::now()),
            senders: Semaphore::new(limits::SNAPSHOTS_SENT_AT_ONCE),
            counters: Arc::default(),
        }
    }

    /// Changes the rate limit, also for the transfers in progress.
    pub fn set_rate(&self, bytes_per_second: u64) {
        self.bytes_per_second.store(bytes_per_second, Ordering::Relaxed);
    }

    /// Waits until the rate limit allows `bytes`, and adds them to `counter`. Waiting transfers are served in
    /// order.
    async fn spend(&self, bytes: usize, counter: &AtomicU64) {
        let mut spent_until = self.spent_until.lock().await;
        let unused = spent_until.elapsed().saturating_sub(BURST);
        let rate = self.bytes_per_second.load(Ordering::Relaxed).max(limits::SNAPSHOT_RATE_MIN);
        let until = *spent_until + unused + Duration::from_secs_f64(bytes as f64 / rate as f64);
        if until > Instant::now() {
            sleep_until(until).await;
        }
        *spent_until = until;
        counter.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}
