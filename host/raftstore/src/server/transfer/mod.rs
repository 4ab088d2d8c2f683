//! The data of snapshots between stores: within a rate, and across broken connections.
//!
//! The receiver acknowledges each piece that it has written. The sender keeps the others, and sends them again on a new
//! connection. The data is read once, so the pieces of all connections belong to one file.
//!
//! | what happens | what follows |
//! |---|---|
//! | the connection breaks | the transfer goes on at the first piece without an acknowledgement |
//! | no piece gets through for [`super::ServerOptions::snapshot_patience`] | the sender gives up; the part goes after twice that time |
//! | the sender crashes | the part goes after the same time, or when the next snapshot for that replica begins |
//! | the receiver crashes | the part goes at its start, the next piece is refused, and Raft asks for a new snapshot |
//! | one of them knows only the call `Snapshot` | one stream without acknowledgements, which cannot be resumed |

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep_until};

use crate::limits;

mod receive;
mod send;

pub(super) use receive::Parts;
pub(super) use send::send;

/// Pieces of one transfer that may be without an acknowledgement.
const WINDOW: usize = 16;
/// Unused time that the rate makes up for: timers fire late while the store syncs.
const BURST: Duration = Duration::from_millis(50);

/// What the snapshots of a store have moved since its start.
#[derive(Debug, Default)]
pub struct SnapshotCounters {
    sent: AtomicU64,
    received: AtomicU64,
    resumed: AtomicU64,
}

impl SnapshotCounters {
    /// Bytes sent, repeated ones included.
    pub fn sent_bytes(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Bytes received, repeated ones included.
    pub fn received_bytes(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// How often a transfer from this store went on over a new connection.
    pub fn resumed(&self) -> u64 {
        self.resumed.load(Ordering::Relaxed)
    }
}

/// What all transfers of a store share, in both directions.
pub(super) struct Budget {
    bytes_per_second: u64,
    stall_timeout: Duration,
    /// The bytes so far have used up the rate until this moment.
    spent_until: Mutex<Instant>,
    senders: Semaphore,
    pub counters: Arc<SnapshotCounters>,
}

impl Budget {
    pub fn new(bytes_per_second: u64, stall_timeout: Duration) -> Self {
        Self {
            bytes_per_second: bytes_per_second.max(limits::SNAPSHOT_RATE_MIN),
            stall_timeout,
            spent_until: Mutex::new(Instant::now()),
            senders: Semaphore::new(limits::SNAPSHOTS_SENT_AT_ONCE),
            counters: Arc::default(),
        }
    }

    /// Waits until the rate allows so many bytes, and adds them to `counter`. Transfers take turns.
    async fn spend(&self, bytes: usize, counter: &AtomicU64) {
        let mut spent_until = self.spent_until.lock().await;
        let unused = spent_until.elapsed().saturating_sub(BURST);
        let until =
            *spent_until + unused + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        if until > Instant::now() {
            sleep_until(until).await;
        }
        *spent_until = until;
        counter.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}
